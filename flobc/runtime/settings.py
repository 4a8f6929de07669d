"""The settings of services: variables ``FLOBC_...`` from the environment or a file, read once at the start."""

import dataclasses
import json
import re
from collections.abc import Collection
from pathlib import Path
from typing import Any, Literal

from pydantic import BaseModel, Field, Json, ValidationError
from pydantic_settings import BaseSettings, SettingsConfigDict

from flobc.adapters.grpc import TlsSettings
from flobc.adapters.grpc.connections import Addresses
from flobc.adapters.kafka import KafkaSettings
from flobc.adapters.redis.settings import RedisSettings
from flobc.config.process_names import INDEX, name_by_number, name_nodes
from flobc.config.shard_assignment import ShardAssignment
from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.device import DEVICE_PATTERN
from flobc.runtime.credentials import File, GrpcAccess, KafkaAccess, RedisAccess, read_secret, validate_access
from flobc.text.did_you_mean import suggest

FILE_OPTION = "--settings"
FILE_VARIABLE = "FLOBC_SETTINGS"
_LINE = re.compile(r"(?:export\s+)?([A-Za-z_][A-Za-z0-9_]*)\s*=")


def validate_settings_file(path: Path, known: Collection[str]) -> None:
    """Check that every line sets a ``known`` variable, to find typing errors.

    Raises:
        UsageError: If the file is unreadable, or a line is wrong. The message names the line but does not quote it,
            because it may contain a password.
    """
    try:
        lines = path.read_text().splitlines()
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not text"
        raise UsageError(f"The settings file {path} cannot be read ({reason}); correct its path.") from error

    for number, line in enumerate(lines, 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue

        match = _LINE.match(line.strip())
        if match is None:
            raise UsageError(f"Line {number} of {path} does not have the form NAME=VALUE; correct it.")
        if match[1].upper() not in known:
            near = suggest(match[1].upper(), sorted(known))
            raise UsageError(f"Line {number} of {path} sets {match[1]}, which is not a setting of any service{near}")


_FROM_ENVIRONMENT = SettingsConfigDict(env_prefix="FLOBC_", frozen=True, extra="ignore")


class ProgramSettings(GrpcAccess, BaseSettings):
    """Settings of every service, including the explorer."""

    model_config = _FROM_ENVIRONMENT

    genesis: Path = Field(description="file with the chain's genesis, the same for every node")
    study: File = Field(default=None, description="file study.json, if the chain is a study's: names and consents")
    metrics: str = Field(default="", description="address to serve Prometheus metrics on, HOST:PORT; none if empty")
    allow_rules: str = Field(default="", description="plug-in rules that this node may import, as module:object,...")
    log_level: str = Field(default="INFO", description="DEBUG, INFO, WARNING or ERROR")


class ServerSettings(BaseModel):
    """Settings of services that other services call over gRPC."""

    listen: str = Field(default="127.0.0.1:0", description="address to serve gRPC on")


class ServiceSettings(KafkaAccess, ProgramSettings):
    """Settings of every service that takes part in a chain."""

    data: Path = Field(description="this node's own directory, which must survive restarts")
    traces_file: Path | None = Field(default=None, description="file to append spans to, one JSON object per line")
    patience: int = Field(
        default=0,
        description="end the training when the validators' median has not improved for this many rounds",
        ge=0,
    )
    monitor: str = Field(default="loss", description="the median that PATIENCE watches: loss, or the chain's metric")


class LearnerSettings(ServiceSettings):
    """Settings of trainers and validators: their key and their private shard."""

    key: Path = Field(description="file with this node's secret key (flobc ops member keygen)")
    name: str = Field(
        default="",
        description="name of this process, with which a trainer joins; if empty, ROLE-NUMBER",
    )
    index: int = Field(description="number of this node's shard, from 0", ge=0)
    shards: int = Field(description="number of shards that the data is split into", ge=1)
    reuse_shards: bool = Field(default=False, description="reuse the first shards for nodes beyond the last shard")
    partition: str = Field(default="iid", description="how the training data is split; see --partition of flobc run")
    seed: int = Field(default=0, description="seed of the shards and of this node's training")
    data_sets: Path | None = Field(default=None, description="directory of the data sets")
    device: str = Field(
        default="cpu",
        pattern=DEVICE_PATTERN,
        description="device for training and scoring: cpu, cuda or cuda:N; auto uses a GPU if there is one",
    )
    launcher: str = Field(
        default="", description="command that starts a script, such as torchrun --standalone --nproc-per-node 4"
    )
    rounds: int = Field(default=0, description="stop training and voting at the block of this height; 0: never", ge=0)
    keep_updates: bool = Field(
        default=False, description="let Kafka keep settled updates, so that old models can be recomputed"
    )

    def name_node(self, role: str, number: int, per_process: int = 1) -> str:
        """Return the name for which one of this process's nodes asks.

        Args:
            role: ``trainer`` or ``validator``, with which the name begins if FLOBC_NAME is empty.
            number: The node's number.
            per_process: How many nodes this process runs.

        Raises:
            UsageError: If FLOBC_NAME gives no valid name.
        """
        if not self.name:
            return name_by_number(role, number)
        try:
            return name_nodes(self.name, [number], per_process)[0]
        except UsageError as error:
            raise UsageError(f"FLOBC_NAME: {error}") from error

    def get_shard_assignment(self) -> ShardAssignment:
        """Return this node's shard of the data.

        Raises:
            UsageError: If there is no such shard.
        """
        if self.index >= self.shards and not self.reuse_shards:
            raise UsageError(
                f"FLOBC_INDEX is {self.index}, but the last shard is {self.shards - 1}; choose a lower index."
            )
        return ShardAssignment(self.index % self.shards, self.shards, self.partition, self.seed, self.data_sets)


class TrainerSettings(LearnerSettings):
    """A trainer's settings."""

    ledgers: str = Field(description="gRPC addresses of ledgers, HOST:PORT,HOST:PORT")
    invitation: Path | None = Field(
        default=None, description="file with the invitation to the chain (flobc ops member invite)"
    )
    trainers_per_process: int = Field(
        default=1, description="number N of trainers in this process; the first one uses shard INDEX*N", ge=1
    )
    own_data: bool = Field(default=False, description="no trainer in another process has these data sets")
    min_interval_ms: int = Field(
        default=0, description="shortest time between the starts of two rounds; it saves CPU time on small tasks", ge=0
    )
    dp_epsilon: float = Field(
        default=0.0,
        description="privacy budget; a trainer that has spent it publishes no more updates; 0: the chain's; inf: none",
        ge=0,
    )

    def list_indices(self) -> range:
        """Return the numbers of this process's trainers. Each trainer uses the shard with its number.

        With ``reuse_shards``, numbers beyond the last shard start again at shard 0.

        Raises:
            UsageError: If there are no such shards.
        """
        first = self.index * self.trainers_per_process
        if self.reuse_shards:
            return range(first, first + self.trainers_per_process)

        if first >= self.shards:
            raise UsageError(
                f"FLOBC_INDEX {self.index} with {self.trainers_per_process} trainers per process starts at shard "
                f"{first}, but there are only {self.shards} shards; lower FLOBC_INDEX or set more FLOBC_SHARDS."
            )
        return range(first, min(first + self.trainers_per_process, self.shards))

    def get_shard_assignment(self) -> ShardAssignment:
        """Return the first trainer's shard of the data.

        Raises:
            UsageError: If there is no such shard.
        """
        first = self.list_indices()[0] % self.shards
        return ShardAssignment(first, self.shards, self.partition, self.seed, self.data_sets)

    def get_key_path(self, index: int) -> Path:
        """Return the key file of the trainer with this number.

        Raises:
            UsageError: If several trainers would share one key.
        """
        text = str(self.key)
        if self.trainers_per_process > 1 and INDEX not in text:
            raise UsageError(
                f"FLOBC_KEY {text} is a single key, but this process runs {self.trainers_per_process} trainers; give a "
                f"pattern such as keys/trainer-{INDEX}."
            )
        return Path(text.replace(INDEX, str(index)))


class ExperimentSettings(TrainerSettings):
    """A trainer's settings, and what its trainers do differently. An entry without ``@[NUMBER]`` applies to all."""

    attacks: tuple[str, ...] = Field(default=(), description='JSON list such as ["sign_flip:factor=3@[4]"]')
    slowdowns: tuple[str, ...] = Field(default=(), description='JSON list of factors such as ["20@[5]"]')


class ValidatorSettings(ServerSettings, LearnerSettings):
    """A validator's settings."""

    shards: int = Field(
        default=0, description="number of shards that the data is split into; 0: the genesis's validators", ge=0
    )
    initial_model: Path | None = Field(default=None, description="directory with the chain's first model")
    validators: str = Field(default="", description="gRPC addresses of other validators, or file:PATH that lists them")
    scorers: int = Field(default=1, description="number of processes that score updates", ge=1)
    keep_payloads: bool = Field(default=False, description="also keep settled updates on this node's disk")
    rest: bool = Field(default=False, description="stop working once the model has converged, until something changes")
    validator_partition: str = Field(
        default="iid", description="how the validation data is split; see --validator-partition of flobc run"
    )

    def get_shard_assignment(self) -> ShardAssignment:
        """Return this validator's shard of the data.

        Raises:
            UsageError: If there is no such shard.
        """
        return dataclasses.replace(super().get_shard_assignment(), validator_partition=self.validator_partition)


class LedgerSettings(ServerSettings, RedisAccess, ServiceSettings):
    """A ledger's settings."""

    validators: str = Field(description="gRPC addresses of validators, or file:PATH that lists them")
    keep_blocks: int = Field(
        default=0, description="how many of the newest blocks to keep, in Redis and in Kafka's log; 0 keeps all", ge=0
    )
    archive: str = Field(
        default="",
        description="folder or s3://BUCKET/PREFIX to archive blocks in; default with KEEP_BLOCKS: archive in DATA",
    )
    archive_payloads: bool = Field(default=False, description="also archive the updates that Kafka still has")

    def find_archive(self) -> str | None:
        """Return the address of the archive, or None. A ledger that deletes blocks always has one."""
        return self.archive or (str(self.data / "archive") if self.keep_blocks else None)


class ExplorerSettings(ProgramSettings):
    """An explorer's settings."""

    ledgers: str = Field(description="gRPC addresses of ledgers, HOST:PORT,HOST:PORT")
    listen: str = Field(default="127.0.0.1:8080", description="address to serve web pages on")
    data: File = Field(default=None, description="directory of the index; default: a temporary one, deleted at the end")
    experiment: Json[dict[str, str]] = Field(
        default="{}",
        validate_default=True,
        description='what trainers do on purpose in an experiment, as JSON: {"PROCESS NAME": "TEXT"}',
    )
    sites: File = Field(
        default=None, description='JSON file with sites: {"sites": [[NAME, TRAINER KEY, VALIDATOR KEY]]}'
    )
    rounds: int = Field(default=0, description="height at which training ends, to show it; 0: it has no end", ge=0)
    web_certificate: File = Field(default=None, description="PEM file of the certificate for HTTPS; default: HTTP")
    web_key: File = Field(default=None, description="PEM file of that certificate's key")
    web_password_file: File = Field(default=None, description="file with the viewers' password; default: public pages")

    def read_web_password(self) -> str | None:
        """Return the password that viewers need, or None.

        Raises:
            UsageError: If its file is unreadable or empty.
        """
        return read_secret("WEB_PASSWORD", None, self.web_password_file)

    def get_certificate_and_key(self) -> tuple[Path, Path] | None:
        """Return certificate and key for HTTPS, or None for HTTP.

        Raises:
            UsageError: If only one of the two is set.
        """
        if self.web_certificate is None and self.web_key is None:
            return None
        if self.web_certificate is None or self.web_key is None:
            raise UsageError("FLOBC_WEB_CERTIFICATE and FLOBC_WEB_KEY require each other; set both, or neither.")
        return self.web_certificate, self.web_key


class TrackerSettings(ProgramSettings):
    """The settings of the program that sends a chain's rounds to experiment trackers."""

    track: tuple[Literal["tensorboard", "mlflow", "wandb"], ...] = Field(
        description='JSON list of trackers, such as ["mlflow"]', min_length=1
    )
    ledgers: str = Field(description="gRPC addresses of ledgers, HOST:PORT,HOST:PORT")
    data: Path = Field(description="directory of TensorBoard's files and the runs' ids, which must survive restarts")
    sites: File = Field(default=None, description="JSON file with sites, as for the explorer")
    rounds: int = Field(default=0, description="height at which training ends; 0: it has no end", ge=0)


SETTINGS_BY_ROLE: dict[str, type[ProgramSettings]] = {
    "trainer": TrainerSettings,
    "validator": ValidatorSettings,
    "ledger": LedgerSettings,
    "explorer": ExplorerSettings,
    "tracker": TrackerSettings,
}


def name_variable(kind: type[BaseModel], field: str) -> str:
    """Return the variable that sets a field of these settings.

    Raises:
        TypeError: If there is no such field. A service would ignore its variable.
    """
    if field not in kind.model_fields:
        raise TypeError(f"{kind.__name__} has no field {field}.")
    return f"FLOBC_{field.upper()}"


def build_variables(kind: type[BaseModel], /, **values: object) -> dict[str, str]:
    """Return the variables that give these values to fields of the settings ``kind``. None sets no variable.

    Raises:
        TypeError: If there is no such field, even if its value is None.
    """
    variables = {name_variable(kind, field): value for field, value in values.items()}
    return {
        name: json.dumps(value) if isinstance(value, list | dict) else str(value)
        for name, value in variables.items()
        if value is not None
    }


class KafkaCommand(KafkaAccess, BaseSettings):
    """How a command authenticates to Kafka. It reads the same variables as services do, but not the address."""

    model_config = _FROM_ENVIRONMENT


class RedisCommand(RedisAccess, BaseSettings):
    """Like ``KafkaCommand``, for Redis."""

    model_config = _FROM_ENVIRONMENT


class GrpcCommand(GrpcAccess, BaseSettings):
    """Like ``KafkaCommand``, for ledgers and validators."""

    model_config = _FROM_ENVIRONMENT

    grpc_server_name: str | None = Field(default=None, description="name in the certificate, behind a forwarded port")

    def build_tls(self) -> TlsSettings | None:
        """Return the files, or None if mutual TLS is not configured."""
        tls = super().build_tls()
        return None if tls is None else dataclasses.replace(tls, server_name=self.grpc_server_name)


def split_addresses(text: str) -> tuple[str, ...]:
    """Return the addresses in a comma-separated list."""
    return tuple(item.strip() for item in text.split(",") if item.strip())


FILE_PREFIX = "file:"


def find_validator_addresses(text: str) -> Addresses:
    """Return the addresses in ``FLOBC_VALIDATORS``: a list, or ``file:PATH`` for a file with a list or lines.

    The file is read again for each request. So validators can join and leave without a restart of the other services.

    Raises:
        UsageError: If the file is unreadable or empty now.
    """
    if not text.startswith(FILE_PREFIX):
        return split_addresses(text)
    path = Path(text.removeprefix(FILE_PREFIX))

    def read() -> list[str]:
        try:
            return path.read_text().replace(",", " ").split()
        except OSError, UnicodeDecodeError:
            return []  # clients keep the last addresses

    if not read():
        raise UsageError(f"FLOBC_VALIDATORS names the file {path}, which is unreadable or empty; list addresses in it.")
    return read


def load_settings[S: BaseSettings](kind: type[S], file: Path | None = None) -> S:
    """Read a service's settings from the environment and from a file. The environment has priority.

    Args:
        kind: The class of the settings.
        file: A file with lines NAME=VALUE. It may have the variables of any service, so that services can share it.

    Raises:
        UsageError: If a variable is wrong, or variables contradict each other. The message names them.
    """
    if file is not None:
        kinds: tuple[type[BaseSettings], ...] = (*SETTINGS_BY_ROLE.values(), kind)
        validate_settings_file(file, {name_variable(each, field) for each in kinds for field in each.model_fields})

    return read_settings(kind, _env_file=file)


def read_settings[S: BaseSettings](kind: type[S], **values: Any) -> S:
    """Return validated settings from the environment and from ``values``, which have priority.

    Raises:
        UsageError: If a variable is wrong, or variables contradict each other. The message names them.
    """
    try:
        settings = kind(**values)
    except ValidationError as error:
        first_error = error.errors()[0]
        name = str(first_error["loc"][0]) if first_error["loc"] else "?"
        field = kind.model_fields.get(name)
        description = f" ({field.description})" if field is not None else ""
        raise UsageError(
            f"FLOBC_{name.upper()}{description}: {first_error['msg'].lower()}; set it and start again."
        ) from error

    validate_access(settings)
    return settings


def find_kafka(address: str, client_id: str) -> KafkaSettings:
    """Return a command's connection settings for Kafka at ``address``, from the environment.

    Raises:
        UsageError: If the variables for authentication are wrong.
    """
    return read_settings(KafkaCommand, kafka=address).build_kafka(client_id)


def find_redis(address: str, prefix: str) -> RedisSettings:
    """Return a command's connection settings for Redis at ``address``, from the environment.

    Raises:
        UsageError: If the address or the variables for authentication are wrong.
    """
    return read_settings(RedisCommand, redis=address).build_redis(prefix)


def find_tls() -> TlsSettings | None:
    """Return the files that a command uses for mutual TLS with ledgers and validators, or None if none is set.

    Raises:
        UsageError: If only some of the files are set.
    """
    return read_settings(GrpcCommand).build_tls()
