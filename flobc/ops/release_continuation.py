"""Move a Helm release to the chain that continues its ended one (``flobc ops continue-chain --release``).

Theory of operation: the chart's value ``genesis.generation`` selects the chain's ConfigMap, and a folder on each node's
volume. So this module only stores the next ConfigMap. The upgrade then restarts all pods with their old keys, and
validators copy the first model from the old folder. Topics and Redis keys have the chain's id in their names, so the
old chain stays as it is, and ``helm rollback`` serves it again.
"""

from flobc.adapters.kubernetes import Release
from flobc.ops.continuation import Continuation, count_remaining_rounds
from flobc.ops.k8s_jobs.reconfiguration import NEXT_OPTIONS, NEXT_PLAN
from flobc.protocol.encoding import encode

GENERATION = "flobc/generation"
"""The annotation of a chain's ConfigMap with its ``genesis.generation``. The first one lacks it."""


def store_next_generation(release: Release, continuation: Continuation) -> str:
    """Store a new chain beside the one that a release's ledgers serve. This changes no pod.

    Returns:
        The values with which the release runs the new chain, as Helm's ``--set`` takes them.

    Raises:
        UsageError: If the cluster refuses, or has another chain of that generation.
        TransientError: If the cluster fails.
    """
    name = release.ledgers.config_maps["chain"]
    old_annotations = release.read_config_map(name).annotations
    old_generation = int(old_annotations.get(GENERATION, 1))
    generation = old_generation + 1
    base_name = name if old_generation == 1 else name.removesuffix(f"-{old_generation}")

    # A change that was under way names the old chain, so the new one cannot carry it out.
    annotations = {key: value for key, value in old_annotations.items() if key not in (NEXT_OPTIONS, NEXT_PLAN)}
    annotations[GENERATION] = str(generation)
    release.copy_config_map(name, f"{base_name}-{generation}", {"genesis": encode(continuation.genesis)}, annotations)

    remaining_rounds = count_remaining_rounds(_read_rounds(release), continuation.height)
    return f"genesis.generation={generation},rounds={remaining_rounds}"


def _read_rounds(release: Release) -> int:
    """Return after how many rounds a release's validators and trainers stop, or 0 if they have no limit."""
    workloads = (workload for workload in release.list_workloads() if workload.role in ("validator", "trainer"))
    return max((int(workload.environment.get("FLOBC_ROUNDS", 0)) for workload in workloads), default=0)
