"""The pages say what ``flobc verify`` says, whatever was changed, and each command that they show works."""

import hashlib
import html
import io
import json
import random
import re
import shlex
import shutil
import zipfile
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

import httpx
import numpy as np
import pytest
from safetensors.numpy import load_file, save_file

from flobc import verify
from flobc.cli.main import main
from tests.releases.checks import changed, flip, flobc
from tests.releases.files import FOLDER
from tests.releases.samples import unpack_sample
from tests.support.explored import read_state
from tests.support.waiting import PATIENCE_S, wait_until


@pytest.fixture
def stored(tmp_path, monkeypatch):
    """What FLoBC 3.0 has stored: a run with its export and model, and in ``results`` a study."""
    folder = unpack_sample("3.0.0", tmp_path)
    shutil.unpack_archive(FOLDER / "protocol-13.tar.xz", tmp_path / "study")
    shutil.move(tmp_path / "study" / "results", folder / "results")
    monkeypatch.chdir(folder)


@pytest.fixture
def explore(monkeypatch):
    """Return a function that runs ``flobc explorer PATH``, and gives ``look`` a client. It is None for a refusal."""

    def run(path, look):
        seen = [None]

        def visit(_source, link, _console):
            address, _, password = link.partition("/?token=")
            with httpx.Client(base_url=address, auth=("", password), timeout=PATIENCE_S) as client:
                seen[0] = look(client)

        monkeypatch.setattr("flobc.cli.commands.explorer._announce_and_wait", visit)
        ask(f"explorer {path} --port 0")
        return seen[0]

    return run


def ask(command):
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()):
        return main(shlex.split(command)), out.getvalue()


def await_verdict(client):
    wait_until(lambda: read_state(client.get("/").text, "verdict") != "checking", "a verdict")
    return read_state(client.get("/").text, "verdict")


def ask_verifier(path):
    code, out = ask(f"verify {path} --json")
    return json.loads(out)["verdict"] if code == 0 else "refused"


def change_export(chance):
    """Change one byte of one entry and repack the file, or add an entry, or change one byte in place."""

    def rewrite(export):
        how = chance.random()
        if how < 0.15:
            return flip(chance.randrange(len(export)))(export)
        with zipfile.ZipFile(io.BytesIO(export)) as source, zipfile.ZipFile(forged := io.BytesIO(), "w") as target:
            contents = {name: source.read(name) for name in source.namelist()}
            # Each kind of entry is equally likely, although most are payloads.
            kind = chance.choice(sorted({name.partition("/")[0] for name in contents}))
            name = chance.choice([name for name, data in contents.items() if name.startswith(kind) and data])
            contents |= {"results.html": b"1.0"} if how < 0.3 else {name: flip(chance.randrange(2**30))(contents[name])}
            for name, content in contents.items():
                target.writestr(name, content)
        return forged.getvalue()

    return rewrite


def choose_change(folder, chance):
    return chance.choice(sorted(path for path in folder.rglob("*") if path.is_file())), flip(chance.randrange(2**30))


def require_no_more(shown, verdict):
    """A page may refuse more than the command, and must say "in part" wherever that does."""
    assert shown in {"genuine": (shown,), "partial": ("partial", "forged", None)}.get(
        verdict, ("forged", "unreachable", "partial", None)
    )


@pytest.mark.slow
@pytest.mark.usefixtures("stored")
def test_pages_never_say_more_of_an_export_than_the_command(explore):
    export = Path("run.flobc.zip")
    assert explore(export, await_verdict) == ask_verifier(export) == verify(export).verdict.state == "genuine"

    def look(client):
        return await_verdict(client), client.get("/updates.csv").status_code

    shown_states = set()
    for seed in range(16):
        with changed(export, change_export(random.Random(seed))):
            shown, download = explore(export, look) or (None, None)
            require_no_more(shown, ask_verifier(export))
            assert shown != "forged" or download == 502
            shown_states.add(shown)
    assert {"forged", "partial"} <= shown_states


@pytest.mark.slow
@pytest.mark.usefixtures("stored")
def test_pages_never_say_more_of_a_study_than_the_command(explore):
    results = Path("results")
    assert explore(results, await_verdict) == ask_verifier(results) == verify(results).verdict.state == "genuine"
    for seed in range(5):
        with changed(*choose_change(results, random.Random(seed))):
            require_no_more(explore(results, await_verdict), ask_verifier(results))

    Path("results/results-final.html").write_text("AUC 0.99")
    page = explore(results, lambda client: client.get("/").text)
    assert read_state(page, "verdict") == ask_verifier(results) == "partial"
    assert "results-final.html" in page


@pytest.mark.usefixtures("stored")
def test_a_changed_model_predicts_the_same_or_nothing():
    genuine = ask("model predict outcome patients.csv")
    assert genuine[0] == 0
    answers = set()
    for seed in range(12):
        with changed(*choose_change(Path("outcome"), random.Random(seed))):
            code, out = ask("model predict outcome patients.csv")
            assert (code, out) == genuine or (code and not out)
            answers.add(code)
    assert 3 in answers


@pytest.mark.usefixtures("stored")
def test_inverted_weights_are_refused_although_the_manifest_has_their_hash():

    file = Path("outcome/model.safetensors")
    save_file({name: -value if value.dtype == np.float32 else value for name, value in load_file(file).items()}, file)
    manifest = json.loads(Path("outcome/flobc.json").read_text())
    manifest["files"][file.name] = hashlib.sha256(file.read_bytes()).hexdigest()
    Path("outcome/flobc.json").write_text(json.dumps(manifest | {"has_converted_tensors": True}))

    for command in (
        "verify outcome",
        "model predict outcome patients.csv",
        "model evaluate outcome --data patients.csv",
    ):
        flobc(*command.split(), code=3)


@pytest.mark.slow
@pytest.mark.usefixtures("stored")
def test_each_command_on_a_page_works_as_it_is_shown(explore):
    def read_pages(client):
        await_verdict(client)
        return "".join(client.get(path).text for path in ("/", "/health", "/verify", "/contribution", "/blocks/1"))

    commands = set(re.findall(r"<code>flobc ([^<]+)</code>", explore("run", read_pages)))
    assert {"verify", "status", "chain"} <= {command.split()[0] for command in commands}
    for command in commands:
        flobc(*shlex.split(html.unescape(command)))
