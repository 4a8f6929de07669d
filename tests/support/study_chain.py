"""Turn a sandbox's chain into a study of east, north and south. West is invited, but does not answer."""

from dataclasses import replace

from flobc.federation.genesis_builder import Federation
from flobc.protocol.identity import Identity
from flobc.runtime.study_guard import ServiceChain
from flobc.studies.documents import encode_document
from flobc.studies.site import derive_node_seed
from tests.support.studies import CODE, KEYS, NAMES, Sites, build_proposal

CONSENTED = NAMES[:3]
ROUNDS = 3


def start_study(sandbox: Federation, **changes) -> tuple[Federation, ServiceChain]:
    """Return the sandbox with the study's genesis and keys, in the order of ``CONSENTED``, and the study's chain."""
    sites = Sites()
    genesis = replace(sandbox.genesis, trainers=(), validators=())
    changes = {"files": CODE, "rounds": ROUNDS, "min_sites": genesis.params.sync.min_updates, **changes}
    sites.propose(build_proposal(genesis=genesis, **changes), CONSENTED)
    study = sites.conclude().started
    nodes = {
        f"{role}s": tuple(
            Identity.from_seed(derive_node_seed(KEYS[name], study.proposed.id, role)) for name in CONSENTED
        )
        for role in ("trainer", "validator")
    }
    proof = encode_document(sites.states["south"].find(study.proposed.id).proof)
    return replace(sandbox, genesis=study.genesis, **nodes), ServiceChain(study.genesis, study, proof)
