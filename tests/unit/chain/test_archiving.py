"""An archive gets a chain's blocks in parts. All parts and the live rest are verified as one chain."""

import json
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from flobc.adapters.filesystem.object_store import FolderStore
from flobc.chain import archive as archiving
from flobc.chain.archive import ArchiveReport, archive_chain, list_parts
from flobc.chain.export import read_blocks
from flobc.chain.model_replay import ModelReplay
from flobc.chain.readers import ChainReader, open_chain
from flobc.chain.verification import VerifyReport, verify_chain
from flobc.chain.verify_segments import Segment, verify_segments
from flobc.cli.main import main
from flobc.errors import UsageError, VerificationError
from flobc.learning.task_api.task import Vector
from flobc.protocol.blocks import Block
from tests.support.s3_server import bucket, s3_address, serving_unreliably
from tests.support.small_chain import build_chain, get_validators
from tests.unit.chain.test_pruned_chain import PrunedReader

__all__ = ["bucket", "s3_address"]
ROUNDS = 9


class LiveReader(PrunedReader):
    """A chain at an earlier time: it reaches to ``height``, and ledgers have deleted the blocks before ``first``."""

    def __init__(self, root: Path, first: int, height: int) -> None:
        super().__init__(root, first)
        self.height = height
        if first == 1:
            self.checkpoint = None

    def records(self):  # type: ignore[no-untyped-def]
        return super().records() if self.checkpoint else super(PrunedReader, self).records()

    def block(self, height: int) -> Block | None:
        return super().block(height) if height <= self.height else None


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_chain(tmp_path_factory.mktemp("archived") / "run", rounds=ROUNDS)


def archive(root: Path, out: Path, first: int, height: int, *, payloads: bool = False) -> ArchiveReport:
    return archive_chain(LiveReader(root, first, height), FolderStore(out), payloads=payloads)


def verify(out: Path, *live: Segment, full: bool = False) -> VerifyReport:
    segments = [replace(segment, open=partial(unlock, segment)) for segment in [*list_parts(FolderStore(out)), *live]]
    return verify_segments(segments, full=full)


def unlock(segment: Segment) -> ChainReader:
    """Open a segment whose updates can be read with a validator's key."""
    reader = segment.open()
    reader.keys = get_validators()
    return reader


def build_live(root: Path, first: int) -> Segment:
    return Segment(first, ROUNDS, lambda: LiveReader(root, first, ROUNDS))


@pytest.mark.slow
def test_parts_and_the_live_rest_are_one_chain(root: Path, tmp_path: Path) -> None:
    whole = verify_chain(open_chain(root), full=False)
    names = [archive(root, tmp_path, first, height).parts for first, height in ((1, 3), (2, 4), (4, 7))]
    assert names == [
        ("00000001-00000003.flobc.zip",),
        ("00000003-00000004.flobc.zip",),
        ("00000004-00000007.flobc.zip",),
    ]
    report = verify(tmp_path, build_live(root, 6))
    assert (report.first, report.height, report.head, report.blocks_checked) == (1, ROUNDS, whole.head, ROUNDS)
    assert report.complete
    assert report.warnings == ()


def test_an_export_whose_log_goes_beyond_its_blocks_ends_with_its_blocks(root: Path) -> None:
    """The log of a running system is read last."""
    early = Segment(1, 4, lambda: LiveReader(root, 1, 4))
    report = verify_segments([early, build_live(root, 3)], full=False)
    assert (report.height, report.blocks_checked) == (ROUNDS, ROUNDS)


def recompute_models(root: Path) -> dict[bytes, Vector | None]:
    """Every model that the chain ever had; runs keep only the newest ones."""
    chain = open_chain(root)
    initial = chain.genesis.initial_model
    replay, models = ModelReplay(chain), {initial: chain.model(initial)}
    for block in read_blocks(chain):
        assert replay.advance(block) is None
        models |= replay.vectors
    return models


def test_only_blocks_that_no_log_covers_are_reported(root: Path, tmp_path: Path) -> None:
    """A ledger serves no log, but the archive has it."""
    for height in (3, 5):
        archive(root, tmp_path, 1, height)
    live = LiveReader(root, 1, ROUNDS)
    live.records = lambda: iter(())  # type: ignore[method-assign]
    report = verify(tmp_path, Segment(1, ROUNDS, lambda: live))
    assert report.unlogged == tuple(range(6, ROUNDS + 1))
    assert [warning.partition(".")[0] for warning in report.warnings] == ["The log is too short to cover blocks 6 to 9"]


@pytest.mark.slow
def test_each_part_can_be_verified_alone(root: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    models = recompute_models(root)
    monkeypatch.setattr(LiveReader, "model", lambda self, digest: models.get(digest))
    archive(root, tmp_path, 1, 4, payloads=True)
    archive(root, tmp_path, 3, 8, payloads=True)
    for segment in list_parts(FolderStore(tmp_path)):
        report = verify_chain(unlock(segment), full=True)
        assert (report.first, report.height) == (segment.first, segment.height)
        assert report.complete


def test_models_are_recomputed_across_parts(root: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Of a long backlog, only the newest model is still there; the others follow from the parts before."""
    monkeypatch.setattr(archiving, "PART_BLOCKS", 2)
    source = LiveReader(root, 1, ROUNDS)
    kept = {source.genesis.initial_model, source.block(ROUNDS).header.model}  # type: ignore[union-attr]
    read = source.model
    monkeypatch.setattr(source, "model", lambda digest: read(digest) if digest in kept else None)
    report = archive_chain(source, FolderStore(tmp_path), payloads=True)
    assert len(report.parts) == 5
    assert verify(tmp_path, full=True).recomputed == tuple(range(1, ROUNDS + 1))


def test_archiving_again_changes_nothing(root: Path, tmp_path: Path) -> None:
    first = archive(root, tmp_path, 1, 5)
    files = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    again = archive(root, tmp_path, 1, 5)
    assert (first.blocks, again.blocks, again.parts, again.height) == (5, 0, (), 5)
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == files


def test_two_archivers_at_once_do_no_harm(root: Path, tmp_path: Path) -> None:
    """The second one began before the first one had finished."""
    archive(root, tmp_path, 1, 3)
    archive(root, tmp_path / "other", 1, 3)
    archive(root, tmp_path, 2, 5)
    archive(root, tmp_path / "other", 2, 7)
    for path in (tmp_path / "other").iterdir():
        shutil.copy(path, tmp_path)
    archive(root, tmp_path, 2, 8)
    report = verify(tmp_path)
    assert (report.height, report.blocks_checked, report.warnings) == (8, 8, ())


def test_a_log_that_was_restored_elsewhere_is_read_from_its_beginning(
    root: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its offsets are others, so the checkpoint in the archive says nothing about them."""
    archive(root, tmp_path, 1, 4)
    monkeypatch.setattr(LiveReader, "get_log_id", lambda self: b"another topic")
    archive(root, tmp_path, 3, 7)
    archive(root, tmp_path, 7, 8)
    assert verify(tmp_path).blocks_checked == 8


def test_deleted_blocks_are_named(root: Path, tmp_path: Path) -> None:
    archive(root, tmp_path, 1, 3)
    report = archive(root, tmp_path, 6, 8)
    assert (report.lost, report.is_late, report.parts) == (range(4, 6), True, ("00000006-00000008.flobc.zip",))
    actual = verify(tmp_path)
    assert actual.blocks_checked == 6
    assert actual.warnings == (
        "Blocks 4 to 5 cannot be checked, because ledgers deleted them before they were archived.",
    )


def test_late_archiving_is_noticed_before_blocks_are_lost(root: Path, tmp_path: Path) -> None:
    assert not archive(root, tmp_path, 1, 3).is_late
    assert archive(root, tmp_path, 3, 8).is_late
    assert not archive(root, tmp_path, 6, 9).is_late


def test_invalid_a_missing_part_is_found(root: Path, tmp_path: Path) -> None:
    for height in (3, 5, 8):
        archive(root, tmp_path, 1, height)
    (tmp_path / "00000003-00000005.flobc.zip").unlink()
    with pytest.raises(VerificationError, match="height 4 breaks CHAIN-8: block 4 is missing"):
        verify(tmp_path)


def test_invalid_a_live_chain_after_a_gap_is_found(root: Path, tmp_path: Path) -> None:
    archive(root, tmp_path, 1, 3)
    with pytest.raises(VerificationError, match="blocks 4 to 5 are missing"):
        verify(tmp_path, build_live(root, 6))


def test_invalid_an_archive_of_another_chain_is_refused(root: Path, tmp_path: Path) -> None:
    other = build_chain(tmp_path / "run", seed=7)
    archive(root, tmp_path / "archive", 1, 3)
    with pytest.raises(UsageError, match="belongs to chain"):
        archive(other, tmp_path / "archive", 1, 3)
    with pytest.raises(VerificationError, match="CHAIN-1"):
        verify(tmp_path / "archive", Segment(1, 3, lambda: open_chain(other)))


def test_invalid_a_block_that_differs_from_the_log_is_not_archived(root: Path, tmp_path: Path) -> None:
    source = LiveReader(root, 1, 5)
    good = source.block(4)
    assert good is not None
    forged = Block(good.header, good.certificate[:-1], good.body)
    source.block = lambda height: forged if height == 4 else LiveReader.block(source, height)  # type: ignore[method-assign]
    with pytest.raises(VerificationError, match="height 4 breaks CHAIN-6"):
        archive_chain(source, FolderStore(tmp_path))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("kind", ["folder", "bucket"])
def test_the_command_archives_and_verifies(
    root: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], request: pytest.FixtureRequest, kind: str
) -> None:
    store = str(tmp_path / "archive") if kind == "folder" else f"{request.getfixturevalue('bucket')}/chain"
    assert main(["chain", "archive", str(root), "--out", store, "--payloads", "--json"]) == 0
    written = json.loads(capsys.readouterr().out)
    assert written["parts"] == ["00000001-00000009.flobc.zip"]
    assert main(["verify", "--full", "--json", store, str(root)]) == 0
    actual = json.loads(capsys.readouterr().out)
    assert (actual["height"], actual["blocks_checked"], len(actual["recomputed"])) == (ROUNDS, ROUNDS, ROUNDS)


def test_an_archive_survives_five_failures_of_each_request_and_a_cut_download(
    root, bucket, s3_address, monkeypatch, capsys
) -> None:
    monkeypatch.setattr("botocore.retries.standard.ExponentialBackoff.delay_amount", lambda *_: 0)
    with serving_unreliably(s3_address, failures=5) as (address, faults):
        monkeypatch.setenv("AWS_ENDPOINT_URL", address)
        assert main(["chain", "archive", str(root), "--out", bucket, "--json"]) == 0
        capsys.readouterr()
        assert main(["verify", "--json", bucket]) == 0
    assert json.loads(capsys.readouterr().out)["blocks_checked"] == ROUNDS
    assert faults == {"GET": 5, "HEAD": 5, "POST": 5, "PUT": 5, "cut": 1}


def test_the_command_fails_if_blocks_were_lost(
    root: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The chart's Job fails with it, so that the operator notices."""
    archive(root, tmp_path, 1, 3)
    monkeypatch.setattr("flobc.cli.commands.chain.open_source", lambda *_: LiveReader(root, 6, 8))
    command = ["chain", "archive", "ledger:7100", "--out", str(tmp_path)]
    assert main(command) == 1
    assert "Blocks 4 to 5 are missing in the archive" in capsys.readouterr().err
    assert main(command) == 0
    assert capsys.readouterr().err == ""


def test_other_commands_read_an_archive_or_a_part(
    root: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    archive(root, tmp_path, 1, 3)
    archive(root, tmp_path, 1, 5)
    assert main(["chain", "contribution", str(tmp_path), "--json"]) == 0
    statement = json.loads(capsys.readouterr().out)
    assert (statement["first"], statement["last"], statement["missing"]) == (1, 5, [])
    assert main(["chain", "blocks", str(tmp_path / "00000001-00000003.flobc.zip")]) == 0


def test_invalid_a_place_without_an_archive_is_refused(bucket: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["verify", bucket]) == 2
    assert "There is no archive in s3://" in capsys.readouterr().err
