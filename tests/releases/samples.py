"""Unpack the frozen samples, which ``freeze.py`` describes."""

import json
import shutil

from flobc.protocol.versions import RELEASES, is_current_protocol
from tests.releases.files import FOLDER

ALL = list(RELEASES)
OLD = [name for name, release in RELEASES.items() if not is_current_protocol(release.protocol)]


def unpack_sample(release, folder):
    """Return the folder with what the release's commands have stored."""
    shutil.unpack_archive(FOLDER / f"{release}.tar.xz", folder)
    return folder / "stored"


def read_answer(stored, question):
    """Return the JSON objects with which the release has answered a command."""
    answers = json.loads((stored / "answers.json").read_text())
    return [json.loads(line) for line in answers[question].splitlines()]
