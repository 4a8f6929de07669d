"""Option values: what is read, what is refused, and that what is shown can be read again."""

from decimal import Decimal
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.config import value_types
from flobc.config.parameters import PARAMETERS
from flobc.config.value_types import ValueType
from flobc.errors import UsageError
from flobc.protocol.parameter_fields import PPM

ALL_KINDS = {
    "whole": value_types.whole(1, 10_000),
    "seed": value_types.whole(0, 2**63 - 1),
    "heights": value_types.heights(),
    "share": value_types.share(),
    "time": value_types.duration(1),
    "number above 0": value_types.number(above=True),
    "number from 0": value_types.number(),
    "choice": value_types.choice("bsp", "ssp", "bap"),
    "path": value_types.path(),
}


@pytest.mark.parametrize("kind", ALL_KINDS.values(), ids=ALL_KINDS)
@given(
    text=st.text(max_size=12) | st.from_regex(r"[-+]?[0-9]{0,40}(\.[0-9]{0,9})?(e[-+]?[0-9]{1,10})?", fullmatch=True)
)
def test_any_text_is_read_or_refused_in_one_sentence(kind: ValueType, text: str) -> None:
    refusal = None
    try:
        kind.read("--option", text)
    except UsageError as error:
        refusal = str(error)
    assert refusal is None or (refusal.startswith("--option must be ") and repr(text) in refusal)


@given(st.integers(0, PPM))
def test_a_share_is_exact(ppm: int) -> None:
    kind = value_types.share()
    assert kind.read("--share", f"{Decimal(ppm) / 10_000:f}%") == ppm
    assert kind.read("--share", kind.show(ppm)) == ppm


@given(st.integers(1, 604_800_000))
def test_seconds_are_exact_milliseconds(round_timeout_ms: int) -> None:
    kind = value_types.duration(1)
    assert kind.read("--round-timeout", f"{Decimal(round_timeout_ms) / 1000:f}s") == round_timeout_ms
    assert kind.read("--round-timeout", kind.show(round_timeout_ms)) == round_timeout_ms


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        (value_types.whole(1), ""),
        (value_types.whole(1), "0"),
        (value_types.whole(1), "1.5"),
        (value_types.whole(1), "٣"),
        (value_types.whole(1), "9" * 5000),
        (value_types.whole(0, 2**63 - 1), str(2**63)),
        (value_types.heights(), "-1"),
        (value_types.share(1), "0%"),
        (value_types.share(), "100.00001%"),
        (value_types.share(), "nan"),
        (value_types.share(), "0.5"),
        (value_types.number(above=True), "0"),
        (value_types.number(above=True), "inf"),
        (value_types.number(above=True), "1e400"),
        (value_types.number(), "-0.1"),
        (value_types.choice("bsp", "ssp"), "BSP"),
        (value_types.path(), ""),
    ],
)
def test_invalid_values(kind: ValueType, text: str) -> None:
    with pytest.raises(UsageError):
        kind.read("--option", text)


def test_a_mistyped_word_names_the_nearest() -> None:
    with pytest.raises(UsageError, match=r"not 'bps'; did you mean 'bsp'\?"):
        value_types.choice("bsp", "ssp", "bap").read("--sync", "bps")


@pytest.mark.parametrize(
    ("given", "option", "meant"),
    [
        ("gpu", "device", "cuda"),
        ("GPU", "device", "cuda"),
        ("gpu:1", "device", "cuda:1"),
        ("fedavg", "aggregator", "weighted_mean"),
        ("FedMedian", "aggregator", "median"),
        ("bf16", "autocast", "bfloat16"),
        ("fp32", "codec", "float32"),
    ],
)
def test_well_known_names_are_accepted(given: str, option: str, meant: str) -> None:
    assert PARAMETERS[option].kind.read(option, given) == meant


def test_invalid_synonym_of_another_choice() -> None:
    with pytest.raises(UsageError, match="must be one of bsp, ssp, not 'gpu'"):
        value_types.choice("bsp", "ssp").read("--sync", "gpu")


@pytest.mark.parametrize("text", ["0", "7", "unbounded"])
def test_heights_are_shown_as_they_are_read(text: str) -> None:
    assert value_types.heights().show(value_types.heights().read("--max-staleness", text)) == text


@pytest.mark.parametrize("given", ["~0", "~nobody-at-all/x"])
def test_invalid_home_names_the_option(given: str) -> None:
    with pytest.raises(UsageError, match="--dir must be a path"):
        value_types.path().read("--dir", given)


def test_a_path_is_absolute_and_knows_the_home(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    assert value_types.path().read("--dir", "~/x") == tmp_path / "x"


def test_invalid_empty_text() -> None:
    with pytest.raises(UsageError, match="--label must be a column"):
        value_types.text("a column").read("--label", "")
