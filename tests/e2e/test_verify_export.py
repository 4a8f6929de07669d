"""What leaves a run: chains and models that a stranger can check, byte by byte the same each time."""

import json
import math
import shutil
import zipfile
from hashlib import sha256
from pathlib import Path

import numpy as np
import pytest
from blake3 import blake3
from hypothesis import given, settings
from hypothesis import strategies as st
from nacl.bindings import crypto_sign_open
from safetensors.numpy import load_file

from flobc import run
from flobc.adapters.filesystem.decryption_key_store import FileSecrets, StoredSecrets
from flobc.adapters.filesystem.key_files import create_key_file
from flobc.chain.audit_keys import encode_grant
from flobc.chain.export import export_chain
from flobc.chain.model_replay import build_update_proof
from flobc.chain.readers import ChainReader, open_chain
from flobc.chain.round_observers import Observer, RoundReport
from flobc.chain.verification import verify_chain
from flobc.cli.main import main
from flobc.errors import DataError, FlobcError, UsageError, VerificationError
from flobc.model_export.export import export_model
from flobc.node.payload_encryption import PayloadReader
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.merkle import merkle_root
from tests.support import small_chain as chain


@pytest.fixture(scope="module")
def exported(small_chain: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    out = tmp_path_factory.mktemp("export") / "chain.zip"
    export_chain(open_chain(small_chain), out, readable=True)
    return out


def read_all(reader: ChainReader) -> tuple[object, ...]:
    updates = [item.update for height in (1, 2, 3) for item in chain_block(reader, height)]
    return (
        reader.genesis,
        reader.height,
        list(reader.records()),
        [reader.block(height) for height in range(5)],
        [reader.payload(update) for update in updates],
        reader.tests(),
    )


def chain_block(reader: ChainReader, height: int) -> tuple[object, ...]:
    block = reader.block(height)
    assert block is not None
    return block.body.decisions


def test_export_holds_the_same_chain(small_chain: Path, exported: Path) -> None:
    assert read_all(open_chain(exported)) == read_all(open_chain(small_chain))


def test_export_replays_to_the_same_digests(small_chain: Path, exported: Path) -> None:
    here, there = (verify_chain(open_chain(path), full=True) for path in (small_chain, exported))
    assert here == there
    assert there.complete


def test_a_chain_that_grows_during_its_export_is_complete_up_to_the_height_it_had(
    small_chain: Path, tmp_path: Path
) -> None:
    reader, out = open_chain(small_chain), tmp_path / "chain.zip"
    reader.height -= 1
    export_chain(reader, out, readable=True)
    report = verify_chain(open_chain(out), full=True)
    assert (report.complete, report.height, report.warnings) == (True, reader.height, ())
    assert report.recomputed == tuple(range(1, reader.height + 1))


def test_stored_secrets_open_an_export(small_chain: Path, tmp_path: Path) -> None:
    """PRIV-8, PRIV-11: a validator's directory of secrets, or an auditor's file and key; strangers need the updates."""
    out, folder, file, key = (tmp_path / name for name in ("chain.zip", "secrets", "file", "key"))
    reader = open_chain(small_chain)
    export_chain(reader, out)

    folder.mkdir()
    store, chain_id = FileSecrets(folder, get_chain_id(reader.genesis)), get_chain_id(reader.genesis)
    payload_reader = PayloadReader(reader.genesis, reader.keys)
    for height in range(1, reader.height + 1):
        for decision in chain_block(reader, height):
            payload = reader.payload(decision.update)
            assert payload is not None
            store.put(payload.header, payload_reader.find_secret(payload))

    auditor = create_key_file(key)
    file.write_text(encode_grant(chain_id, auditor.public_key, StoredSecrets([folder], chain_id)))

    verify = ["verify", "--full", "--quiet", str(out)]
    assert main(verify) == 3
    assert main([*verify, "--secrets", str(folder)]) == 0
    assert main([*verify, "--secrets", str(file), "--key", str(key)]) == 0
    assert main([*verify, "--secrets", str(file)]) == 2
    assert main([*verify, "--secrets", str(tmp_path / "missing"), "--key", str(key)]) == 2


def test_same_seed_exports_the_same_bytes(exported: Path, tmp_path: Path) -> None:
    again = chain.build_chain(tmp_path / "run")
    export_chain(open_chain(again), tmp_path / "again.zip", readable=True)
    export_chain(open_chain(exported), tmp_path / "copy.zip", readable=True)
    assert (tmp_path / "again.zip").read_bytes() == exported.read_bytes() == (tmp_path / "copy.zip").read_bytes()


def test_export_without_payloads_is_checked_by_certificate(small_chain: Path, tmp_path: Path) -> None:
    out = tmp_path / "light.zip"
    export_chain(open_chain(small_chain), out, payloads=False)
    reader = open_chain(out)
    report = verify_chain(reader, full=True)
    assert (report.recomputed, report.certificate_only, report.complete) == ((), (1, 2, 3), False)
    assert verify_chain(reader, full=False).complete


def test_export_knows_the_tests(small_chain: Path, tmp_path: Path) -> None:
    root = chain.copy_chain(small_chain, tmp_path / "run")
    lines = [json.dumps({"height": height, "loss": 1.0, "accuracy": height / 4}) for height in range(4)]
    (root / "rounds.jsonl").write_text("\n".join([*lines, '{"height": 4, "accu']))
    export_chain(open_chain(root), tmp_path / "out.zip")
    assert open_chain(tmp_path / "out.zip").tests() == {
        height: {"loss": 1.0, "accuracy": height / 4} for height in range(4)
    }


def test_export_never_overwrites_by_accident(small_chain: Path, exported: Path, tmp_path: Path) -> None:
    reader, out = open_chain(small_chain), tmp_path / "chain.zip"
    out.write_text("precious")
    with pytest.raises(UsageError, match="exists already"):
        export_chain(reader, out)
    assert out.read_text() == "precious"
    export_chain(reader, out, readable=True, force=True)
    assert out.read_bytes() == exported.read_bytes()
    with pytest.raises(UsageError, match="is a directory"):
        export_chain(reader, tmp_path, force=True)


def test_failed_export_leaves_nothing(small_chain: Path, tmp_path: Path) -> None:
    root = chain.copy_chain(small_chain, tmp_path / "run")
    path = chain.get_payload_path(root, 2)
    path.write_bytes(path.read_bytes()[:-1])
    (tmp_path / "out").mkdir()
    with pytest.raises(DataError, match="bytes instead of"):
        export_chain(open_chain(root), tmp_path / "out" / "chain.zip")
    assert list((tmp_path / "out").iterdir()) == []

    (tmp_path / "file").write_text("")
    with pytest.raises(UsageError, match="cannot be written"):
        export_chain(open_chain(small_chain), tmp_path / "file" / "chain.zip")


def test_progress_of_an_export_ends_at_all(small_chain: Path, tmp_path: Path) -> None:
    seen: list[tuple[int, int]] = []
    export_chain(open_chain(small_chain), tmp_path / "out.zip", progress=lambda done, total: seen.append((done, total)))
    assert seen == [(done, len(seen)) for done in range(1, len(seen) + 1)]


@pytest.mark.slow
@settings(max_examples=settings().max_examples * 3 // 2)
@given(data=st.data())
def test_any_flipped_byte_is_found_or_means_nothing(
    exported: Path, tmp_path_factory: pytest.TempPathFactory, data: st.DataObject
) -> None:
    """A zip has bytes that say nothing (times, attributes); a change to any other one must be found."""
    content = bytearray(exported.read_bytes())
    content[data.draw(st.integers(0, len(content) - 1))] ^= data.draw(st.integers(1, 255))
    path = tmp_path_factory.mktemp("flip") / "chain.zip"
    path.write_bytes(content)

    expected = read_all(open_chain(exported))
    try:
        reader = open_chain(path)
        report = verify_chain(reader, full=True)
        actual = read_all(reader)
    except FlobcError:
        return
    assert actual == expected or not report.complete


def repack(source: Path, target: Path, *, drop: str = "", compression: int = zipfile.ZIP_STORED) -> None:
    with zipfile.ZipFile(source) as old, zipfile.ZipFile(target, "w", compression) as new:
        for name in old.namelist():
            if name != drop:
                new.writestr(name, old.read(name))


@pytest.mark.parametrize(
    ("drop", "message"),
    [
        ("manifest.json", "is not a flobc-chain export"),
        ("genesis", "genesis in .* is damaged"),
        ("blocks/00000003.block", "should hold blocks up to height 3, but its newest block is 2"),
    ],
)
def test_invalid_export_without_an_entry(exported: Path, tmp_path: Path, drop: str, message: str) -> None:
    repack(exported, tmp_path / "out.zip", drop=drop)
    with pytest.raises(DataError, match=message):
        open_chain(tmp_path / "out.zip")


def test_invalid_export_without_log_or_block_is_named(exported: Path, tmp_path: Path) -> None:
    repack(exported, tmp_path / "log.zip", drop="log")
    assert verify_chain(open_chain(tmp_path / "log.zip"), full=True).unlogged == (1, 2, 3)
    repack(exported, tmp_path / "block.zip", drop="blocks/00000002.block")
    with pytest.raises(VerificationError, match="height 2 breaks CHAIN-8"):
        verify_chain(open_chain(tmp_path / "block.zip"), full=True)


def test_invalid_export_packed_anew(exported: Path, tmp_path: Path) -> None:
    repack(exported, tmp_path / "out.zip", compression=zipfile.ZIP_DEFLATED)
    with pytest.raises(DataError, match="packed again with compression"):
        open_chain(tmp_path / "out.zip")


@pytest.mark.parametrize(
    ("entry", "content", "message"),
    [
        ("tests.json", b'{"1": {"loss": NaN}}', "expected finite numbers"),
        ("tests.json", b'{"1": {"loss": 1e999}}', "expected finite numbers"),
        ("tests.json", b"[" * 100_000, "is damaged"),
        ("manifest.json", b"[" * 100_000, "is damaged"),
    ],
    ids=["nan", "infinite", "nested tests", "nested manifest"],
)
def test_invalid_json_in_an_export(exported: Path, tmp_path: Path, entry: str, content: bytes, message: str) -> None:
    target = tmp_path / "out.zip"
    repack(exported, target, drop=entry)
    with zipfile.ZipFile(target, "a") as packed:
        packed.writestr(entry, content)
    with pytest.raises(DataError, match=message):
        open_chain(target).tests()


@pytest.mark.parametrize("height", ["9" * 5000, "9" * 21, "\u0663", "4", "+4"])
def test_entries_that_no_export_has_are_no_blocks(exported: Path, tmp_path: Path, height: str) -> None:
    """A height too long for an integer, in other digits, or not in eight."""
    target = tmp_path / "out.zip"
    repack(exported, target)
    with zipfile.ZipFile(target, "a") as packed:
        packed.writestr(f"blocks/{height}.block", b"")
    assert open_chain(target).height == 3


def test_invalid_places_are_one_sentence(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("no chain")
    (tmp_path / "empty").mkdir()
    for name, message in (
        ("text", "is not an export of a chain"),
        ("nothing", "There is no"),
        ("empty", "There is no run in"),
    ):
        with pytest.raises(DataError, match=message) as caught:
            open_chain(tmp_path / name)
        assert "\n" not in str(caught.value)


class Reader(Observer):
    """Verifies and exports the run from outside while it is in progress."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.heights: list[int] = []

    def on_round(self, report: RoundReport) -> None:
        reader = open_chain(self.root)
        actual = verify_chain(reader, full=True)
        assert actual.complete
        assert not actual.warnings
        export_chain(reader, self.root.parent / f"{report.block.height}.zip")
        self.heights.append(actual.height)


def test_live_run_may_be_read(tmp_path: Path) -> None:
    observer = Reader(tmp_path / "run")
    run(task=chain.build_task(), directory=observer.root, rounds=3, trainers=3, chunk_size=300, observer=observer)
    assert observer.heights == [1, 2, 3]
    assert [open_chain(tmp_path / f"{height}.zip").height for height in (1, 2, 3)] == [1, 2, 3]


@pytest.mark.parametrize("height", [None, 0, 1, 2, 3])
def test_model_export_is_the_certified_model(
    small_chain: Path, exported: Path, tmp_path: Path, height: int | None
) -> None:
    """The export file lacks the models between, so they are recomputed; both ways lead to the same bytes."""
    for source, name in ((small_chain, "run"), (exported, "export")):
        manifest = export_model(open_chain(source), tmp_path / f"{name}.safetensors", height)
    assert manifest["height"] == (3 if height is None else height)
    for suffix in ("safetensors", "vector"):
        assert (tmp_path / f"run.{suffix}").read_bytes() == (tmp_path / f"export.{suffix}").read_bytes()
    tensors = load_file(tmp_path / "run.safetensors")
    assert {name: (value.shape, value.dtype) for name, value in tensors.items()} == {"weights": ((700,), np.float32)}


def test_model_can_be_checked_by_hand(small_chain: Path, tmp_path: Path) -> None:
    """Follows the manifest's own words, with nothing of FLoBC but the Merkle tree."""
    export_model(open_chain(small_chain), tmp_path / "model.safetensors")
    manifest = json.loads((tmp_path / "model.json").read_text())
    for name, digest in manifest["files"].items():
        assert sha256((tmp_path / name).read_bytes()).hexdigest() == digest

    vector = (tmp_path / "model.vector").read_bytes()
    width = 4 * manifest["chunk_size"]
    leaves = [blake3(vector[i : i + width]).digest() for i in range(0, len(vector), width)]
    assert merkle_root(leaves).hex() == manifest["model_digest"]

    header = bytes.fromhex(manifest["header"])
    assert bytes.fromhex(manifest["model_digest"]) in header
    digest = sha256(bytes([14]) + b"flobc/1/Header" + header).digest()
    assert digest.hex() == manifest["header_digest"]

    signers = set()
    for seal in manifest["certificate"]:
        key = bytes.fromhex(seal["validator"])
        message = bytes.fromhex(manifest["chain"]) + key + manifest["height"].to_bytes(8, "big") + digest
        crypto_sign_open(bytes.fromhex(seal["signature"]) + bytes([12]) + b"flobc/1/Seal" + message, key)
        signers.add(seal["validator"])
    assert len(signers & set(manifest["validators"])) >= manifest["quorum"]

    (tensor,) = manifest["tensors"]
    part = np.frombuffer(vector, "<f4")[slice(*tensor["coordinates"])]
    exported = load_file(tmp_path / "model.safetensors")[tensor["name"]]
    assert math.prod(tensor["shape"]) == len(part)
    assert np.array_equal(exported, part.reshape(tensor["shape"]))


def test_invalid_model_exports(small_chain: Path, tmp_path: Path) -> None:
    reader = open_chain(small_chain)
    with pytest.raises(UsageError, match=r"does not end in \.safetensors"):
        export_model(reader, tmp_path / "model.bin")
    with pytest.raises(UsageError, match="There is no block 4 in"):
        export_model(reader, tmp_path / "model.safetensors", 4)
    (tmp_path / "model.json").write_text("precious")
    with pytest.raises(UsageError, match=r"model\.json exists already"):
        export_model(reader, tmp_path / "model.safetensors")
    assert [path.name for path in tmp_path.iterdir()] == ["model.json"]


def test_invalid_model_is_not_exported(small_chain: Path, tmp_path: Path) -> None:
    """A model leaves only with a quorum's word for it, recomputed or stored."""
    root, out = chain.copy_chain(small_chain, tmp_path / "run"), tmp_path / "model.safetensors"
    chain.flip_byte(chain.get_model_path(root, 2), 5)
    with pytest.raises(VerificationError, match="height 2 breaks AGG"):
        export_model(open_chain(root), out, 2)

    chain.get_model_path(root, 2).unlink()
    chain.get_payload_path(root, 2).unlink()
    with pytest.raises(DataError, match=r"model of height 2 is not stored .* and cannot be recomputed"):
        export_model(open_chain(root), out, 2)

    chain.change_block(root, 3, chain.change_score)
    with pytest.raises(VerificationError, match="height 3 breaks CHAIN-7"):
        export_model(open_chain(root), out, 3)
    assert not out.exists()


def test_proof_from_an_export_holds(exported: Path) -> None:
    reader = open_chain(exported)
    (decision, *_) = chain_block(reader, 2)
    assert build_update_proof(reader, decision.update).decision == decision  # type: ignore[attr-defined]
    with pytest.raises(DataError, match="decides update"):
        build_update_proof(reader, bytes(32))


def test_what_passes_for_a_model_is_not_exported(small_chain: Path, tmp_path: Path) -> None:
    """An export carries what the chain names, not any file that was stored under that name."""
    root = Path(shutil.copytree(small_chain, tmp_path / "run"))
    for path in (root / "models").glob("*.model"):
        path.write_bytes(bytes(84))
    with pytest.raises(DataError, match="damaged"):
        export_chain(open_chain(root), tmp_path / "out.zip")
    assert not (tmp_path / "out.zip").exists()
