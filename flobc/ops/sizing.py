"""Formulas for the disk and memory that each role needs. `flobc docs sizing` shows them with their docstrings.

Tests compare the formulas with the bytes of real chains and servers. All formulas assume rounds that last one round
timeout, in which every trainer publishes one update.
"""

from dataclasses import dataclass

from flobc.adapters.kafka.topic_settings import SEGMENT_BYTES
from flobc.chain.model_history import choose_interval
from flobc.node.retention import (
    CHECKPOINT_ROUNDS,
    FEWEST_STEPS,
    LINGERING_ROUNDS,
    PRUNING_STEPS,
    compute_updates_window_s,
    is_large,
)
from flobc.numerics.codecs.registry import Codec, get_codec, get_step_codec
from flobc.numerics.optimizer_state import MOMENTS
from flobc.preparation.codec_choice import choose_codec
from flobc.protocol.params import ChainParams
from flobc.protocol.quorum import get_quorum
from flobc.protocol.roles.optimizer_access import is_optimizer_state_private
from flobc.protocol.sync_schemes import UNBOUNDED_STALENESS, SyncParams

PARAMS = ChainParams()
MIB = 1 << 20
GIB = 1 << 30
CHECK_HOURS = 1 / 12
"""How often Kafka looks for old segments: every five minutes."""
RECORD_BYTES = 130
"""What Kafka adds to a record: the head of its batch, its key, and its traces."""
ENTRY_BYTES = 1550
"""What Redis adds to a block and its state: keys, digests, its own structures, and rounded allocations."""
HEADROOM = 1.5
"""The ratio of a memory limit to the estimate. Allocators fragment memory, and batches differ in size."""
REDIS_DISK_FACTOR = 3
"""The ratio of Redis's disk to its memory; ``compute_redis_disk`` gives the reason."""
CACHED_VECTOR_BYTES = 128 * MIB
"""The size of a validator's cache, and of the largest vectors that it does not overwrite."""


@dataclass(frozen=True)
class Deployment:
    """A chain and the services that run it.

    Attributes:
        parameters: The size of its model, without frozen weights.
        trainers: The number of its trainers.
        validators: The number of its validators.
        rounds_per_hour: Its pace.
        kept_blocks: How many of the newest blocks ledgers keep.
        ledgers: The number of its ledgers.
        sync: Its synchronisation scheme.
        lists: In how many lists a round's updates enter the log, or None for the most.
        chosen_params: Its params with a real codec, or None for the defaults.
        process_bytes: The memory of a service's process for Python, numpy, kernels and connections.
        task_bytes: Its further memory for the task's libraries and data. The default suits torch.
        trainers_per_process: How many trainers share a model and a disk.
        kept_update_rounds: For how many rounds Kafka keeps updates that no block can use any more.
        computed_bytes: The size of the computed frozen tensors that the chain stores beside its first model.
    """

    parameters: int
    trainers: int
    validators: int
    rounds_per_hour: float
    kept_blocks: int = 20_000
    ledgers: int = 1
    sync: SyncParams = PARAMS.sync
    lists: int | None = None
    chosen_params: ChainParams | None = None
    process_bytes: int = 160 * MIB
    task_bytes: int = 560 * MIB
    trainers_per_process: int = 1
    kept_update_rounds: int = 0
    computed_bytes: int = 0

    @property
    def late_rounds(self) -> int:
        """By how many rounds an update may be late: 0 with the default scheme ``bsp``, else ``--max-staleness``.

        Without a limit on staleness, no formula bounds the stores, so they count only updates that come in time.
        """
        is_bounded = self.sync.max_staleness < UNBOUNDED_STALENESS
        return self.sync.max_staleness if self.sync.scheme != "bsp" and is_bounded else 0

    @property
    def updates_per_round(self) -> int:
        """The most updates that all trainers publish in a round. Under ``ssp`` and ``bap``, each may send several."""
        return self.trainers * (1 if self.sync.scheme == "bsp" else self.sync.max_updates_per_round)

    @property
    def max_blocks(self) -> float:
        """The greatest number of stored blocks: old ones are deleted in steps of an eighth."""
        return self.kept_blocks * (1 + 1 / PRUNING_STEPS)

    @property
    def model_bytes(self) -> int:
        """The size of a model: 4 bytes per parameter."""
        return 4 * self.parameters

    @property
    def params(self) -> ChainParams:
        """The chosen params, or else the defaults for a model that is no convolutional network with SGD."""
        return self.chosen_params or choose_codec(PARAMS, self.parameters).params

    @property
    def codec(self) -> Codec:
        """The codec of updates and steps."""
        return get_codec(self.params.codec, self.params.density_shift)

    @property
    def residual_bytes(self) -> int:
        """The size of a trainer's or the chain's residual: that of a model, if the codec has error feedback."""
        return self.model_bytes if self.codec.error_feedback else 0

    @property
    def state_bytes(self) -> int:
        """The size of the server optimiser's state after one block: its moments and the residual."""
        return MOMENTS.get(self.params.optimizer.name, 0) * self.model_bytes + self.residual_bytes

    @property
    def served_state_bytes(self) -> int:
        """The size of the optimiser's state that a ledger stores with a snapshot: none if it is private (PRIV-19)."""
        return 0 if is_optimizer_state_private(self.params) else self.state_bytes

    @property
    def update_bytes(self) -> int:
        """The size of an update with its header."""
        return self.codec.count_bytes(self.parameters) + 400

    @property
    def step_bytes(self) -> int:
        """The size of a step."""
        return get_step_codec(self.codec).count_bytes(self.parameters)

    @property
    def steps_per_model(self) -> int:
        """How many steps are no larger than a model."""
        return self.model_bytes // self.step_bytes

    @property
    def interval(self) -> int:
        """The number of blocks between two snapshots of a ledger."""
        return choose_interval(self.steps_per_model)


def compute_block_bytes(chain: Deployment) -> int:
    """A block: 474 bytes, 80 per validator, 168 per seal, 352 per update, and 49 per vote on an update."""
    votes = chain.trainers * chain.validators
    return 474 + 80 * chain.validators + 168 * get_quorum(chain.validators) + 352 * chain.trainers + 49 * votes


def compute_state_bytes(chain: Deployment) -> int:
    """The state after a block: 236 bytes, 84 per validator, 190 per trainer, 143 per update that may be late."""
    return 236 + 84 * chain.validators + 190 * chain.trainers + 143 * chain.late_rounds * chain.trainers


def compute_log_bytes(chain: Deployment) -> int:
    """The log per block: 665 bytes per validator, 211 per update, 14 per vote, and what Kafka adds to each record.

    Updates that arrive together form a list, which adds up to 186 bytes per validator. A round has up to 100 lists.
    """
    lists = chain.lists or min(chain.trainers, 100)
    records_per_validator = lists + 3  # an assessment, a ready and a seal
    bytes_per_validator = 665 + 14 * chain.trainers + 186 * lists + RECORD_BYTES * records_per_validator
    return bytes_per_validator * chain.validators + 211 * chain.trainers


def compute_kafka_disk(chain: Deployment) -> float:
    """Kafka's disk: the log of the kept blocks, an eighth more, a segment of 16 MiB, and the newest updates.

    Updates stay for up to twice the time in which a validator may need them, and five minutes more.
    """
    log_bytes = chain.max_blocks * compute_log_bytes(chain) + SEGMENT_BYTES

    window_s = compute_updates_window_s(chain.sync) or 0
    round_s = chain.sync.round_timeout_ms / 1000
    retained_rounds = 2 * window_s / round_s + CHECK_HOURS * chain.rounds_per_hour
    stored_rounds = max(retained_rounds, chain.kept_update_rounds)

    return log_bytes + stored_rounds * chain.updates_per_round * chain.update_bytes


def compute_redis_memory(chain: Deployment) -> float:
    """Redis's memory: the kept blocks and an eighth more, their states, and the first, best and newest models.

    The newest are up to three snapshots, two of them with the optimiser's state if it is public, and the steps of two
    intervals between snapshots.
    """
    entry_bytes = compute_block_bytes(chain) + compute_state_bytes(chain) + ENTRY_BYTES

    first_and_best_bytes = 2 * chain.model_bytes
    snapshots_bytes = 3 * chain.model_bytes + 2 * chain.served_state_bytes
    steps_bytes = 2 * chain.interval * chain.step_bytes
    models_bytes = first_and_best_bytes + snapshots_bytes + steps_bytes

    return chain.max_blocks * entry_bytes + models_bytes + chain.computed_bytes


def compute_redis_disk(chain: Deployment) -> float:
    """Redis's disk: its append-only file grows to twice the memory, and is then rewritten beside the old file."""
    return REDIS_DISK_FACTOR * compute_redis_memory(chain)


def compute_full_redis_memory(chain: Deployment) -> float:
    """The least memory with which Redis continues: the first and the newest model, the next one, and two steps."""
    return 3 * chain.model_bytes + 2 * chain.step_bytes + chain.computed_bytes


def compute_validator_disk(chain: Deployment) -> float:
    """A validator's disk: the updates of three rounds, five models, three states of the optimiser, and its steps.

    Above 4 million weights, it has another model, and the updates and steps since its checkpoint: those of 16 rounds,
    or fewer if they are larger than the model and the optimiser's state.
    """
    journal_rounds = 0
    if is_large(chain.parameters):
        round_bytes = chain.trainers * chain.update_bytes
        journal_rounds = min(CHECKPOINT_ROUNDS, (chain.model_bytes + chain.state_bytes) // round_bytes + 1)

    update_rounds = chain.late_rounds + 1 + max(LINGERING_ROUNDS, journal_rounds)
    updates_bytes = update_rounds * chain.updates_per_round * chain.update_bytes

    num_steps = max(FEWEST_STEPS, chain.steps_per_model, journal_rounds) + 1
    steps_bytes = num_steps * chain.step_bytes

    num_models = 5 + chain.late_rounds  # the bases of late updates stay only if updates are scored alone
    if journal_rounds:
        num_models += 1
    models_bytes = num_models * chain.model_bytes + chain.computed_bytes

    return updates_bytes + steps_bytes + models_bytes + 3 * chain.state_bytes


def compute_trainer_disk(chain: Deployment) -> float:
    """A trainer's disk: its last two updates with their residuals, and a model.

    With another scheme than `bsp`, it has four residuals, because a round has several of its updates.
    """
    residuals = 2 if chain.sync.scheme == "bsp" else 4
    own_bytes = (chain.late_rounds + 2) * chain.update_bytes + residuals * chain.residual_bytes
    return chain.trainers_per_process * own_bytes + chain.model_bytes


def compute_trainer_memory(chain: Deployment) -> float:
    """A trainer's memory: 720 MiB with torch, four models, its residual and its update.

    It holds the old and the new model while it applies a step, and the trained one while it encodes. With another
    scheme than `bsp`, it needs two more for the training during the pause. Trainers in one process share only the old
    and the new model.
    """
    # Measured with ``sign``: 4.4 to 4.8 models in all from 25 to 124 million weights, and 7.2 with ``ssp``.
    own_models = 2 if chain.sync.scheme == "bsp" else 4
    own_bytes = own_models * chain.model_bytes + chain.residual_bytes + chain.update_bytes
    vectors_bytes = 2 * chain.model_bytes + chain.trainers_per_process * own_bytes
    return chain.process_bytes + chain.task_bytes + vectors_bytes


def compute_validator_memory(chain: Deployment) -> float:
    """A validator's memory: 880 MiB with torch, four models, the optimiser's state, a cache, and a round's updates.

    It holds the parent, the round's model, the sum of the updates and the directions for scoring. Up to 33 million
    weights, it overwrites nothing, and so needs another model and another state.
    """
    # Measured with ``sign``: 10.3 models in all at 25 million weights, 6.8 at 40 million, and 6.0 at 124 million.
    vectors_bytes = 4 * chain.model_bytes + chain.state_bytes + min(chain.model_bytes, CACHED_VECTOR_BYTES)
    if chain.model_bytes <= CACHED_VECTOR_BYTES:
        vectors_bytes += chain.model_bytes + chain.state_bytes
    return 2 * chain.process_bytes + chain.task_bytes + vectors_bytes + chain.trainers * chain.update_bytes


def compute_ledger_memory(chain: Deployment) -> float:
    """A ledger's memory: 160 MiB, a snapshot and the model that follows from it, and the last and the next step."""
    # Measured: 1.4 to 2.2 models with ``sign``, and 2.6 with ``int16``.
    return chain.process_bytes + 2 * chain.model_bytes + 2 * chain.step_bytes


def compute_genesis_tmp(chain: Deployment) -> float:
    """The genesis Job's /tmp: the first model, and 2 MiB for the genesis, the common examples and the keys."""
    return chain.model_bytes + chain.computed_bytes + 2 * MIB


def compute_genesis_memory(chain: Deployment) -> float:
    """The genesis Job's memory: 880 MiB with torch, the task's module, the first model as a vector, and its /tmp."""
    # Computed tensors are in the module, in its description, and in their vector.
    vectors_bytes = 2 * chain.model_bytes + 3 * chain.computed_bytes
    return 2 * chain.process_bytes + chain.task_bytes + vectors_bytes + compute_genesis_tmp(chain)
