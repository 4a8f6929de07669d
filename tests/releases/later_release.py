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
from flobc.protocol.versions import PAGE_FORMAT, PROTOCOL_VERSION
from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.requests import Decline, encode_request
from flobc.studies.site.upgrade import require_no_old_study
from flobc.version import __version__
from tests.releases.checks import changed, check_files, flobc
from tests.releases.sites import read_facts, stored_sites
from tests.support.studies import NAMES
from tools.generated import ROOT
from tools.version import RECORD, build_record

VERSION = f"{int(__version__.partition('.')[0]) + 1}.0.0"
_CHANGES = (
    ("version.py", r'__version__ = ".*"', f'__version__ = "{VERSION}"'),
    ("protocol/versions.py", r"PROTOCOL_VERSION = \d+", f"PROTOCOL_VERSION = {PROTOCOL_VERSION + 1}"),
    # A param among the others, a wider one, and a range without the old default.
    ("protocol/params.py", r"(?=    codec: CodecName)", '    spare: U32 = declare(7, "nothing", is_option=False)\n'),
    ("protocol/params.py", r"max_joins_per_block: U32 = declare\(\s*100", "max_joins_per_block: U64 = declare(32"),
    ("protocol/params.py", r'(?<=name="max_joins",)\s*maximum=_MAX_U32', "maximum=32"),
    ("protocol/genesis.py", r"(?=    metric: ChainMetric \| None)", '    note: str = "later"\n'),
    ("protocol/blocks.py", r"(?<=    next_configuration: Configuration \| None = None\n)", "    spare: U8 = 1\n"),
    ("protocol/blocks.py", r"(?<=    clip: U32 = FACTOR_ONE\n)", "    spare: U16 = 2\n"),
    ("adapters/grpc/clients.py", r"(?<=    walk.skip_configuration\(\)\n)", "    walk.skip(1)\n"),
    ("adapters/grpc/clients.py", r"(?m)^DECISION_BYTES = ", "DECISION_BYTES = 2 + "),
    # Other words, another colour and other intervals.
    ("protocol/versions.py", r"PAGE_FORMAT = \d+", f"PAGE_FORMAT = {PAGE_FORMAT + 1}"),
    ("studies/page/results.html.jinja", r"<b>Purpose\.</b>", "<b>Aim of the study.</b>"),
    ("studies/page/results_plots.py", r"#[0-9a-fA-F]{6}", "#123456"),
    ("studies/results/pooling.py", r"0\.05", "0.1"),
)


def write_source(folder):
    """Write the package ``flobc`` of the later release into a folder. Return the environment that imports it."""
    shutil.copytree(ROOT / "flobc", folder / "flobc", symlinks=True)
    (folder / RECORD).write_text(build_record((ROOT / RECORD).read_text(), __version__))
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
    with pytest.raises(OldVersionError, match=f"while it runs running.* needs FLoBC {facts['release']} "):
        require_no_old_study(state)
    require_no_old_study(state, [encode_request(Decline(state.participations[-1].study, "We upgrade"))])
    check_files(folder, "north")
    assert "<b>Aim of the study.</b>" in (folder / "private-north" / "results.html").read_text()
    with changed(folder / "results" / "flobc-results.json", _claim_format):
        assert "results.html differs" in flobc("verify", folder / "results", code=3)
    with changed(folder / "model" / "genesis", lambda data: PROTOCOL_VERSION.to_bytes(2) + data[2:]):
        assert "verified" not in flobc("verify", folder / "model", code=2)
    with stored_sites(folder, ["north"]) as sites:
        sites.propose("later", dataset="genomes", noise=8_000_000, min_sites=3)


def _claim_format(manifest):
    return re.sub(rb'"version": \d+', b'"version": %d' % PAGE_FORMAT, manifest)


def _take_over_all(folder):
    with stored_sites(folder, NAMES) as sites:
        for site in sites.values():
            assert list(site.runner.running) == ["later"]
            assert site.overview.datasets["genomes"].spent > read_facts(folder)["epsilon"]
            stages = {view.name: view.stage for view in site.overview.studies}
            assert stages.items() >= {"relapse": "finished", "private": "finished", "running": "failed"}.items()
            assert site.get_answer("earlier").startswith("declined: the study has the old protocol version")


_STEPS = {"north": _take_over_north, "all": _take_over_all}

if __name__ == "__main__":
    _STEPS[sys.argv[1]](Path(sys.argv[2]))
