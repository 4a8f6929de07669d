"""Sites compare what their models compute, and the names of categories and columns, without any of their data."""

from dataclasses import make_dataclass
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from sklearn.preprocessing import LabelEncoder, OrdinalEncoder
from torch import nn
from torchmetrics import MeanSquaredError

from flobc import DataError, common_statistics
from flobc.learning.frameworks.pytorch.output_comparison import digest_unsaved
from flobc.learning.frameworks.script import common_values
from flobc.learning.frameworks.script.category_names import digest_category_names
from flobc.learning.frameworks.script.ranks import Ranks
from flobc.learning.frameworks.script.seeded_outputs import ValidationStep, build_seeded_batch, list_seeded_outputs
from flobc.learning.frameworks.script.weights import Weights
from flobc.learning.task_api.model_constants import describe_uncompared, has_outputs, list_differing_layers


class Apply(nn.Module):
    def __init__(self, function):
        super().__init__()
        self.function = function

    def forward(self, rows):
        return self.function(rows)


def observe(function, num_rows=5, depth=1, place=0):
    """Return the outputs of a new model, with new weights and data, that applies ``function`` at one place."""
    layers = [layer for _ in range(depth) for layer in (nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Tanh())]
    model = nn.Sequential(*layers[:place], Apply(function), *layers[place:]).eval()
    Weights(model, Ranks()).fill_seeded()
    with torch.no_grad():
        return list_seeded_outputs(model, ValidationStep(partial(torch.randn, num_rows, 4), model))[0]


def test_neither_data_nor_weights_nor_rounding_count():
    ours = observe(lambda rows: rows, depth=30)
    theirs = observe(lambda rows: rows * (1 + 1e-6), num_rows=3, depth=30)
    assert 8 < len(ours) <= 16
    assert ours.keys() == theirs.keys()
    assert list_differing_layers(ours, theirs) == []


@pytest.mark.parametrize("place", [0, 4, 89])
def test_a_constant_in_a_closure_shows_at_its_layer_or_soon_after(place):
    shift = torch.tensor([0, 0, 0.2, 0])
    ours = observe(lambda rows: rows, depth=30, place=place)
    theirs = observe(lambda rows: rows - shift, depth=30, place=place)
    assert list_differing_layers(ours, theirs)[0] in (str(place), "the model")


def test_a_step_that_calls_forward_directly_shows_the_models_last_operation():
    class Regressor(nn.Sequential):
        def forward(self, rows, offset=0):
            return super().forward(rows) * self.hparams["deviation"] + offset

    def probe(deviation, *arguments):
        model = Regressor(nn.Linear(4, 1))
        model.hparams = {"deviation": deviation}
        Weights(model, Ranks()).fill_seeded()
        step = ValidationStep(partial(torch.ones, 3, 4), lambda rows: model.forward(rows, *arguments))
        outputs, _ = list_seeded_outputs(model, step)
        assert "forward" not in vars(model)
        return outputs

    assert list_differing_layers(probe(2), probe(3)) == ["the model"]
    assert probe(2, torch.rand(1)) == {}, "a site's own values enter no output"


def test_random_outputs_are_not_compared():
    outputs = observe(lambda rows: rows + torch.rand(()) + np.random.default_rng().random(), place=1)
    assert [name.split()[2] for name in outputs] == ["0"]


def test_a_model_that_refuses_the_seeded_batch_keeps_its_earlier_layers():
    assert len(observe(lambda rows: rows[4], place=2)) == 2


def test_a_batch_keeps_its_form_and_none_of_its_values():
    batch = {"image": torch.full((5, 3), 7.0), "id": ["patient"] * 5, "more": (torch.full((5,), 7), 7.5, None)}
    seeded, form = build_seeded_batch(batch)
    assert seeded["image"].shape == (2, 3)
    assert seeded["image"].max() < 1
    assert (seeded["id"], seeded["more"][0].tolist(), seeded["more"][1:]) == (["", ""], [0, 0], (0, None))
    assert form != build_seeded_batch(batch | {"image": torch.ones(5, 4)})[1]

    model = nn.Linear(1, 1)
    outputs, reason = list_seeded_outputs(model, ValidationStep(SimpleNamespace, model))
    assert not has_outputs(outputs)
    assert "a batch holds a SimpleNamespace" in reason


def test_outputs_that_are_not_compared_have_a_note():
    model = nn.Sequential(nn.Linear(4, 4), Apply(lambda rows: rows))

    def probe(length):
        return list_seeded_outputs(model, ValidationStep(partial(torch.ones, 3, length, 4), model))

    short, reason = probe(5)
    assert describe_uncompared(short, short, reason) is None
    assert "the outputs of the sites' models, because their batches have" in describe_uncompared(probe(6)[0], short)

    assert "because the chain lists none" in describe_uncompared(short, {})

    model[1].function = lambda rows: rows[4]
    first_layer, reason = probe(5)
    assert "all outputs of the sites' models, because the validation step fails" in describe_uncompared(
        first_layer, short, reason
    )

    model[1].function = torch.rand_like
    assert probe(5)[1] == "those of 1 are random"


def test_a_step_that_looks_up_the_sites_examples_is_not_compared():
    model = nn.Linear(2, 2)
    examples = torch.randn(9, 2)
    indices = partial(torch.arange, 5)
    for run in (lambda rows: model(examples[rows]), lambda rows: model(examples)[rows]):
        outputs, reason = list_seeded_outputs(model, ValidationStep(indices, run))
        assert outputs == {}
        assert "come from the validation batch" in reason

    embedding = nn.Embedding(9, 2)
    assert has_outputs(list_seeded_outputs(embedding, ValidationStep(indices, embedding))[0])


def test_the_step_leaves_nothing_in_the_model():
    class Error(MeanSquaredError):
        pass

    model = nn.Sequential(nn.Linear(2, 2))
    model.results = []
    model.error = Error()

    def run(rows):
        model.hidden = model[0](rows)
        model.results.append(model.error(model.hidden, rows))

    assert len(list_seeded_outputs(model, ValidationStep(partial(torch.ones, 3, 2), run))[0]) == 1
    assert (model.results, hasattr(model, "hidden"), model.error.update_count) == ([], False, 0)

    run(torch.ones(3, 2))
    assert not [name for name in digest_unsaved(model, with_floats=True) if name.startswith("error")]


def test_only_names_that_have_a_row_of_weights_are_compared():
    def digest(**hparams):
        model = nn.Embedding(3, 8)
        model.hparams = hparams
        return digest_category_names(model)

    assert digest(kinds={"a": 0, "b": 1, "c": 2}) == digest(kinds=["a", "b", "c"]) != digest(kinds=["b", "a", "c"])
    assert digest(kinds={0: "a", 1: "b", 2: "c"}) == digest(kinds=np.array(list("abc"))) == digest(kinds=list("abc"))
    assert digest(series=list("abcde"), sizes={"a": 3, "b": 8}, files=[__file__] * 3) == {}


@pytest.mark.parametrize(
    "keep",
    [
        lambda names: [["yes", "no"], names],
        lambda names: [{"column": "kind", "categories": names}],
        lambda names: SimpleNamespace(kinds=names),
        make_dataclass("Config", ["kinds"]),
        lambda names: LabelEncoder().fit(names),
        lambda names: OrdinalEncoder().fit([[name] for name in names]),
    ],
)
def test_names_are_found_in_configurations_and_encoders(keep):
    def digest(names):
        model = nn.Embedding(3, 8)
        model.hparams = {"inputs": keep(list(names))}
        return digest_category_names(model)

    assert digest("abc") == digest("abc") != digest("abx")


@pytest.mark.parametrize(
    "keep",
    [
        lambda codes: {code: row for row, code in enumerate(codes)},
        lambda codes: LabelEncoder().fit(codes),
        lambda codes: OrdinalEncoder().fit([[code] for code in codes]),
    ],
)
def test_an_encoders_numbers_are_names_but_a_sites_counts_are_not(keep):
    def digest(*codes):
        model = nn.Embedding(3, 8)
        model.hparams = {"shops": keep(codes), "examples_per_class": [120, 37, codes[-1]]}
        return digest_category_names(model)

    assert digest(11, 12, 17) == digest(11, 12, 17) != digest(11, 12, 19)
    assert len(digest(11, 12, 17)) == 1


def test_attributes_show_constants_that_no_seeded_output_does():
    def build(constant):
        model = nn.Sequential(Apply(None), nn.Dropout(constant), nn.Linear(1, 1)).eval()
        model[0].table = torch.tensor([[1.0], [constant]])
        model[0].function = lambda indices: model[0].table[indices]
        Weights(model, Ranks()).fill_seeded()
        return list_seeded_outputs(model, ValidationStep(partial(torch.arange, 2), model))[0], model

    (outputs, ours), (other_outputs, theirs) = build(0.1), build(0.5)
    assert outputs == other_outputs != {}
    digests = digest_unsaved(ours, with_floats=True).items() - digest_unsaved(theirs, with_floats=True).items()
    assert sorted(dict(digests)) == ["0.table", "1.p"]


def test_invalid_order_of_columns(tmp_path, monkeypatch):
    class Table(np.ndarray):
        columns = ("age", "dose")

    monkeypatch.setattr("__main__.__file__", str(tmp_path / "a.py"), raising=False)
    monkeypatch.setattr(common_values, "missing", common_values.CommonValues())
    table = np.arange(40.0).reshape(20, 2).view(Table)
    common_statistics("inputs", table)
    first_site = common_values.missing.model_copy(deep=True)
    common_values.add_pooled(tmp_path / "a.common.json", [first_site])

    table.columns = ("dose", "age")
    with pytest.raises(DataError, match=r"Column 1 of inputs differs here and in a\.common\.json: 'dose' and 'age'"):
        common_statistics("inputs", table)

    second_site = first_site.model_copy(deep=True)
    second_site.statistics["inputs"].columns.reverse()
    with pytest.raises(DataError, match="Column 1 of inputs differs between the sites"):
        common_values.add_pooled(tmp_path / "b.common.json", [first_site, second_site])
