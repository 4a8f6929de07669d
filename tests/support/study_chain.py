"""Turn a prepared chain into a study of east, north and south. West is invited, but does not answer."""

from dataclasses import replace
from pathlib import Path

from flobc.chain.export import export_chain
from flobc.chain.readers.in_process import StoresReader
from flobc.chain.round_observers import Observer
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.common_examples import encode_common_examples
from flobc.preparation.genesis_builder import PreparedChain, prepare_chain
from flobc.preparation.node_learners import open_learners
from flobc.preparation.resolve import resolve
from flobc.protocol.identity import Identity
from flobc.research.simulation.engine import EngineDeps, SimulationEngine
from flobc.research.simulation.runner import open_stores
from flobc.runtime.study_guard import ServiceChain
from flobc.studies.rules.site_state import derive_node_seed
from flobc.study_proof.documents import encode_document
from tests.support.small_chain import build_task
from tests.support.studies import CODE, KEYS, NAMES, Sites, build_proposal

CONSENTED = NAMES[:3]
ROUNDS = 3


def start_study(seeded: PreparedChain, **changes) -> tuple[PreparedChain, ServiceChain]:
    """Return ``seeded`` with the study's genesis and keys, in the order of ``CONSENTED``, and the study's chain."""
    sites = Sites()
    genesis = replace(seeded.genesis, trainers=(), validators=(), names={})
    changes = {"files": CODE, "rounds": ROUNDS, "min_sites": genesis.params.sync.min_updates, **changes}
    common_examples = b"" if seeded.common_examples is None else encode_common_examples(seeded.common_examples)
    proposal = build_proposal(genesis=genesis, common_examples=common_examples, **changes)
    sites.propose(proposal, CONSENTED)
    study = sites.conclude(proposal.name).started
    nodes = {
        f"{role}s": tuple(
            Identity.from_seed(derive_node_seed(KEYS[name], study.proposed.id, role)) for name in CONSENTED
        )
        for role in ("trainer", "validator")
    }
    proof = encode_document(sites.states["south"].find(study.proposed.id).proof)
    return replace(seeded, genesis=study.genesis, **nodes), ServiceChain(study.genesis, study, proof)


def export_study(out: Path, height: int = ROUNDS, task=None, request=None, **changes) -> ServiceChain:
    """Train a study up to ``height``, and export its chain. ``changes`` are those of the proposal."""
    request = {"trainers": 3, "validators": 3, "min_updates": 3, "sync": "bsp", **(request or {})}
    settings, task = resolve(request, as_workload(task or build_task()))
    prepared, chain = start_study(prepare_chain(settings, task), **changes)
    with open_stores(None, settings, prepared) as stores:
        parts = EngineDeps(prepared, open_learners(settings, task), stores, Observer(), 1, None)
        engine = SimulationEngine(settings, parts)
        try:
            engine.run(height)
        finally:
            engine.close()
        reader = StoresReader(chain.genesis, stores)
        reader.study_proof = chain.proof
        export_chain(reader, out)
    return chain
