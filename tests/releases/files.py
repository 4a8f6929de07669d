"""Make the files of this protocol version, and store them as ``protocol-N.tar.xz``.

    python -m tests.releases.files

``make stored`` runs this. Once a release has the version, its files are never replaced. Every later release must read
them, and keep the accounts of their sites.

::

    model/, chain.flobc.zip    a chain whose validators changed       results/     the folder of the study "relapse"
    federation.json, board     the federation and its records         sites/NAME/  each site's directory, with its card
    facts.json                 what a later release must find, and what it must not change

The sites have finished "relapse" and, with differential privacy, "private". The private study "running" still runs.
"""

import json
import shutil
import sys
import tempfile
import zipfile
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from flobc.adapters.filesystem.record_log import FileLastHeader
from flobc.analysis.delivered_model import choose_height
from flobc.chain.export import export_chain
from flobc.chain.model_folder import CHAIN, MODEL
from flobc.chain.readers import open_chain
from flobc.chain.readers.in_process import StoresReader
from flobc.chain.round_observers import Observer
from flobc.cli.main import main
from flobc.model_export.export import export_folder
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.node_learners import open_learners
from flobc.preparation.resolve import resolve
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.versions import PROTOCOL_VERSION, find_protocol_release
from flobc.research.simulation.engine import EngineDeps, SimulationEngine
from flobc.research.simulation.runner import open_stores
from flobc.studies.rules.checks import SiteMeasurement
from flobc.studies.rules.reports import OutcomeProof
from flobc.studies.rules.site_state import derive_node_seed
from flobc.studies.site.directory import create_site
from flobc.studies.site.study_folder import MEASUREMENT, RESULT
from flobc.study_proof.documents import encode_document
from flobc.study_proof.federation import build_federation_file
from flobc.study_proof.proof import read_proof
from flobc.study_proof.records import Consent, Heartbeat, Report, Start, Status, Stop, _ProposalHead
from flobc.version import __version__
from tests.chains.make_chains import FOLDER as CHAINS
from tests.releases.sites import DATASETS, write_board
from tests.support.memory_sites import MemorySite, MemorySites, running
from tests.support.simulated_patients import draw_figures
from tests.support.studies import NAMES
from tools.layout_description import describe_layouts

FOLDER = Path(__file__).parent
PERMANENT = (_ProposalHead, Consent, Start, Status, Stop, Report, Heartbeat, OutcomeProof)
"""With the classes in their fields, these are the records that sites of all releases exchange and keep."""
_ROUNDS = 2
_TASK = "synthetic:examples=400,features=2,classes=2"
_POLICY = """\
slots: 2
datasets:
  patients: {path: /patients, approve: [{code: none}]}
  genomes: {path: /genomes, validation: /public, epsilon: 8, approve: [{code: none}]}
"""


def get_stored_path(protocol: int = PROTOCOL_VERSION) -> Path:
    """Return where the files of a protocol version are stored."""
    return FOLDER / f"protocol-{protocol}.tar.xz"


def _propose(sites, name, dataset, **request):
    """Start a study at all sites. Return its settings and task, and its chain with the keys of the sites' nodes."""
    counts = dict.fromkeys(("trainers", "validators", "min_updates"), len(NAMES))
    request["common_examples"] = "none"  # with them, standing consent would not suffice (STUDY-29)
    settings, task = resolve({"task": _TASK, "sync": "bsp", "rounds": _ROUNDS, **counts, **request})
    seeded = prepare_chain(settings, task)
    training = {key: value for key, value in json.loads(seeded.genesis.training).items() if key != "dp_epsilon"}
    genesis = replace(seeded.genesis, trainers=(), validators=(), names={}, training=json.dumps(training))
    digest = sites.propose(name, genesis=genesis, dataset=dataset, rounds=_ROUNDS, min_sites=len(NAMES))
    keys = [site.directory.load_secrets().identity for site in sites.values()]
    nodes = {
        f"{role}s": tuple(Identity.from_seed(derive_node_seed(key, digest, role)) for key in keys)
        for role in ("trainer", "validator")
    }
    proof = sites["north"].directory.read_state().find(digest).proof
    return settings, task, replace(seeded, genesis=read_proof(proof).genesis, **nodes), proof


def _finish(sites, settings, task, prepared, proof):
    """Do the work of a study's supervisors: train, export and measure."""
    name = read_proof(proof).proposed.proposal.name
    with tempfile.TemporaryDirectory() as scratch, open_stores(None, settings, prepared) as stores:
        deps = EngineDeps(prepared, open_learners(settings, task), stores, Observer(), 1, None)
        with closing(SimulationEngine(settings, deps)) as engine:
            engine.run(_ROUNDS)

        reader = StoresReader(prepared.genesis, stores)
        reader.study_proof = encode_document(proof)
        result = Path(scratch)
        export_folder(reader, result / MODEL, choose_height(reader))
        export_chain(reader, result / CHAIN, payloads=False)

        last = {header.trainer: header for header in reader.require_block(_ROUNDS).body.headers}
        for seed, (site, trainer) in enumerate(zip(sites.values(), prepared.trainers, strict=True)):
            work = site.root / "studies" / name / "work"
            (work / "trainer").mkdir()
            signed = FileLastHeader(work / "trainer" / "signed", get_chain_id(prepared.genesis), trainer.public_key)
            signed.save(last[trainer.public_key])
            figures = draw_figures("binary", 200, seed=seed)
            (work / MEASUREMENT).write_text(SiteMeasurement(figures=figures).model_dump_json())
            _pack(result, work / RESULT)

    sites.settle()
    sites.settle()


def _make_sites(folder):
    sites = MemorySites(folder / "sites")
    cards = [create_site(sites.folder / name, name, f"{name}.example.org:7000", DATASETS, 2) for name in NAMES]
    sites.federation = build_federation_file("oncology", "kafka:9092", cards)
    (folder / "federation.json").write_bytes(encode_document(sites.federation))
    for name in NAMES:
        sites[name] = MemorySite(sites, name)
        sites[name].directory.policy.write_text(_POLICY)

    with running(sites):
        _finish(sites, *_propose(sites, "relapse", "patients"))
        _finish(sites, *_propose(sites, "private", "genomes", dp_epsilon=3))
        _propose(sites, "running", "genomes", dp_epsilon=2)
        assert main(["study", "export", "relapse", f"--out={folder / 'results'}", f"--dir={sites['north'].root}"]) == 0
        write_board(sites)
        overview = sites["north"].overview

    return {
        "federation": sites.federation.id.hex(),
        "time_s": sites.now_s,
        "epsilon": overview.datasets["genomes"].spent,
        "stages": {view.name: view.stage for view in overview.studies},
    }


def make_files(folder: Path) -> None:
    """Write the files of this release into a new folder."""
    facts = _make_sites(folder)
    with closing(open_chain(CHAINS / "reconfiguration.flobc.zip")) as reader:
        export_folder(reader, folder / "model")
        export_chain(reader, folder / CHAIN, payloads=False)
        facts |= {"chain": get_chain_id(reader.genesis).hex(), "protocol": reader.genesis.version}
    facts |= {"release": __version__, "layouts": describe_layouts(*PERMANENT)}
    (folder / "facts.json").write_text(json.dumps(facts, indent=1))


def _pack(folder, path):
    with zipfile.ZipFile(path, "w") as archive:
        for file in sorted(folder.rglob("*")):
            archive.write(file, file.relative_to(folder))


if __name__ == "__main__":
    if released := find_protocol_release(PROTOCOL_VERSION):
        sys.exit(f"The files of FLoBC {released} are not replaced; if a rule changed, raise PROTOCOL_VERSION.")
    with tempfile.TemporaryDirectory() as scratch:
        make_files(Path(scratch, "files"))
        packed = shutil.make_archive(f"{scratch}/files", "xztar", f"{scratch}/files", owner="root", group="root")
        shutil.copy(packed, get_stored_path())
