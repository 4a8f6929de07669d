"""``flobc ops member forget``: which requests it refuses, and what ``flobc status`` shows of it."""

from pathlib import Path

import pytest

from flobc.cli.commands.status import describe_forgetting, find_core_state
from flobc.cli.main import main
from flobc.cli.running_chain import RunningChain
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.encoding import encode
from flobc.protocol.sync_schemes import UNBOUNDED_STALENESS
from tests.support.dialogue import build_genesis, build_params
from tests.support.empty_reader import EmptyReader
from tests.support.secretive_chain import SecretiveChain

PLACES = ["--genesis", "genesis", "--kafka", "kafka:1", "--ledger", "ledger:1"]


@pytest.mark.parametrize(
    "places", [[], ["--dir", "d", "--kafka", "kafka:1"], ["--dir", "d", *PLACES], PLACES[:4], PLACES[2:]]
)
def test_invalid_places(places: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["ops", "member", "forget", *places, "--before", "3"]) == 2
    assert "Give either --dir, or all of --genesis, --kafka and --ledger" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("changes", "why"),
    [({"payloads": "open"}, "are not encrypted"), ({"max_staleness": UNBOUNDED_STALENESS}, "updates of any age")],
)
def test_invalid_requests_that_no_validator_could_fulfil(
    changes: dict[str, object],
    why: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PRIV-7, PRIV-9"""
    genesis = build_genesis(params=build_params(**{"payloads": "encrypted", **changes}))
    (tmp_path / "genesis").write_bytes(encode(genesis))
    places = ["--genesis", str(tmp_path / "genesis"), *PLACES[2:]]
    monkeypatch.setattr(RunningChain, "read_state", lambda _: build_initial_state(genesis))
    assert main(["ops", "member", "forget", *places, "--before", "3"]) == 2
    assert why in capsys.readouterr().err


class StateReader(EmptyReader):
    """The newest block and its state."""

    def __init__(self, chain: SecretiveChain) -> None:
        chain.close_round()
        self._state = encode(chain.state.core)
        self._block = chain.commit()
        super().__init__("state", chain.genesis, self._block.height)

    def block(self, height: int) -> Block | None:
        return self._block

    def state(self, digest: bytes) -> bytes | None:
        assert digest == self._block.header.state
        return self._state


def test_status_counts_the_validators_that_have_forgotten() -> None:
    """PRIV-10"""
    chain = SecretiveChain()

    def describe() -> dict[str, object]:
        return describe_forgetting(find_core_state(StateReader(chain)))

    assert describe() == {}
    chain.forget(0, 1)
    chain.confirm(0, 1)
    chain.forget(1, 1)
    assert describe() == {"forget_requests": 2, "forgotten_by_validators": 0}
    chain.confirm(0, 2)
    chain.confirm(3, 2)
    assert describe() == {"forget_requests": 2, "forgotten_by_validators": 2}
