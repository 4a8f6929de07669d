"""Create a chain's genesis. For a run in one process, also derive all keys from one key seed."""

import dataclasses
import hashlib
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from flobc.chain.first_model import find_task_export
from flobc.chain.run_directory import is_run_directory
from flobc.chain.salts import compute_start_salt
from flobc.chain.seeded_keys import SEEDED_SALT, derive_identity
from flobc.config.process_names import name_by_number
from flobc.config.run_parameters import ResolvedSettings
from flobc.config.value_types import NO_SIZES, NO_TRAINERS, SHARD_SIZES
from flobc.errors import UsageError
from flobc.learning.data.task_uri import ENCODING, PREFIX, parse_data_name
from flobc.learning.data.task_uri import resolve as resolve_path
from flobc.learning.learners.port import Workload
from flobc.learning.learners.shards import Shards, get_groups
from flobc.learning.task_api.common_examples import CommonExamples
from flobc.learning.task_api.computed_tensors import pack_computed
from flobc.learning.task_api.model_constants import (
    describe_disagreement,
    describe_uncompared,
    list_mismatch_warnings,
    list_model_constants,
)
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.model_files import FILE_PREFIX, describe_other_file
from flobc.learning.task_api.model_spec import build_layout, build_model_spec, find_difference
from flobc.learning.task_api.task import DataSource, Examples, Vector
from flobc.learning.task_api.tolerance import are_close
from flobc.learning.task_api.train_settings import (
    OWN_OPTIMIZER,
    TrainSettings,
    decode_train_settings,
    encode_train_settings,
)
from flobc.learning.tasks.registry import get_workload
from flobc.learning.user_code.task_code import compute_code_digest, find_task_code
from flobc.node.seeds import derive_seed
from flobc.numerics.flat_vectors import check_model
from flobc.ports.stores import MAX_MODEL_BYTES
from flobc.preparation.data_shards import build_shards, find_common_examples, find_source, require_rows
from flobc.preparation.earlier_model import EarlierChain, fit_earlier_model, read_earlier_model, read_file_head
from flobc.preparation.member_names import NO_NAMES, GivenNames, name_members
from flobc.preparation.presets import WARNINGS
from flobc.preparation.resolve import CHUNK_SIZE, describe_params, fit_to_model
from flobc.preparation.site_names import select_sites
from flobc.protocol.chain_metric import ACCURACY, ROC_AUC, ChainMetric, validate_metric
from flobc.protocol.consensus.trainer_sampling import count_sample
from flobc.protocol.genesis import (
    Genesis,
    ModelSpec,
    TensorSpec,
    get_chain_id,
    place_tensors,
    validate_agreements,
    validate_codec,
)
from flobc.protocol.identity import Identity
from flobc.protocol.params import ChainParams, set_known_to_differ, set_sizes
from flobc.protocol.update_protection import get_protection, validate_protection
from flobc.protocol.versions import PROTOCOL_VERSION

FEWEST_HIDING = 3
"""Of fewer updates, each trainer can compute the others from the public models."""

RequireRoom = Callable[[ModelSpec, ChainParams], None]

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class PreparedChain:
    """The data from which a run in one process creates its nodes.

    Attributes:
        workload: What all nodes learn.
        settings: The settings, with the codec, chunk size and learning rate that suit the model.
        genesis: Block 0 of the chain.
        initial_model: The model that the genesis names, of shape (D,).
        trainers: The trainers' keys, in the order of their numbers.
        validators: The validators' keys, likewise.
        names: Each node's name by its public key, also of the nodes that join later.
        common_examples: The examples whose digest the genesis holds, or None.
        secret_key_seed: The secret from which the keys follow, or None if they follow from the seed or were given.
    """

    workload: Workload
    settings: ResolvedSettings
    genesis: Genesis
    initial_model: Vector
    trainers: tuple[Identity, ...]
    validators: tuple[Identity, ...]
    names: Mapping[bytes, str]
    common_examples: CommonExamples | None = None
    secret_key_seed: int | None = field(default=None, repr=False)

    @property
    def key_seed(self) -> int:
        """The number from which the keys of a run in one process follow."""
        return self.settings.seed if self.secret_key_seed is None else self.secret_key_seed


@dataclass(frozen=True)
class Agreements:
    """What the members agree about single trainers, by public key: their sizes, and which are known to differ."""

    sizes: Mapping[bytes, int]
    known_to_differ: Sequence[bytes]


def derive_identities(
    settings: ResolvedSettings, secret_key_seed: int | None = None
) -> tuple[tuple[Identity, ...], tuple[Identity, ...]]:
    """Return the trainers' and the validators' keys of a run in one process, from a secret or else from its seed."""
    seed = settings.seed if secret_key_seed is None else secret_key_seed
    trainers = tuple(derive_identity(seed, "trainer", index) for index in range(settings.trainers))
    validators = tuple(derive_identity(seed, "validator", index) for index in range(settings.validators))
    return trainers, validators


def prepare_chain(
    settings: ResolvedSettings,
    workload: Workload,
    keys: tuple[tuple[Identity, ...], tuple[Identity, ...]] | None = None,
    shards: Shards | None = None,
    given_names: GivenNames = NO_NAMES,
    *,
    require_room: RequireRoom | None = None,
) -> PreparedChain:
    """Return the data from which a run in one process creates its nodes.

    Args:
        settings: The result of ``resolve``.
        workload: The task, which describes the model and computes its initial weights.
        keys: The trainers' and the validators' keys. By default, they are derived from the seed.
        shards: The nodes' data. It saves loading the data again, and names the trainers after their sites.
        given_names: The user's names for the nodes, which replace all others.
        require_room: As for ``build_genesis``.

    Raises:
        UsageError: If no chain can run with these parameters.
    """
    trainers, validators = keys or derive_identities(settings)
    names = name_members(trainers, validators, shards, given_names)
    agreements = find_agreements(settings, workload, trainers, shards)

    trainer_keys = [trainer.public_key for trainer in trainers]
    validator_keys = [validator.public_key for validator in validators]
    common = find_common_examples(settings, workload.row_task) if shards is None else shards.common_examples
    genesis, initial_model = build_genesis(
        settings, workload, trainer_keys, validator_keys, agreements, names, common, require_room=require_room
    )
    warn_of_single_step(settings.training, settings.params)

    fitted_settings = fit_to_model(settings, workload, genesis.model)
    return PreparedChain(workload, fitted_settings, genesis, initial_model, trainers, validators, names, common)


def warn_of_single_step(training: TrainSettings, params: ChainParams) -> None:
    """Warn if updates are plain gradients."""
    if training.steps == 1 and not params.privacy.noise:
        logger.warning(
            "After a single step, updates reveal most examples from which they were learnt, and public models reveal "
            "some of them. For private data, use more steps%s (`flobc docs privacy`).",
            "" if training.optimizer == OWN_OPTIMIZER else ", or --dp-epsilon",
        )


def find_agreements(
    settings: ResolvedSettings, workload: Workload, trainers: Sequence[Identity], shards: Shards | None = None
) -> Agreements:
    """Return what the settings say about single trainers, by their keys instead of their numbers or sites.

    Args:
        settings: The settings with ``sizes`` and ``known_to_differ``.
        workload: The task that loads the data, if the data is needed and ``shards`` is None.
        trainers: The trainers, in the order of their numbers.
        shards: The nodes' data, if it is loaded.

    Raises:
        ParameterError: If a name is not that of a site, or could mean several.
    """
    keys = [trainer.public_key for trainer in trainers]
    differing_names = [] if settings.known_to_differ == NO_TRAINERS else settings.known_to_differ.split(",")

    # Only the data knows the shards' true sizes and the sites' names.
    trainer_shards: Sequence[Examples] = ()
    if settings.sizes == SHARD_SIZES or (differing_names and settings.partition == "groups"):
        trainer_shards = (shards or build_shards(settings, require_rows(workload, "--sizes"))).trainers

    groups = get_groups(trainer_shards)
    if groups:
        differing_numbers = _find_trainers(settings.known_to_differ, groups)
    else:
        differing_numbers = [int(name.removeprefix("trainer-")) for name in differing_names]
    differing_keys = [keys[number] for number in differing_numbers]

    if settings.sizes == NO_SIZES:
        return Agreements({}, differing_keys)
    sizes = map(len, trainer_shards) if settings.sizes == SHARD_SIZES else map(int, settings.sizes.split(","))
    return Agreements(dict(zip(keys, sizes, strict=True)), differing_keys)


def _find_trainers(known_to_differ: str, groups: Sequence[Sequence[str]]) -> list[int]:
    """Return the numbers of the trainers that have the named sites. ``groups`` are the sites of each trainer."""
    trainer_by_site = {str(site): index for index, sites in enumerate(groups) for site in sites}
    # A trainer with several sites is named by its number, and notices propose that name.
    numbered_trainers = {name_by_number("trainer", index): index for index in range(len(groups))}
    named_sites = select_sites("known_to_differ", known_to_differ, trainer_by_site, numbered_trainers)
    return [(numbered_trainers | trainer_by_site)[site] for site in named_sites]


def build_genesis(
    settings: ResolvedSettings,
    workload: Workload,
    trainers: Iterable[bytes],
    validators: Iterable[bytes],
    agreements: Agreements | None = None,
    names: Mapping[bytes, str] | None = None,
    common_examples: CommonExamples | None = None,
    *,
    require_room: RequireRoom | None = None,
) -> tuple[Genesis, Vector]:
    """Create a chain's genesis, and warn of settings that reveal data or lack a defence.

    Args:
        settings: The result of ``resolve``. They are fitted to the model here.
        workload: The task, which describes the model and computes its initial weights. It may load data for this.
        trainers: The public keys of the founding trainers, in any order.
        validators: The public keys of the validators, in any order.
        agreements: The trainers' agreed sizes, and which are known to differ.
        names: The members' names by public key. It may have more keys.
        common_examples: The examples that all validators will get. The genesis holds their digest.
        require_room: Raises UsageError if there is no room for this model with these params. It is called before the
            first model is computed, which may itself need too much memory.

    Returns:
        The genesis, and the first model, of shape (D,).

    Raises:
        UsageError: If the settings do not fit the model, or the model is too large.
    """
    source = find_source(settings.data_directory, settings.seed)
    workload.describe_with(source)
    _validate_size(workload)
    if settings.params.privacy.noise:
        workload.require_gradients()
    spec = build_model_spec(workload.model_info(), CHUNK_SIZE)
    settings = fit_to_model(settings, workload, spec)
    if require_room is not None:
        require_room(spec, settings.params)

    agreed = agreements or Agreements({}, ())
    params = set_known_to_differ(set_sizes(settings.params, agreed.sizes), agreed.known_to_differ)
    validate_codec(params)  # now, so that nothing is written for a chain that cannot run
    validate_agreements(params, "genesis")
    validator_keys = tuple(sorted(validators))
    trainer_keys = tuple(sorted(trainers))
    num_validators = len(validator_keys) if validator_keys else None  # unknown for a proposal, which has no keys yet
    validate_protection(params, num_validators)

    spec = dataclasses.replace(spec, chunk_size=settings.chunk_size)
    # A task that is a script must be asked for its metric while its process runs. The two later calls may stop it.
    metric = workload.get_chain_metric()
    if settings.monitor == ACCURACY.name and has_default_auc(metric, workload):
        metric = ACCURACY
    rehearse_export(workload, settings.task, spec, source)
    computed = pack_computed(workload.model_info())
    initial_model, earlier_head = _choose_first_model(settings, workload, spec)
    salt = _choose_salt(settings, validator_keys)

    genesis = Genesis(
        version=PROTOCOL_VERSION,
        name=workload.name,
        task=settings.task,
        training=encode_train_settings(settings.training),
        salt=salt if earlier_head is None else compute_start_salt(salt, earlier_head),
        model=spec,
        initial_model=compute_model_digest(initial_model, spec.chunk_size),
        validators=validator_keys,
        trainers=trainer_keys,
        params=params,
        code=compute_code_digest(settings.task),
        metric=metric,
        names={key: names[key] for key in validator_keys + trainer_keys} if names else {},
        common_examples=b"" if common_examples is None else common_examples.digest,
        computed_tensors=b"" if computed is None else compute_model_digest(computed, spec.chunk_size),
    )
    validate_metric(genesis.metric)

    _warn_of_risks(genesis, workload, settings.preset)
    return genesis, initial_model


def has_default_auc(metric: ChainMetric | None, workload: Workload) -> bool:
    """Return whether the chain's metric is the AUC only because its table has two classes."""
    kind, _, options = workload.name.partition(":")
    return metric == ROC_AUC and kind == PREFIX and not parse_data_name(options).metric


def _choose_first_model(settings: ResolvedSettings, workload: Workload, spec: ModelSpec) -> tuple[Vector, bytes | None]:
    """Return a new chain's first model, and the head of the earlier chain if it starts from one."""
    if settings.start_from is not None:
        earlier = read_earlier_model(settings.start_from)
        vector = check_model(fit_earlier_model(earlier, spec), build_layout(spec))
        if earlier.chain is not None:
            _warn_of_start(earlier.chain, settings)
        return vector, earlier.head

    # A no-code task loads an export itself, because every party needs that export's encoding.
    vector = compute_first_model(workload, spec, settings.seed)
    export = find_task_export(settings.task)
    if not export:
        return vector, None
    path = resolve_path(export, find_source(settings.data_directory, settings.seed).directory)
    return vector, read_earlier_model(path).head if path.is_dir() else read_file_head(path)


def _warn_of_start(chain: EarlierChain, settings: ResolvedSettings) -> None:
    """Say which model a new chain begins with, and which rules differ from those of that model's chain."""
    old_members = {"trainers": len(chain.genesis.trainers), "validators": len(chain.genesis.validators)}
    old_values = {**old_members, **describe_params(chain.params)}
    values = {"trainers": settings.trainers, "validators": settings.validators, **describe_params(settings.params)}
    changes = [
        f"{name} {value} instead of {old_values[name]}"
        for name, value in values.items()
        if old_values.get(name, value) != value
    ]

    notes = ["If that model was trained on examples of this test set, test results are too good."]
    if settings.start_from is not None and not is_run_directory(settings.start_from):
        notes.append("Its seed and partition are known only to its run's directory; give them again if they matter.")
    if settings.params.privacy.noise:
        notes.append("This chain's epsilon does not count that model's training.")
    logger.warning(
        "This new chain begins with model %d of chain %s%s. %s",
        chain.height,
        get_chain_id(chain.genesis).hex()[:12],
        f", and has {', '.join(changes)}" if changes else "",
        " ".join(notes),
    )


def _warn_of_risks(genesis: Genesis, workload: Workload, preset: str) -> None:
    """Warn if a new chain would reveal updates or training data, or if its preset lacks a defence."""
    _warn_of_small_samples(genesis.params, len(genesis.trainers))
    if not genesis.params.privacy.noise:
        _warn_of_embeddings(workload)
    if preset in WARNINGS:
        logger.warning("%s", WARNINGS[preset])


def _validate_size(workload: Workload) -> None:
    num_weights = workload.model_info().size
    max_weights = MAX_MODEL_BYTES // 4  # a weight in float32 takes 4 bytes
    if num_weights > max_weights:
        raise UsageError(
            f"{workload.name} trains {num_weights:,} weights, but the limit is {max_weights:,} "
            f"({MAX_MODEL_BYTES >> 30} GiB in float32); freeze some of them, or train an adapter such as LoRA "
            "(`flobc docs sizing`)."
        )


def rehearse_export(workload: Workload, name: str, model: ModelSpec, source: DataSource) -> None:
    """Let a task try its export, if it can, so that it does not fail only after the training.

    Args:
        workload: The task of a new chain.
        name: The name by which a user's task can be imported again.
        model: The chain's description of the model.
        source: The data with which such a copy describes its model.

    Raises:
        UsageError: If the export would fail.
    """
    workload.rehearse_export(model, partial(_import_task, name, source) if find_task_code(name) else None)


def _import_task(name: str, source: DataSource) -> object:
    workload = get_workload(name)
    workload.describe_with(source)
    return workload.exporter


def _warn_of_embeddings(workload: Workload) -> None:
    """Warn if the task trains embeddings, because their changes show which words or ids are in the training data."""
    names = workload.model_info().embeddings
    if not names:
        return

    advice = "(--tune lora, or requires_grad_(False) in a task), or use --dp-epsilon"
    if not workload.is_repeatable:
        advice = "with requires_grad_(False)"
    logger.warning(
        "The public models reveal which words or ids occur in the training data, because embeddings are trained "
        "(%s). For private data, freeze them %s (`flobc docs privacy`).",
        ", ".join(names[:3]) + (", ..." if len(names) > 3 else ""),
        advice,
    )


def _choose_salt(settings: ResolvedSettings, validators: Sequence[bytes]) -> bytes:
    """Return the salt of the genesis: a hash of the seed, or ``SEEDED_SALT``.

    ``SEEDED_SALT`` marks a chain with confidential updates in which a validator's key is derived from the seed.
    """
    seeded_keys = (
        derive_identity(settings.seed, "validator", index).public_key for index in range(settings.validators)
    )
    if get_protection(settings.params).is_confidential and any(key in validators for key in seeded_keys):
        return SEEDED_SALT
    return hashlib.sha256(f"flobc/1/run/{settings.seed}".encode()).digest()


def _warn_of_small_samples(params: ChainParams, num_trainers: int) -> None:
    """Warn if a round draws so few of the trainers that its model reveals single updates despite their encryption."""
    num_drawn = count_sample(params.sync, num_trainers)
    if params.payloads == "encrypted" and num_drawn < min(FEWEST_HIDING, num_trainers):
        logger.warning(
            "Each round draws only %d of the %d trainers, so the models reveal single updates although these are "
            "encrypted; raise --participation, or set --min-updates %d.",
            num_drawn,
            num_trainers,
            FEWEST_HIDING,
        )


def state_budget(genesis: Genesis, epsilon: float) -> Genesis:
    """Return the genesis with a privacy budget for all trainers that choose none themselves (PRIV-17)."""
    training = encode_train_settings(decode_train_settings(genesis.training), epsilon)
    return dataclasses.replace(genesis, training=training)


def compute_first_model(workload: Workload, spec: ModelSpec, seed: int) -> Vector:
    """Return the first model of a chain, of shape (D,).

    Args:
        workload: Draws the initial weights.
        spec: The chain's description of the model, against which they are checked.
        seed: The chain's seed.
    """
    return check_model(workload.initial_vector(derive_seed(seed, "model")), build_layout(spec))


def is_same_first_model(received: Vector, built: Vector, spec: ModelSpec) -> bool:
    """Return whether a first model of shape (D,) differs only by rounding from the one that was built here."""
    return all(
        are_close(received[start:stop], built[start:stop], dtype=tensor.dtype)
        for tensor, start, stop in place_tensors(spec.tensors)
    )


def list_first_vectors(workload: Workload, genesis: Genesis, initial_model: Vector) -> dict[bytes, Vector]:
    """Return the vectors that a genesis names and that this machine can supply, by their digests.

    These are the first model, and the packed computed tensors if the task computes exactly the chain's bytes.
    """
    vectors = {genesis.initial_model: initial_model}
    if not genesis.computed_tensors:
        return vectors

    computed = pack_computed(workload.model_info())
    if computed is not None and compute_model_digest(computed, genesis.model.chunk_size) == genesis.computed_tensors:
        vectors[genesis.computed_tensors] = computed
    return vectors


def validate_same_model(workload: Workload, genesis: Genesis) -> None:
    """Check that a task's model is the same as the chain's, including frozen tensors (CHAIN-19).

    Raises:
        UsageError: If it is not. The message names the first different constant or tensor.
    """
    info = workload.model_info()
    chain_constants = list_model_constants(genesis.model)
    disagreement = describe_disagreement(
        f"Here, {workload.name}", dict(info.constants), chain_constants, is_script=not workload.is_repeatable
    )
    if disagreement:
        raise UsageError(disagreement)

    for warning in list_mismatch_warnings(workload.name, dict(info.constants), chain_constants):
        logger.warning("%s", warning)
    if note := describe_uncompared(dict(info.constants), chain_constants):
        logger.info("%s", note)

    difference = find_difference(build_model_spec(info, genesis.model.chunk_size), genesis.model)
    if difference is None:
        return

    local_tensor, chain_tensor = difference
    if local_tensor and chain_tensor and chain_tensor.name.startswith(FILE_PREFIX):
        raise UsageError(describe_other_file(chain_tensor.name.removeprefix(FILE_PREFIX)))
    if local_tensor and chain_tensor and local_tensor.name == chain_tensor.name:
        raise UsageError(_describe_difference(workload.name, local_tensor, chain_tensor))
    raise UsageError(
        f"The model of {workload.name} has other tensors than the model on the chain; use the chain's model."
    )


def _describe_difference(task: str, local: TensorSpec, on_chain: TensorSpec) -> str:
    """Return how two tensors of the same name differ, and what to do."""
    if local.name == ENCODING:
        return (
            f"The data of {task} is encoded differently here than on the chain: it has changed, or belongs to "
            "another party. Use the data or schema with which the chain was created, or begin a new chain from "
            "its exported model with --start-from (`flobc docs data`)."
        )

    if dataclasses.replace(local, digest=on_chain.digest) == on_chain:
        return (
            f"The frozen tensor {local.name} of {task} has other values here than on the chain; use the "
            "weights with which the chain was created."
        )

    differs_only_in_kind = dataclasses.replace(local, kind=on_chain.kind, digest=on_chain.digest) == on_chain
    if differs_only_in_kind and "frozen" in (local.kind, on_chain.kind):
        party = "this party" if local.kind == "frozen" else "the maker of the genesis"
        return (
            f"The tensor {local.name} of {task} is of kind {local.kind} here, but {on_chain.kind} on the chain. "
            f"The kind comes from a trial training step, which needs examples. Check that {party} had "
            "examples. If so, the two models differ."
        )

    return (
        f"The tensor {local.name} of {task} is {_describe(local)} here, but {_describe(on_chain)} on the chain; "
        "use the model with which the chain was created."
    )


def _describe(tensor: TensorSpec) -> str:
    return f"{tensor.dtype} of shape {tensor.shape}, kind {tensor.kind}"
