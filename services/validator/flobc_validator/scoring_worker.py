"""Starts a scoring process: loads its task, its shard and its engine.

The service's own process never imports this module, and so loads no code for tasks, data or aggregation.
"""

import functools
import gc
import logging
import sys
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.filesystem.stores import FileModels, FilePayloads, FileSteps
from flobc.adapters.grpc import BlobClient
from flobc.chain.validator_journal import ValidatorModels
from flobc.errors import DataError, FlobcError, UsageError, describe_origin
from flobc.host.process_memory import (
    FLOAT32_BYTES,
    RELEASE_S,
    keep_freed_memory,
    keep_freed_models,
    release_freed_memory,
)
from flobc.learning.frameworks.pytorch.device import set_device
from flobc.learning.frameworks.thread_limits import prepare_worker, renew_default_generators
from flobc.learning.learners.port import Learner, Workload
from flobc.learning.learners.triggers import Probe, build_probes, measure_triggers
from flobc.learning.task_api.common_examples import FILE_NAME, CommonExamples, decode_common_examples
from flobc.learning.task_api.model_spec import build_step_coding
from flobc.learning.task_api.trigger_results import TriggerResult
from flobc.learning.tasks.registry import get_agreed_workload
from flobc.learning.user_code.plugins import allow_rules, require_rules
from flobc.node.certified_models import CertifiedModels
from flobc.node.learning_engine import LearningEngine
from flobc.node.novelty import PublicDirections
from flobc.node.payload_encryption import PayloadReader
from flobc.node.peer_fetching import FetchedModels, get_payload
from flobc.node.retention import is_large
from flobc.node.validator_jobs import LocalScorer
from flobc.node.warm_up import warm_up_validator
from flobc.numerics.spare_arrays import keep_spare_arrays
from flobc.preparation.data_shards import describe_own_small_shards, find_source
from flobc.preparation.genesis_builder import validate_same_model
from flobc.preparation.missing_classes import describe_missing_classes
from flobc.preparation.node_learners import find_nonfinite_validation_value, open_validator
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.roles.optimizer_access import build_credential
from flobc.runtime.service_logs import LoggedOutput, set_up_logging
from flobc.runtime.settings import ValidatorSettings, find_validator_addresses
from flobc_validator.computed_tensors import ComputedTensors
from flobc_validator.reading_stores import open_reading_stores
from flobc_validator.working_set import RoundFollower, WorkingSet

logger = logging.getLogger(__name__)

CACHE_BYTES = 128 * 1024 * 1024
OVERWRITTEN_BYTES = 128 * 1024 * 1024
"""Moments and residuals above this size are overwritten. That saves a third of the memory, but repeats a pass."""


@dataclass(frozen=True)
class ScoringWorker:
    """What a scoring process has loaded.

    Attributes:
        engine: Decodes and aggregates updates, and fetches what is missing from other validators.
        vectors: The engine's store.
        rounds: Keeps ``vectors`` at the newest certified block.
        computed_tensors: Fetches and checks those of the chain.
        learner: Has the validator's data.
        scorer: Evaluates and scores on the validator's shard.
        probes: The examples with which models are tested for backdoors; empty without triggers.
        find_nonfinite_value: Returns where the shard has a NaN or an infinite value, or None.
        steps_per_model: How many steps together are no larger than a model.
        why_unused: Why the validator does not use the chain's common examples, as a clause, or None.
    """

    engine: LearningEngine
    vectors: WorkingSet
    rounds: RoundFollower
    computed_tensors: ComputedTensors
    learner: Learner
    scorer: LocalScorer
    probes: Sequence[Probe]
    find_nonfinite_value: Callable[[], str | None]
    steps_per_model: int
    why_unused: str | None

    def measure_triggers(self, model: bytes) -> list[TriggerResult]:
        """Return what the validator's triggers do to the model with this digest."""
        return measure_triggers(self.learner, self.engine.models.get(model), self.probes)


def build_reader(settings: ValidatorSettings, genesis: Genesis) -> PayloadReader | None:
    """Return the reader with which a worker decrypts updates, or None if they are open.

    Raises:
        DataError: If the validator's key cannot be read.
    """
    stores = open_reading_stores(settings, genesis)
    return None if stores is None else PayloadReader(genesis, [load_key_file(settings.key)], stores=stores)


def start_worker(settings: ValidatorSettings, genesis: Genesis) -> ScoringWorker:
    """Set up this process, and load its task and shard.

    Raises:
        UsageError: For any failure, also in the task's own code.
    """
    threading.Thread(target=_release_memory_regularly, name="flobc-memory", daemon=True).start()
    set_up_logging(settings.log_level)
    sys.stdout = LoggedOutput(sys.stdout)
    sys.stderr = LoggedOutput(sys.stderr, logging.WARNING)

    renew_default_generators()  # forks would all draw the same numbers
    keep_freed_memory()
    keep_freed_models(model_bytes=FLOAT32_BYTES * genesis.model.size)
    keep_spare_arrays()

    try:
        worker = _load_worker(settings, genesis)
    except FlobcError as error:
        raise UsageError(str(error)) from error
    except Exception as error:  # a user's task may raise any exception
        raise UsageError(f"A scoring process cannot start ({describe_origin(error)}).") from error

    gc.freeze()  # the task's library is large and stays
    return worker


def _load_worker(settings: ValidatorSettings, genesis: Genesis) -> ScoringWorker:
    """Load the chain's task and the validator's shard, check them against the chain, and build the scorer."""
    set_device(settings.device)
    workload = get_agreed_workload(genesis.task, genesis.code, model=genesis.model)
    allow_rules(settings.allow_rules.split(","))
    require_rules(genesis.params)
    prepare_worker()  # after the task has loaded its library
    engine, vectors = _build_engine(workload, genesis, settings)

    assignment = settings.get_shard_assignment()
    learner = open_validator(workload, assignment, len(genesis.trainers), settings.launcher)

    validate_same_model(workload, genesis)
    if warning := describe_own_small_shards(genesis, {f"validation shard {assignment.index}": learner}):
        logger.warning("%s", warning)
    if warning := describe_missing_classes(genesis, {"this validator": learner}):
        logger.warning("%s", warning)
    warm_up_validator(genesis)

    common_examples, problem = load_common_examples(genesis, settings.genesis.with_name(FILE_NAME))
    public = PublicDirections(engine, FileModels(settings.data / "sketches"), load_key_file(settings.key))
    scorer = LocalScorer(engine, learner, public, common_examples)

    return ScoringWorker(
        engine=engine,
        vectors=vectors,
        rounds=RoundFollower(engine, vectors),
        computed_tensors=ComputedTensors(workload, genesis, vectors),
        learner=learner,
        scorer=scorer,
        probes=build_probes(learner, find_source(settings.data_sets, settings.seed)),
        find_nonfinite_value=functools.partial(find_nonfinite_validation_value, learner),
        steps_per_model=build_step_coding(genesis).steps_per_model,
        why_unused=problem or scorer.refusal,
    )


def load_common_examples(genesis: Genesis, path: Path) -> tuple[CommonExamples | None, str | None]:
    """Load the chain's common examples from a file (JOINT-3).

    Returns:
        The examples and None, or None and a clause that says what is wrong with the file. Both are None if the chain
        has no common examples.
    """
    if not genesis.common_examples:
        return None, None

    advice = "copy the chain's file there, and restart the validator"
    try:
        common_examples = decode_common_examples(path.read_bytes())
    except OSError as error:
        return None, f"{path} cannot be read ({error.strerror}); {advice}"
    except DataError:
        return None, f"{path} is damaged; {advice}"

    if common_examples.digest != genesis.common_examples:
        return None, f"{path} has other examples than the genesis names; {advice}"
    return common_examples, None


def _build_engine(
    workload: Workload, genesis: Genesis, settings: ValidatorSettings
) -> tuple[LearningEngine, WorkingSet]:
    """Return an engine and its store of vectors. It fetches what the validator lacks from the other validators."""
    peers = find_validator_addresses(settings.validators)
    client = None
    if peers:
        sign = functools.partial(build_credential, load_key_file(settings.key), get_chain_id(genesis))
        client = BlobClient(peers, settings.build_tls(), sign=sign, genesis=genesis)

    payloads = FilePayloads(settings.data / "payloads", fsync=False)
    stored = FetchedModels(ValidatorModels(settings.data, genesis), client.get_model if client else None)
    vectors = WorkingSet(stored, writes_through=not is_large(genesis.model.size))

    engine = LearningEngine(
        genesis,
        CertifiedModels(vectors, CACHE_BYTES // 4, workload.place),
        load_payload=functools.partial(get_payload, payloads, client.get_payload if client else None),
        cache_bytes=CACHE_BYTES,
        reader=build_reader(settings, genesis),
        # No seal waits for the step to reach the disk, because it follows from the vectors or updates that have.
        steps=FileSteps(settings.data / "steps", fsync=False),
        overwrites_state=FLOAT32_BYTES * genesis.model.size > OVERWRITTEN_BYTES,
    )
    return engine, vectors


def _release_memory_regularly() -> None:
    while True:
        time.sleep(RELEASE_S)
        release_freed_memory()
