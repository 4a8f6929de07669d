"""A copy of the source that has released this version, and then made the changes that could break its files.

The changes follow docs/development/releases.md. As a program, this module is that later release at work.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from flobc.errors import OldVersionError
from flobc.protocol.versions import PROTOCOL_VERSION
from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.requests import Decline, encode_request
from flobc.studies.site.upgrade import require_no_old_study
from tests.releases.checks import changed, check_files, flobc
from tests.releases.sites import read_facts, stored_sites
from tests.support.studies import NAMES
from tools.generated import ROOT
from tools.version import RECORD, build_record

RELEASED = "98.0.0"
"""The name under which the copy has released this source."""
VERSION = "99.0.0"
_CHANGES = (
    ("version.py", r'__version__ = ".*"', f'__version__ = "{VERSION}"'),
    ("protocol/versions.py", r"PROTOCOL_VERSION = \d+", f"PROTOCOL_VERSION = {PROTOCOL_VERSION + 1}"),
    (
        "old_formats/changes.py",
        r"(?=    13: \{)",
        f'    {PROTOCOL_VERSION + 1}: {{"Genesis": (Added("note", ""),)}},\n',
    ),
    ("protocol/genesis.py", r"(?=    metric: ChainMetric \| None)", '    note: str = "later"\n'),
)


def write_source(folder):
    """Write the package ``flobc`` of the later release into a folder. Return the environment that imports it."""
    shutil.copytree(ROOT / "flobc", folder / "flobc", symlinks=True)
    (folder / RECORD).write_text(build_record((ROOT / RECORD).read_text(), RELEASED))
    for name, pattern, text in _CHANGES:
        path = folder / "flobc" / name
        source, count = re.subn(pattern, text, path.read_text(), count=1)
        assert count, (name, pattern)
        path.write_text(source)
    return {"PYTHONPATH": os.pathsep.join(map(str, (folder, ROOT, *ROOT.glob("services/*/"))))}


def run_step(environment, step, folder):
    """Let the later release take one of the ``_STEPS`` with the files in ``folder``."""
    command = [sys.executable, "-P", "-m", "tests.releases.later_release", step, str(folder)]
    done = subprocess.run(command, env=os.environ | environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def _take_over_north(folder):
    facts = read_facts(folder)
    assert facts["protocol"] + 1 == PROTOCOL_VERSION
    state = SiteDirectory(folder / "sites" / "north").read_state()
    with pytest.raises(OldVersionError, match=f"while it runs running.* needs FLoBC {RELEASED} "):
        require_no_old_study(state)
    require_no_old_study(state, [encode_request(Decline(state.participations[-1].study, "We upgrade"))])
    check_files(folder, "north")
    with changed(folder / "model" / "genesis", lambda data: PROTOCOL_VERSION.to_bytes(2) + data[2:]):
        assert "verified" not in flobc("verify", folder / "model", code=2)
    with stored_sites(folder, ["north"]) as sites:
        sites.propose("later", dataset="genomes", noise=8_000_000, min_sites=3)


def _take_over_all(folder):
    with stored_sites(folder, NAMES) as sites:
        for site in sites.values():
            assert list(site.runner.running) == ["later"]
            assert site.overview.datasets["genomes"].spent > read_facts(folder)["epsilon"]
            stages = {view.name: view.stage for view in site.overview.studies}
            assert stages == {"relapse": "finished", "private": "finished", "running": "stopped", "later": "running"}
            assert [other.name for other in site.overview.other_versions] == ["earlier"]


_STEPS = {"north": _take_over_north, "all": _take_over_all}

if __name__ == "__main__":
    _STEPS[sys.argv[1]](Path(sys.argv[2]))
