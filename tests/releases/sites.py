"""Run the sites of a release's files again, with this source."""

import json
from contextlib import contextmanager

from flobc.studies.site.directory import load_document
from flobc.study_proof.federation import FederationFile
from tests.support.memory_sites import MemorySite, MemorySites, running

DATASETS = {"patients": "/patients", "genomes": "/genomes"}


def read_facts(folder):
    return json.loads((folder / "facts.json").read_text())


def write_board(sites):
    records = sites.broker.open("board").read(0)
    (sites.folder.parent / "board").write_text("".join(f"{entry.value.hex()}\n" for entry in records))


@contextmanager
def stored_sites(folder, names):
    """Context manager: these sites run with the stored board, which then gets their new records."""
    sites = MemorySites(folder / "sites", load_document(FederationFile, folder / "federation.json"))
    sites.now_s = read_facts(folder)["time_s"]
    for line in (folder / "board").read_text().split():
        sites.broker.open("board").append(b"", bytes.fromhex(line))
    sites.update({name: MemorySite(sites, name) for name in names})
    with running(sites):
        sites.settle()
        yield sites
        write_board(sites)
