"""The stored chains pin the rules of this protocol version (CHAIN-31).

If one of these tests fails, a rule has changed, and existing chains no longer verify. Undo the change, or raise
``PROTOCOL_VERSION`` and make the chains again (CONTRIBUTING.md).
"""

import json
import shutil
import zipfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

import flobc
from flobc.adapters.grpc import ledger_server
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.chain.readers import open_chain
from flobc.chain.verification import verify_chain
from flobc.errors import DataError, OldVersionError, UnknownVersionError
from flobc.protocol.blocks import Backstop, Block, Closing, Reason
from flobc.protocol.genesis import Genesis
from flobc.protocol.parameter_fields import CODECS
from flobc.protocol.params import OPTIMIZERS, RULES
from flobc.protocol.sync_schemes import SCHEMES
from flobc.protocol.trust import POLICIES
from flobc.protocol.versions import PAGE_FORMAT, PROTOCOL_VERSION, RELEASES, Release
from tests.chains import make_chains
from tests.support.served_chain import ServedChain

HEADS = json.loads((make_chains.FOLDER / "heads.json").read_text())
CHAINS = {path.name.removesuffix(".flobc.zip"): path for path in make_chains.FOLDER.glob("*.flobc.zip")}


@pytest.mark.parametrize("name", sorted(HEADS.keys() | CHAINS.keys()))
def test_a_stored_chain_verifies_in_full(name: str) -> None:
    with closing(open_chain(CHAINS[name])) as reader:
        report = verify_chain(reader, full=True)
    assert report.head.hex() == HEADS[name]
    assert report.recomputed == tuple(range(1, report.height + 1))
    assert report.warnings == ()


def read_chain(path: Path) -> tuple[Genesis, list[Block]]:
    with closing(open_chain(path)) as reader:
        blocks = (reader.block(height) for height in range(1, reader.height + 1))
        return reader.genesis, [block for block in blocks if block is not None]


def test_the_stored_chains_use_every_shipped_rule() -> None:
    """A new rule needs a chain: add a scenario to tests/chains/scenarios.yaml."""
    chains = [read_chain(path) for path in CHAINS.values()]
    params = [genesis.params for genesis, _ in chains]
    assert {block.header.rule for _, blocks in chains for block in blocks} >= set(RULES)
    assert {each.trust.policy for each in params} == set(POLICIES)
    assert {each.sync.scheme for each in params} == set(SCHEMES)
    assert {each.scoring.mode for each in params} == {"joint", "alone", "none"}
    assert {each.optimizer.name for each in params} == set(OPTIMIZERS)
    assert {each.codec for each in params} == set(CODECS)
    assert {each.payloads for each in params} == {"encrypted", "open"}
    assert any(each.privacy.noise for each in params)
    assert {bool(genesis.common_examples) for genesis, _ in chains} == {True, False}
    assert any(each.weights.sizes for each in params)
    assert any(each.scoring.known_to_differ for each in params)
    assert {each.weights.weight_by for each in params} == {"examples", "claims", "equal"}


def test_the_stored_chains_contain_every_kind_of_judgement() -> None:
    blocks = [block for path in CHAINS.values() for block in read_chain(path)[1]]
    decisions = [item for block in blocks for item in block.body.decisions]
    jointly = {item.reason for block in blocks if block.body.passes for item in block.body.decisions}
    assert jointly == set(Reason) - {Reason.LOW_SCORE, Reason.NOT_UNMASKED}
    assert {item.reason for item in decisions} >= {Reason.LOW_SCORE, Reason.NOT_UNMASKED}  # these come before any pass
    assert any(block.body.unmasking and block.body.unmasking.seeds.subtracted for block in blocks)
    assert {block.header.backstop for block in blocks} == set(Backstop)
    assert {block.header.closing for block in blocks} >= {Closing.COMPLETE, Closing.MAJORITY, Closing.DEADLINE}
    assert any(block.header.closing is Closing.KEYS for block in blocks)
    assert any(block.header.next_configuration for block in blocks)
    assert any(len({each.weights for each in block.body.passes}) > 1 for block in blocks)  # weighed again (JOINT-2)
    assert any(block.body.evidence for block in blocks)
    assert any(item.discount < 1 << 16 and item.is_aggregated for item in decisions)


def test_a_chain_of_a_released_version_is_never_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(RELEASES, "99.0.0", Release(PROTOCOL_VERSION, PAGE_FORMAT))
    folder = Path(shutil.copytree(make_chains.FOLDER, tmp_path / "chains"))
    with pytest.raises(SystemExit, match="raise PROTOCOL_VERSION"):
        make_chains.main(["encrypted"], folder)
    make_chains.main([], folder)
    assert all((folder / path.name).read_bytes() == path.read_bytes() for path in CHAINS.values())


def write_export(path: Path, change: Callable[[bytes], bytes]) -> Path:
    """Write a stored chain with a changed genesis."""
    with zipfile.ZipFile(CHAINS["sampled"]) as source, zipfile.ZipFile(path, "w") as target:
        for name in source.namelist():
            target.writestr(name, change(source.read(name)) if name == "genesis" else source.read(name))
    return path


def store_as(kind: str, folder: Path, change: Callable[[bytes], bytes]) -> Path:
    export = write_export(folder / "00000001-00000003.flobc.zip", change)
    if kind != "run":
        return export if kind == "export" else folder
    with zipfile.ZipFile(export) as source:
        source.extractall(folder / "run")
    (folder / "run" / "settings.json").write_text("{}")
    return folder / "run"


@pytest.mark.parametrize("kind", ["run", "export", "archive"])
@pytest.mark.parametrize(
    ("version", "has_known_layout"),
    [(3, True), (10, False), (PROTOCOL_VERSION + 1, False), (1000, True)],
)
def test_another_protocol_version_is_one_sentence(
    tmp_path: Path, kind: str, version: int, has_known_layout: bool
) -> None:
    path = store_as(kind, tmp_path, lambda data: version.to_bytes(2) + (data[2:] if has_known_layout else b"other"))
    with pytest.raises(DataError) as raised:
        flobc.verify(path)
    is_old = version < PROTOCOL_VERSION
    assert raised.type is (OldVersionError if is_old else UnknownVersionError)
    assert f"has {'the old ' * is_old}protocol version {version}, which" in str(raised.value)
    assert str(raised.value).endswith(f"with protocol version {PROTOCOL_VERSION}).")


@pytest.mark.parametrize("kind", ["run", "export", "archive"])
def test_invalid_genesis_that_only_claims_a_readable_old_version(tmp_path: Path, kind: str) -> None:
    path = store_as(kind, tmp_path, lambda _: (12).to_bytes(2) + b"other")
    with pytest.raises(DataError, match="is damaged"):
        flobc.verify(path)


def test_ledgers_of_another_protocol_version_are_one_sentence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ledger_server, "encode", lambda _: (PROTOCOL_VERSION + 1).to_bytes(2) + b"another layout")
    stores = ServedChain()
    server = LedgerServer(stores.genesis, stores.blocks, stores.states, stores.models)
    address = server.start("127.0.0.1:0")
    try:
        with pytest.raises(
            UnknownVersionError, match=f"^The chain in {address} has protocol version {PROTOCOL_VERSION + 1},"
        ):
            flobc.verify(address)
    finally:
        server.stop(0)
