"""Steps of gradient descent that hide every single example (PRIV-12 to PRIV-14)."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional

from flobc.errors import UsageError
from flobc.learning.data.partitioning import split_three_ways
from flobc.learning.frameworks.huggingface import build_hugging_face_task
from flobc.learning.frameworks.pytorch.batches import load_batch
from flobc.learning.frameworks.pytorch.objectives import OBJECTIVES
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.privacy.dp_sgd import STEPS, Mechanism, add_clipped, draw_noise, require_gradients, train_privately
from flobc.learning.task_api.model_spec import build_model_spec
from flobc.learning.task_api.task import Examples, Splits, TrainSettings
from flobc.learning.tasks import get_task
from tests.support.pretrained import SMALL
from tests.support.settings import resolve_keywords

KEY = bytes(range(32))


def make_examples(count=24, features=6, seed=0):
    rng = np.random.default_rng(seed)
    return Examples(rng.normal(size=(count, features)).astype(np.float32), np.arange(count) % 3)


def build_task(build_model, loss="cross_entropy"):
    return TorchTask("mine", build_model, lambda source: split_three_ways(make_examples(60), 10, 10), loss=loss)


def linear():
    return nn.Linear(6, 3)


def clip_one(gradient, clip=1.0):
    total = np.zeros(len(gradient), np.int64)
    add_clipped(np.asarray([gradient], np.float32), STEPS / clip, total)
    return total


@pytest.mark.parametrize("seed", range(20))
def test_no_example_changes_the_sum_by_more_than_the_bound(seed):
    """PRIV-13. The norm is compared as a whole number, so no rounding hides a violation."""
    rng = np.random.default_rng(seed)
    size = int(rng.integers(1, 3000))
    gradient = (rng.standard_t(1.5, size) * 10.0 ** rng.integers(-6, 12)).astype(np.float32)
    actual = clip_one(gradient, clip=10.0 ** rng.integers(-3, 4))
    assert sum(int(number) ** 2 for number in actual) <= STEPS**2


def test_rounding_cannot_lengthen_a_gradient():
    """PRIV-13. All numbers are rounded up here, from 1914.55 to 1915, which alone would break the bound."""
    size = int((STEPS / 1914.6) ** 2)
    gradient = np.full(size, 1914.55 / STEPS, np.float32)
    exact = gradient.astype(np.float64) * STEPS
    assert (exact**2).sum() < STEPS**2 < (np.rint(exact) ** 2).sum()
    assert 0.99 * STEPS**2 < int((clip_one(gradient) ** 2).sum()) <= STEPS**2


def test_short_gradients_are_only_rounded():
    gradient = np.array([0.25, -0.5, 0.125], np.float32)
    assert clip_one(gradient).tolist() == [STEPS // 4, -STEPS // 2, STEPS // 8]


@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf])
def test_gradients_that_are_not_finite_count_as_zero(value):
    """PRIV-13. If the trainer published nothing, this would reveal the example."""
    assert not clip_one(np.array([value, 1.0], np.float32)).any()


def test_noise_is_normal():
    """PRIV-14"""
    noise = draw_noise(KEY, 400_001, 5_000.0) / 5_000.0
    assert abs(noise.mean()) < 0.01
    assert noise.std() == pytest.approx(1, abs=0.01)
    for bound, share in ((1, 0.15866), (2, 0.02275), (3, 0.00135)):
        assert (noise > bound).mean() == pytest.approx(share, rel=0.15)
        assert (noise < -bound).mean() == pytest.approx(share, rel=0.15)
    assert abs(np.corrcoef(noise[:200_000], noise[200_000:400_000])[0, 1]) < 0.01


def test_equal_secrets_repeat_an_update_but_never_the_noise_of_another():
    """PRIV-14. A trainer may sign the same update again after a crash. Reused noise would reveal the difference."""
    task, examples, mechanism = build_task(linear), make_examples(), Mechanism(1.0, 1.0)
    other = Examples(np.concatenate([examples.features[:-1], [examples.features[0]]]), examples.labels)
    vector = task.initial_vector(0)
    first, again, changed, secret = (
        train_privately(task, vector, shard, 1.0, mechanism, key)
        for shard, key in ((examples, KEY), (examples, KEY), (other, KEY), (examples, KEY[::-1]))
    )
    assert np.array_equal(first, again)
    for actual in (changed, secret):  # with the same noise, they would differ by at most 2 / 24
        assert np.linalg.norm(actual - first) > 2.5 / 24


def test_without_clipping_and_noise_the_step_is_that_of_gradient_descent():
    task, examples = build_task(lambda: nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3))), make_examples()
    vector = task.initial_vector(0)
    settings = TrainSettings(optimizer="sgd", learning_rate=0.5, steps=1, epochs=None, batch_size=len(examples))
    expected = task.train(vector, examples, settings, seed=0).vector
    clip = 100.0
    actual = train_privately(task, vector, examples, 0.5 * clip, Mechanism(clip, 1e-9), KEY)
    assert np.allclose(actual, expected, atol=1e-4)


def test_strong_noise_shortens_the_step():
    """PRIV-12. With one trainer, 24 examples are too few for a full step. With many trainers, their noise cancels."""
    task, examples = build_task(linear), make_examples(24)
    vector = task.initial_vector(0)
    alone, together = (
        train_privately(task, vector, examples, 1.0, Mechanism(1.0, 1.0, trainers), KEY) - vector
        for trainers in (1, 100)
    )
    assert alone == pytest.approx(together * 24 / (17 * len(vector) ** 0.25), rel=1e-3)


@pytest.mark.parametrize("name", ["digits", "digits:mlp", "digits:softmax"])
def test_shipped_models_can_train_privately(name):
    require_gradients(get_task(name))


class Branching(nn.Module):
    def forward(self, features):
        if features.mean() > 0:  # branches on values
            features = -features
        return features[:, :3] * self.weight

    def __init__(self):
        super().__init__()
        self.weight = nn.Parameter(torch.ones(3))


class Centring(nn.Module):
    def forward(self, features):
        return features - features.mean(0) / 2


class Counting(nn.Linear):
    calls = 0

    def forward(self, features):
        self.calls += 1
        return super().forward(features) * self.calls


class Teaching(nn.Linear):
    def __init__(self, *sizes):
        super().__init__(*sizes)
        self.teacher = nn.Parameter(self.weight.detach().clone(), requires_grad=False)

    def forward(self, features):
        self.teacher += features.mean(0)
        return super().forward(features)


class Noisy(nn.Linear):
    def forward(self, features):
        return super().forward(features + torch.randn_like(features))


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.GRU(1, 3, batch_first=True)

    def forward(self, features):
        lengths = 3 + (features[:, 0] > 0).long()
        packed = nn.utils.rnn.pack_padded_sequence(features[..., None], lengths, True, enforce_sorted=False)
        return self.layer(packed)[1][0]


class Masked(nn.Module):
    def __init__(self):
        super().__init__()
        self.first = nn.Linear(1, 4)
        self.encoder = nn.TransformerEncoder(nn.TransformerEncoderLayer(4, 2, 8, batch_first=True), 1)

    def forward(self, features):
        is_padding = (features > 0) & (torch.arange(6) > 2)
        return self.encoder(self.first(features[..., None]), src_key_padding_mask=is_padding)[:, 0, :3]


def compute_reference(task, vector, examples):
    """Return the gradient of each example, each from a new module."""
    rows = []
    for row in range(len(examples)):
        module = task.restore_model(vector, build_model_spec(task.model_info(), 1024))
        batch = load_batch(examples[row : row + 1], torch.device("cpu"), None)
        objective = OBJECTIVES[task.loss]
        objective.loss(batch.feed(module, objective.feeds_labels), batch.labels).backward()
        rows.append(torch.cat([each.grad.reshape(-1) for each in module.parameters() if each.requires_grad]))
    return torch.stack(rows).numpy()


@pytest.mark.parametrize("build_model", [Branching, Recurrent, Masked, lambda: Counting(6, 3)])
def test_models_that_vmap_cannot_compute_get_one_example_after_another(build_model):
    """PRIV-12"""
    task = build_task(build_model)
    require_gradients(task)
    vector = task.initial_vector(1)
    examples = make_examples(5)
    found = np.concatenate(list(task.iterate_gradients(vector, examples)))
    np.testing.assert_allclose(found, compute_reference(task, vector, examples), atol=1e-5)


def test_random_numbers_of_a_model_depend_on_no_other_example():
    """PRIV-12"""
    task = build_task(lambda: Noisy(6, 3))
    require_gradients(task)
    vector = np.zeros(21, np.float32)
    examples = Examples(np.eye(6, dtype=np.float32)[[0, 1, 0]], [0, 0, 0])
    first, second, third = np.concatenate(list(task.iterate_gradients(vector, examples)))
    assert np.array_equal(first, third)
    assert first[5] != second[5]  # this feature is 0 in both, so its gradient is only noise
    assert np.array_equal(next(task.iterate_gradients(vector, examples[1:]))[0], second)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "has_adapter"), [("bert", False), ("bert", True), ("gpt2", False), ("llama", True)])
def test_transformers_train_privately(name, has_adapter):
    """PRIV-12"""
    peft, transformers = pytest.importorskip("peft"), pytest.importorskip("transformers")
    builders = {
        "bert": lambda: transformers.BertForSequenceClassification(transformers.BertConfig(vocab_size=30, **SMALL)),
        "gpt2": lambda: transformers.GPT2LMHeadModel(
            transformers.GPT2Config(vocab_size=30, n_embd=16, n_layer=1, n_head=2)
        ),
        "llama": lambda: transformers.LlamaForCausalLM(transformers.LlamaConfig(vocab_size=30, **SMALL)),
    }

    tokens = np.random.default_rng(0).integers(3, 30, (12, 8))
    mask = (np.arange(8) < 5 + np.arange(12)[:, None] % 4).astype(np.int64)
    labels = tokens[:, 0] % 2 if name == "bert" else np.where(mask, tokens, -100)
    examples = Examples({"input_ids": tokens, "attention_mask": mask}, labels)

    adapter = peft.LoraConfig(task_type="SEQ_CLS" if name == "bert" else "CAUSAL_LM") if has_adapter else None
    task = build_hugging_face_task(
        name, builders[name], lambda _: Splits(examples, examples, examples), adapter=adapter
    )
    require_gradients(task)

    vector = task.initial_vector(1)
    found = np.concatenate(list(task.iterate_gradients(vector, examples[:4])))
    np.testing.assert_allclose(found, compute_reference(task, vector, examples[:4]), atol=1e-5)


@pytest.mark.parametrize(
    ("build_model", "reason"),
    [
        (lambda: nn.Sequential(nn.Linear(6, 3), nn.BatchNorm1d(3)), "running_mean is a statistic of all examples"),
        (lambda: nn.Sequential(nn.Linear(6, 3), Centring()), "do not add up"),
        (lambda: Teaching(6, 3), "writes to the tensor teacher"),
        (lambda: nn.Sequential(linear(), nn.BatchNorm1d(3, track_running_stats=False)), "fails on a batch of one"),
    ],
)
def test_invalid_models_are_refused(build_model, reason):
    """PRIV-12"""
    with pytest.raises(UsageError, match=reason):
        require_gradients(build_task(build_model))


def cox(outputs, times):
    risk = outputs[:, 0]
    return (torch.logsumexp(risk[None].masked_fill(times[None] < times[:, None], -1e9), 1) - risk).mean()


def ranking(outputs, labels):
    is_higher = labels[:, None] > labels[None]
    return (functional.softplus(outputs[None, :, 0] - outputs[:, None, 0]) * is_higher).sum() / is_higher.sum()


def partly_contrastive(outputs, labels):
    return functional.cross_entropy(outputs, labels) + 0.5 * torch.logsumexp(outputs @ outputs.T, 1).mean()


@pytest.mark.parametrize("loss", [cox, ranking, partly_contrastive])
def test_invalid_losses_that_compare_examples(loss):
    """PRIV-12. The budget would be spent on noise, or on another loss than the task's."""
    with pytest.raises(UsageError, match="compares examples"):
        require_gradients(build_task(linear, loss))


def test_a_mean_over_tokens_treats_examples_separately():
    """Texts of different lengths have different weights in their batch, but do not affect each other's gradients."""
    tokens = np.random.default_rng(0).integers(0, 9, (60, 5))
    examples = Examples(tokens, np.where(np.arange(5) <= np.arange(60)[:, None] % 5, tokens % 3, -100))
    require_gradients(TorchTask("tags", lambda: nn.Embedding(9, 3), lambda source: split_three_ways(examples, 10, 10)))


def test_large_activations_make_small_parts():
    """Each example has few gradients, but more than 2^21 activations, so at most 7 fit into a part."""
    layers = (nn.Unflatten(1, (1, 6)), nn.Upsample(1 << 21), nn.AdaptiveAvgPool1d(6), nn.Flatten())
    task = build_task(lambda: nn.Sequential(*layers, linear()))
    assert [len(part) for part in task.iterate_gradients(task.initial_vector(0), make_examples(9))] == [7, 2]


def test_invalid_task_without_gradients():
    with pytest.raises(UsageError, match="GradientTask"):
        require_gradients(get_task("synthetic:parameters=10"))


@pytest.mark.parametrize(
    ("parameters", "why"),
    [
        ({"partition": "shared"}, "cannot share their examples"),
        ({"task": "data:patients.csv?label=outcome"}, "needs a --schema"),
        ({"task": "data:patients.csv?schema=s.json&class_weight=balanced"}, "cannot be balanced"),
    ],
)
def test_invalid_data_of_which_one_example_reaches_several_updates(parameters, why):
    """PRIV-15: the epsilon of each trainer would say too little."""
    with pytest.raises(UsageError, match=why):
        resolve_keywords(**{"dp_epsilon": 8.0, "rounds": 3, **parameters})


@pytest.mark.parametrize(
    ("options", "asked", "added", "clip"),
    [
        ("", {"dp_epsilon": 8.0}, "&model=linear", 3),
        ("", {"dp_noise_multiplier": 4, "dp_clip": 2}, "&model=linear", 2),
        ("&model=mlp", {"dp_epsilon": 8.0}, "", 3),
        ("&start_from=old.safetensors", {"dp_epsilon": 8.0}, "", 3),
        ("&model=owner/name", {"dp_epsilon": 8.0}, "", 1),
        ("", {}, "", 1),
    ],
)
def test_a_private_table_has_defaults_of_its_own(options, asked, added, clip):
    task = f"data:patients.csv?schema=s.json{options}"
    settings = resolve_keywords(**{"task": task, **asked})
    assert (settings.task, settings.params.privacy.clip) == (task + added, clip * 1_000_000)


@pytest.mark.parametrize(
    ("asked", "rate", "schedule"),
    [
        ({"dp_epsilon": 8.0, "rounds": 30}, 10.0, ("linear", 30)),
        ({"dp_epsilon": 8.0, "rounds": 30, "schedule": "constant"}, 5.0, ("constant", 0)),
        ({"dp_noise_multiplier": 4.0}, 5.0, ("constant", 0)),  # such a chain may run for ever
        ({"dp_epsilon": 8.0, "rounds": 30, "learning_rate": 1.0}, 1.0, ("linear", 30)),
    ],
)
def test_the_learning_rate_falls_until_the_budget_is_spent(asked, rate, schedule):
    training = resolve_keywords(**asked).training
    assert training.learning_rate == rate
    assert (training.schedule, training.schedule_rounds) == schedule
