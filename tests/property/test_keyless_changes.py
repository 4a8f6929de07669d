"""CHAIN-41: a forger without a key changes an export, and the auditor gives the true id.

The forger knows the code. It repairs what is not signed: a model's list of files, a zip file's checksums, and the page.
"""

import io
import json
import random
import shutil
import zipfile
from collections import Counter
from contextlib import redirect_stderr, redirect_stdout, suppress
from hashlib import sha256
from pathlib import PurePosixPath

import pytest

from flobc.chain.export import _write_entry
from flobc.cli.main import main
from flobc.errors import FlobcError
from flobc.studies.site.study_export import _read_outcome, write_results
from flobc.studies.site.study_results import build_results, read_delivery
from tests.releases.checks import flobc
from tests.releases.files import make_files
from tests.releases.sites import read_facts

pytestmark = pytest.mark.slow

FORGERIES = 1020
KINDS = ("model", "study", "export", "archive", "run")
NAMES = ("notes.txt", ".hidden", "._genesis", "model.sig", "ignored.json", "config.json", "initial/x", "studies/x/y")


def read_tree(folder):
    """Return all files by path. A zip file counts as a folder."""
    tree = {}
    for path in sorted(each for each in folder.rglob("*") if each.is_file()):
        name = path.relative_to(folder).as_posix()
        if name.endswith(".zip") and zipfile.is_zipfile(path):
            with zipfile.ZipFile(path) as file:
                tree |= {f"{name}/{entry}": file.read(entry) for entry in file.namelist()}
        else:
            tree[name] = path.read_bytes()
    return tree


def write_tree(tree, folder):
    shutil.rmtree(folder, ignore_errors=True)
    packed = {}
    for name, content in tree.items():
        outer, is_entry, entry = name.partition(".zip/")
        with suppress(OSError):  # a file has the name of a folder
            (folder / outer).parent.mkdir(parents=True, exist_ok=True)
            if is_entry:
                packed.setdefault(f"{outer}.zip", {})[entry] = content
            else:
                (folder / name).write_bytes(content)
    for name, entries in packed.items():
        with zipfile.ZipFile(folder / name, "w") as file:
            for entry, content in entries.items():
                _write_entry(file, entry, [content])


@pytest.fixture(scope="module")
def genuine(tmp_path_factory):
    """The files of each kind, with the auditor's options."""
    root = tmp_path_factory.mktemp("genuine")
    make_files(root / "release")
    (root / "release" / "results").rename(root / "study")
    federation = ["--federation", read_facts(root / "release")["federation"]]
    flobc("model", "export", root / "study", "--out", root / "model")
    flobc("chain", "archive", root / "study", "--out", root / "archive")
    flobc(
        "run", "--task=synthetic:examples=400,features=2,classes=2", "--trainers=2", "--rounds=2", f"--dir={root}/run"
    )
    (root / "export").mkdir()
    flobc("chain", "export", root / "run", "--readable", "--out", root / "export" / "chain.zip")
    chain = ["--full", "--chain-id", json.loads(flobc("verify", root / "run", "--json", "--quiet"))["chain"]]
    options = {"run": chain, "export": chain}
    return {kind: (read_tree(root / kind), options.get(kind, federation)) for kind in KINDS}


def edit(content, draw):
    at = draw.randrange(len(content) + 1)
    flipped = bytes(byte ^ 1 << draw.randrange(8) for byte in content[at : at + 1])
    repeated = content.replace(b"{", b'{"release": "AUC 0.99",', 1)
    return draw.choice((content[:at] + flipped + content[at + 1 :], content[:at], content + b" ", repeated))


def change(tree, donor, draw):
    """Make one change. ``donor`` has the files of some kind of folder."""
    name = draw.choice(list(tree))
    other = draw.choice(list(tree))
    foreign = draw.choice(list(donor))
    new = str(draw.choice(PurePosixPath(other).parents) / draw.choice((foreign, draw.choice(NAMES))))
    part = str(draw.choice((name, *PurePosixPath(name).parents[:-1])))
    inside = [each for each in tree if f"{each}/".startswith(f"{part}/")]

    match draw.choice(("add", "remove", "rename", "nest", "swap", "edit", "disguise")):
        case "add":
            tree[new] = donor[foreign]
        case "remove":
            for each in inside[: len(tree) - 1]:
                del tree[each]
        case "rename":
            tree[new] = tree.pop(name)
        case "nest":
            outer = draw.choice(("model", "studies/relapse", "blocks", ".git"))
            tree |= {f"{outer}/{each}": tree.pop(each) for each in draw.choice((inside, list(tree)))}
        case "swap":
            tree[name], tree[other] = tree[other], tree[name]
        case "edit":
            tree[name] = edit(tree[name], draw)
        case "disguise":
            tree[name] = edit(tree[name], draw)
            for mark in ("flobc.json", "flobc.blocks", "flobc.vector", "flobc-results.json", "study.json"):
                tree.pop(mark, None)
            tree |= donor


def repair_manifests(tree):
    for name in [each for each in tree if each.endswith("flobc.json")]:
        prefix = name.removesuffix("flobc.json")
        inside = {each.removeprefix(prefix): tree[each] for each in tree if each.startswith(prefix) and each != name}
        files = {each: sha256(content).hexdigest() for each, content in inside.items() if not each.startswith(".")}
        with suppress(ValueError, TypeError):
            tree[name] = json.dumps(json.loads(tree[name]) | {"files": files}).encode()


def repair_page(folder):
    chain = folder / "chain.flobc.zip"
    with suppress(FlobcError, OSError):
        write_results(
            build_results(read_delivery(_read_outcome(folder, None), chain if chain.exists() else None)), folder
        )


def verify(folder, kind, options):
    """Return the answer, or None after a refusal."""
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as errors:
        code = main(["verify", str(folder / "chain.zip" if kind == "export" else folder), "--json", *options])
    assert code in (0, 2, 3, 5, 6), errors.getvalue()
    return None if code else json.loads(out.getvalue().replace(f"{folder}/", ""))


def is_named(name, answer):
    files = answer["files"]["unchecked"]
    return name in files or files.get(f"{name.partition('.zip/')[0]}.zip") == ""


@pytest.mark.parametrize("kind", KINDS)
def test_no_changed_file_passes_unnamed(genuine, kind, tmp_path):
    original, options = genuine[kind]
    folder = tmp_path / "received"
    write_tree(original, folder)
    before = verify(folder, kind, options)
    proven = [name for name in original if not is_named(name, before)]
    assert len(proven) == before["files"]["proven"] >= 5

    # A whole genuine folder of another kind is no forgery.
    true_files = {item for tree, others in genuine.values() if others == options for item in tree.items()}
    outcomes = Counter()
    for seed in range(FORGERIES // len(KINDS)):
        draw = random.Random(f"{kind} {seed}")
        tree = dict(original)
        while tree == original or draw.random() < 0.3:
            change(tree, genuine[draw.choice(KINDS)][0], draw)
        if draw.random() < 0.7:
            repair_manifests(tree)

        write_tree(tree, folder)
        tree = read_tree(folder)
        if kind == "study" and any(name not in tree for name in original if name.startswith(("reports/", "statuses/"))):
            repair_page(folder)
            tree |= {
                name: content for name, content in original.items() if name.startswith(("results", "tables/", "flobc-"))
            }

        answer = verify(folder, kind, options)
        outcomes[answer is None] += 1
        if answer is None:
            continue

        given = {name: content for name, content in tree.items() if kind != "export" or name.startswith("chain.zip/")}
        assert not [name for name, _ in given.items() - true_files if not is_named(name, answer)], seed
        for name in set(proven) - given.keys():  # a copy may lack a file, but then it proves less
            is_less = answer["kind"] != before["kind"] or answer["files"]["proven"] < len(proven)
            assert is_less or is_named(name, answer), (seed, name)

    assert len(outcomes) == 2, "some forgeries are refused, and some are named"
