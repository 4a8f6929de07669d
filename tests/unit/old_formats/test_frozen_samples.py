"""What each release has stored opens with every reading command, and a changed byte in a signed part is found."""

import io
import json
import random
import zipfile
from contextlib import closing, redirect_stdout
from pathlib import Path

import pytest

from flobc import verify
from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.errors import DataError, VerificationError
from flobc.protocol.encoding import encode
from flobc.protocol.versions import COMMITS, RELEASES
from tests.releases.checks import changed, flip, flobc
from tests.releases.freeze import CHAINS
from tests.releases.samples import ALL, OLD, read_answer, unpack_sample

RULES = {"influence", "traffic", "lone_validator", "liar_tolerance", "trainers_taking_part", "notices"}
"""Keys of a status that follow from a release's rules."""


@pytest.fixture
def stored(release, tmp_path, monkeypatch):
    monkeypatch.chdir(unpack_sample(release, tmp_path))
    return Path.cwd()


def ask(question):
    with redirect_stdout(io.StringIO()) as out:
        assert main([*question.split(), "--json"]) == 0
    return [json.loads(line) for line in out.getvalue().splitlines()]


def select(data, keys):
    return {key: data[key] for key in keys}


def list_contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def flip_in(part):
    """Change the last byte of a part, wherever a file has it."""
    return lambda data: data.replace(part, flip(-1)(part))


def change_entry(name, change):
    def rewrite(export):
        with zipfile.ZipFile(io.BytesIO(export)) as source, zipfile.ZipFile(forged := io.BytesIO(), "w") as target:
            for entry in source.namelist():
                target.writestr(entry, change(source.read(entry)) if entry == name else source.read(entry))
        return forged.getvalue()

    return rewrite


@pytest.mark.parametrize("chain", CHAINS)
@pytest.mark.parametrize("release", ALL)
def test_commands_answer_as_the_release_did_and_change_no_file(stored, chain):
    """CHAIN-40."""
    before = list_contents(stored)

    (status,), (expected,) = ask(f"status {chain}"), read_answer(stored, f"status {chain}")
    keys = expected.keys() - RULES - {"path", "stores", "site_table"}
    assert select(status, keys) == select(expected, keys)
    if chain == "run":
        assert status["site_table"]["rows"] == expected["site_table"]["rows"]

    for block, expected in zip(ask(f"chain blocks {chain}"), read_answer(stored, f"chain blocks {chain}"), strict=True):
        for decision in (*block["accepted"], *block["rejected"], *block["unused"]):
            decision.pop("trainer_name", None)
        for decision in (*expected["accepted"], *expected["rejected"], *expected["unused"]):
            decision.pop("trainer_name", None)
        assert block == expected

    (report,), (expected,) = ask(f"verify {chain}"), read_answer(stored, f"verify {chain}")
    keys = ("verified", "chain", "head", "blocks_checked", "epsilon", "reconfigurations", "readers")
    assert select(report, keys) == select(expected, keys)
    assert chain == "run" or report["files"]["foreign"] == []  # the run has a results page

    if chain != "private":
        (statement,) = ask(f"chain contribution {chain}")
        (expected,) = read_answer(stored, f"chain contribution {chain}")
        for row, expected_row in zip(statement["contributions"], expected["contributions"], strict=True):
            # A release ranked by the value alone. Now trainers that cannot be told apart share their best rank.
            assert row["rank"] <= expected_row.pop("rank")
            assert select(row, expected_row) == pytest.approx(expected_row, abs=1e-12)
        assert {row["key"] for row in statement["contributions"]} <= statement["names"].keys()
    assert list_contents(stored) == before


@pytest.mark.parametrize("release", OLD)
def test_an_update_that_was_left_out_as_a_duplicate_is_shown_so(stored):
    """CHAIN-40: later reasons had other numbers, because of this one."""
    unused = [decision for block in ask("chain blocks idle") for decision in block["unused"]]
    assert {(item["reason"], item["explanation"]) for item in unused} == {("duplicate", "identical to another update")}


@pytest.mark.parametrize("release", OLD)
def test_verify_names_what_only_the_old_release_can_check(stored, release):
    """CHAIN-40."""
    source = f"FLoBC {release} from commit {COMMITS[RELEASES[release].protocol]}"
    for place in ("run", "archive", "run.flobc.zip", "system", "../results"):
        assert f"Only {source} can replay its log" in flobc("verify", place)
    assert not verify("run").complete
    assert f"only {source} can recompute its models" in flobc("verify", "run", "--full", code=5)
    assert f"only {source} can recompute the model of height 2" in flobc(
        *["model", "export", "run", "--height", "2", "--out", "m"], code=5
    )

    (status,) = ask("status run")
    assert RULES & status.keys() == {"notices"}, "today's rules say nothing about this chain"


@pytest.mark.parametrize("command", ["run --dir run", "up --dir system", "ops continue-chain run.flobc.zip --out new"])
@pytest.mark.parametrize("release", OLD)
def test_an_old_chain_is_not_continued_under_other_rules(stored, command):
    """CHAIN-31."""
    before = list_contents(stored)
    assert "--start-from" in flobc(*command.split(), code=5)
    assert {path: data for path, data in list_contents(stored).items() if path.name != "lock"} == {
        path: data for path, data in before.items() if path.name != "lock"
    }


@pytest.mark.parametrize("chain", ["idle", "system"])
@pytest.mark.parametrize("release", ALL)
def test_a_new_export_has_the_stored_bytes(stored, chain):
    """CHAIN-40."""
    flobc("chain", "export", chain, "--out", "new.zip")
    assert verify("new.zip").head == verify(chain).head
    with closing(open_chain(Path("new.zip"))) as export, closing(open_chain(Path(chain))) as original:
        assert list(export.records()) == list(original.records()) != []
        for height in range(1, original.height + 1):
            assert all(export.payload(update) for update in original.block(height).body.updates)
    with zipfile.ZipFile("new.zip") as export:
        assert export.read("genesis") == (stored / chain / "genesis").read_bytes()


@pytest.mark.parametrize("height", ["0", "1", "2", "3", "best"])
@pytest.mark.parametrize("release", ALL)
def test_every_model_of_a_system_is_exported_with_its_proof(stored, height):
    """CHAIN-37, CHAIN-40."""
    flobc("model", "export", "system", "--height", height, "--out", "model")
    (blocks,) = read_answer(stored, "verify system")
    flobc("verify", "model", "--chain-id", blocks["chain"])

    manifest = json.loads((stored / "model" / "flobc.json").read_text())
    if manifest["height"]:
        assert (
            manifest["model_digest"]
            == read_answer(stored, "chain blocks system")[manifest["height"] - 1]["model_digest"]
        )


@pytest.mark.parametrize("release", ALL)
def test_invalid_byte_in_each_signed_part_of_a_run(stored):
    """CHAIN-40."""
    with closing(open_chain(Path("coded"))) as reader:
        block = reader.block(reader.height)
    body = block.body
    parts = (block.header, block.certificate[0], body.decisions[0], body.headers[0], body.votes[0], body.passes[0])

    block_file = stored / "coded" / "blocks" / f"{block.height:08d}.block"
    for part in parts:
        with changed(block_file, flip_in(encode(part))):
            assert f"height {block.height} breaks" in flobc("verify", "coded", code=3)
    for name, position in (("genesis", 8), ("log", 500), (f"models/{block.header.model.hex()}.model", 0)):
        with changed(stored / "coded" / name, flip(position)):
            flobc("verify", "coded", code=3)
    with changed(stored / "coded" / "payloads" / f"{body.decisions[0].update.hex()}.payload", flip(-1)):
        assert "do not hash to the root" in flobc("verify", "coded", "--full", code=3)


@pytest.mark.parametrize("release", OLD)
def test_invalid_byte_anywhere_in_an_old_block_or_genesis(stored):
    """CHAIN-40: no rule is left to notice it, so hashes and signatures must cover every byte."""
    generator = random.Random(0)
    for path in (stored / "idle" / "genesis", stored / "idle" / "blocks" / "00000001.block"):
        for position in generator.sample(range(path.stat().st_size), 60):
            with changed(path, flip(position)), pytest.raises((VerificationError, DataError)):
                verify("idle")


@pytest.mark.parametrize("release", ALL)
def test_invalid_byte_in_each_signed_part_of_an_archive(stored):
    """CHAIN-20, CHAIN-40."""
    assert "4 checked" in flobc("verify", "archive")
    part = stored / "archive" / "00000002-00000004.flobc.zip"
    with closing(open_chain(part)) as reader:
        checkpoint = reader.checkpoint
    for signed in (checkpoint.core.log_digest, encode(checkpoint.parent), encode(checkpoint.block.certificate[0])):
        with changed(part, change_entry("checkpoint", flip_in(signed))):
            assert main(["verify", "archive"]) in (2, 3)
    with changed(part, change_entry("blocks/00000003.block", flip(100))):
        assert "height 3 breaks" in flobc("verify", "archive", code=3)


@pytest.mark.parametrize("release", ALL)
def test_invalid_byte_in_each_signed_part_of_a_system(stored):
    """CHAIN-40."""
    with closing(open_chain(Path("system"))) as reader:
        block = reader.block(2)
    for signed in (encode(block.header), encode(block.body.headers[0])):
        with changed(stored / "system/redis/appendonlydir/appendonly.aof.1.incr.aof", flip_in(signed)):
            assert "breaks" in flobc("verify", "system", code=3)
    with changed(next(stored.glob("system/initial/*.model")), flip(0)):
        assert "does not hash" in flobc("verify", "system", code=3)


@pytest.mark.slow
@pytest.mark.parametrize("release", ALL)
def test_models_give_the_results_that_the_release_measured(stored):
    """CHAIN-40."""
    for question, options in (
        ("model evaluate coded", " --task line.py:task"),
        ("model evaluate outcome --data patients.csv", ""),
    ):
        (actual,), (expected,) = ask(question + options), read_answer(stored, question)
        assert actual["sites"][0] == pytest.approx(expected["sites"][0], abs=1e-6)

    flobc("model", "export", "run", "--out", "again.safetensors")
    assert (stored / "again.vector").read_bytes() == (stored / "outcome.vector").read_bytes()
    assert flobc("model", "predict", "again.safetensors", "patients.csv") == flobc(
        "model", "predict", "outcome", "patients.csv"
    )


@pytest.mark.slow
@pytest.mark.parametrize("release", OLD)
def test_a_report_has_what_the_blocks_say_and_no_trust(stored):
    """CHAIN-40."""
    flobc("chain", "report", "coded", "--out", "report")
    report = json.loads((stored / "report" / "report.json").read_text())
    assert [block["head"] for block in report["blocks"]] == [
        block["header"] for block in read_answer(stored, "chain blocks coded")
    ]
    assert [(row["name"], row["trust_share"], bool(row["attack"])) for row in report["trainers"]] == [
        (f"trainer-{index}", None, index == 3) for index in range(4)
    ]
    assert "can replay its log" in (stored / "report" / "report.md").read_text()


@pytest.mark.parametrize("release", ALL)
def test_blocks_are_listed_from_the_oldest_stored_one(stored):
    assert [block["height"] for block in ask("chain blocks archive")] == [1, 2, 3, 4]
    assert [block["height"] for block in ask("chain blocks archive/00000002-00000004.flobc.zip")] == [2, 3, 4]


@pytest.mark.parametrize("release", ["2.0.0"])
def test_invalid_places_are_named_with_the_way_to_read_them(stored, monkeypatch):
    assert f"flobc verify {stored / 'outcome'}" in flobc("status", "outcome", code=2)
    assert "no chain and no proof" in flobc("verify", "outcome.safetensors", code=2)
    assert "only FLoBC 2.0.0 from commit af662738 can do" in flobc("verify", "../results")

    monkeypatch.setattr("flobc.chain.readers.stopped_system.is_served", lambda _: True)
    assert f"once it is stopped, with: flobc down --dir {stored / 'system'}" in flobc("status", "system", code=5)
