"""List all parameters that users can set, and apply the values that users give.

Each parameter is declared in a dataclass field, and ``PARAMETERS`` collects these fields. Command-line options, the
keys of scenarios and load plans, and docs/parameters.md are all generated from ``PARAMETERS``.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from flobc.config import value_types
from flobc.config.run_settings import DEFAULT_OPTIMIZERS, DEFAULT_SCORING, RunSettings, get_preset
from flobc.config.value_types import ValueType, accept_plain
from flobc.data.task_uri import PREFIX, is_pretrained, parse_data_name
from flobc.did_you_mean import suggest
from flobc.errors import UsageError
from flobc.federation.privacy_defaults import add_table_defaults, choose_private_task, settle_privacy
from flobc.protocol.parameter_fields import Declaration, get_type
from flobc.protocol.params import AUTO, OPTIMIZERS, ChainParams
from flobc.task_api.train_settings import TrainSettings

TRAINING = "local training"
FEDERATION = "federation"
_SHARE = "_ppm"
_DURATION = "_ms"
_NORM_BITS = 24
_PLACES = {"micro": 6, "pico": 12}
_OPTIMIZER_OPTIONS = {
    **dict.fromkeys(("server_learning_rate", "server_momentum"), OPTIMIZERS[1:]),
    **dict.fromkeys(("server_beta2", "server_tau", "server_formula"), ("adam", "yogi")),
}
"""The server optimisers that use each hyperparameter."""
_DEPENDENT_OPTIONS: dict[str, dict[str, tuple[str, ...]]] = {
    "scoring": {
        **dict.fromkeys(("score_metric", "score_step", "loss_floor", "score_scale", "norm_cap"), ("alone",)),
        **dict.fromkeys(("lone_validator", "max_regression"), ("joint",)),
        "accept_tolerance": ("joint", "alone"),
    },
    "trust": dict.fromkeys(("trust_rate", "trust_decay", "credit_cap", "reference_window"), ("flobc_plus",)),
    "codec": {"density": ("sparse",)},
    "weight_by": {"claims_share": ("examples",)},
}
"""For some parameters, the options that have an effect only with certain values of them."""


@dataclass(frozen=True)
class Parameter:
    """One parameter. ``path`` is the path of its field in ``RunSettings``, such as ``params.sync.scheme``.

    ``node``: whether the parameter concerns only the node and not the chain. A run can be resumed with another value of
    such a parameter. ``run_only``: the reason why commands that start services refuse the parameter. ``repeatable``:
    whether users can give the option several times.
    """

    name: str
    path: str
    kind: ValueType
    description: str
    group: str
    node: bool = False
    run_only: str = ""
    repeatable: bool = False

    @property
    def flag(self) -> str:
        """The command-line option."""
        return "--" + self.name.replace("_", "-")

    @property
    def is_switch(self) -> bool:
        """Whether the parameter is true or false. On the command line, it is then ``--name`` or ``--no-name``."""
        return self.kind.choices == value_types.SWITCH_WORDS

    @property
    def flags(self) -> tuple[str, ...]:
        """All spellings of the command-line option."""
        return (self.flag, f"--no-{self.flag.removeprefix('--')}") if self.is_switch else (self.flag,)

    @property
    def is_of_chain(self) -> bool:
        """Whether this is a consensus parameter: all nodes agree on it, and only a reconfiguration can change it."""
        return self.path.startswith("params.")

    def get(self, settings: RunSettings) -> Any:
        """Return the parameter's value in ``settings``. None means that the task's own default applies."""
        value: Any = settings
        for part in self.path.split("."):
            value = value.get(part) if isinstance(value, dict) else getattr(value, part)
        return value

    def read(self, value: Any) -> Any:
        """Return a value that a Python program gave, checked like the same text on the command line.

        ``0.3`` and ``"30%"`` are the same share, ``10`` and ``"10s"`` the same time. **Raises** UsageError.
        """
        kind = accept_plain(self.kind)
        if self.repeatable:
            values = [value] if isinstance(value, str) else value
            return tuple(kind.read(self.name, spell(item)) for item in values)
        return kind.read(self.name, spell(value))

    def show(self, value: Any) -> str:
        """Return a value in the notation that users write."""
        if self.repeatable:
            return " ".join(map(self.kind.show, value)) or "none"
        return "the task's own" if value is None and self.group == TRAINING else self.kind.show(value)


def spell(value: Any) -> str:
    """Return a Python value as users write it on the command line."""
    if getattr(value, "ndim", None) == 0:  # a number of numpy or torch
        value = value.item()
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        return f"{Decimal(repr(value)):f}"  # without an exponent
    return value.hex() if isinstance(value, bytes) else str(value)


def build_kind(item: dataclasses.Field[Any]) -> ValueType:
    """Return the kind of a declared field. If the declaration has no unit, the end of the field's name gives it."""
    declared: Declaration = item.metadata["declared"]
    of = get_type(item)
    minimum = int(declared.minimum)
    maximum = int(declared.maximum)
    if item.metadata.get("kind"):
        kind: ValueType = item.metadata["kind"]
        return kind
    if declared.unit == "switch":
        return value_types.switch(*declared.choices)
    if declared.unit == "halvings":
        return value_types.halvings(minimum, maximum)
    if declared.unit == "norm":
        return value_types.binary_fraction(_NORM_BITS, maximum)
    if declared.choices:
        return value_types.choice(*declared.choices)
    if of is bool:
        return value_types.switch(True, False)
    if of is float:
        return value_types.number(declared.minimum, above=declared.above)
    if declared.unit == "share" or item.name.endswith(_SHARE):
        return value_types.share(minimum, maximum)
    if declared.unit in _PLACES:
        return value_types.decimal(_PLACES[declared.unit], minimum, maximum)
    if item.name.endswith(_DURATION):
        return value_types.duration(minimum, maximum)
    return value_types.heights() if declared.unit == "heights" else value_types.whole(minimum, maximum)


def list_parameters(holder: type[Any], path: str, group: str) -> Iterator[Parameter]:
    """Yield a parameter for each declared field of the dataclass at ``path`` and of nested dataclasses."""
    for item in dataclasses.fields(holder):
        notes = item.metadata
        if item.name == "params":
            yield from list_parameters(ChainParams, "params.", "chain")
        elif item.name == "training":
            yield from list_parameters(TrainSettings, "training.", TRAINING)
        elif "declared" not in notes and "group" in notes:
            yield from list_parameters(item.default_factory, f"{path}{item.name}.", f"chain: {notes['group']}")  # type: ignore[arg-type]
        elif "declared" in notes and notes["declared"].is_option:
            yield Parameter(
                notes["declared"].name or item.name.removesuffix(_SHARE).removesuffix(_DURATION),
                path + item.name,
                build_kind(item),
                notes["declared"].description,
                notes.get("group", group),
                notes.get("node", False),
                notes.get("run_only", ""),
                isinstance(item.default, tuple),
            )


PARAMETERS: Mapping[str, Parameter] = {item.name: item for item in list_parameters(RunSettings, "", "")}
"""All parameters, by the name that users write."""
Given = Mapping[str, Any]
"""The values that the user gave, by parameter name; parameters without a given value are absent."""


def read_values(values: Mapping[str, Any], others: Iterable[str] = ()) -> Given:
    """Return the parameters that a Python program gave by name. None means that a parameter was not given.

    ``others`` are names that the caller accepts besides the parameters. An error message may suggest them.

    **Raises** UsageError for an unknown name or an invalid value.
    """
    for name in values:
        if name not in PARAMETERS:
            near = suggest(name, [*PARAMETERS, *others])
            raise UsageError(f"There is no parameter {name!r}{near} `flobc run --help-all` lists all parameters.")
    return {name: PARAMETERS[name].read(value) for name, value in values.items() if value is not None}


def build_settings(given: Given, task: object = None) -> RunSettings:
    """Return the settings of the preset in ``given``, with all other given values applied. **Raises** UsageError.

    ``task`` is the task, if the caller has it as an object. A Flower app brings defaults of its own.
    """
    if task is None and given.get("task", "").startswith("flower:"):
        from flobc.tasks import get_task  # noqa: PLC0415 - loads the app and its libraries

        task = get_task(given["task"])
    settings = get_preset(given.get("preset", getattr(task, "default_preset", "default")))
    if settings.preset in ("default", "flower"):
        settings = change_settings(settings, _choose_optimizer(given, task))
        if "participation" not in given and hasattr(task, "find_participation_ppm"):
            trainers = given.get("trainers", settings.trainers)
            settings = change_settings(settings, {"participation": task.find_participation_ppm(trainers)})
    return settle_privacy(change_settings(settings, add_table_defaults(given, getattr(task, "name", ""))))


def _choose_optimizer(given: Given, task: object) -> Given:
    """Return the server optimiser that replaces the default one, or nothing.

    With differential privacy there is none, because the learning rate and its schedule were chosen without one. A
    Flower app brings its own. ``--model`` with a pretrained model has none, because fine-tuning comes close to its
    result in a few rounds. Momentum then overshoots.
    """
    if given.get("dp_epsilon") or given.get("dp_noise_multiplier"):
        return {"server_optimizer": "none"}
    kind, _, rest = str(given.get("task") or getattr(task, "name", "")).partition(":")
    if kind == PREFIX and is_pretrained(parse_data_name(rest).model) and given.keys().isdisjoint(_OPTIMIZER_OPTIONS):
        return {"server_optimizer": "none"}
    wanted = getattr(task, "server_optimizer", {})
    if given.get("server_optimizer") not in (None, wanted.get("server_optimizer")):
        return {}
    try:
        return read_values({name: wanted[name] for name in wanted if name == "server_optimizer" or name not in given})
    except UsageError as error:
        raise UsageError(f"The task's strategy does not fit the chain's server optimiser: {error}") from error


def _start_optimizer(settings: RunSettings, given: Given) -> RunSettings:
    """Return the settings. If ``given`` names another server optimiser, it starts with its own defaults.

    **Raises** UsageError if the optimiser does not use a given hyperparameter.
    """
    current = settings.params.optimizer.name
    name = given.get("server_optimizer", current)
    for option, users in _OPTIMIZER_OPTIONS.items():
        if option in given and name not in users:
            raise UsageError(
                f"{PARAMETERS[option].flag} has no effect with the server optimiser {name}; leave it out, or choose "
                f"--server-optimizer {', '.join(users[:-1])} or {users[-1]}."
            )
    if name == current:
        return settings
    params = dataclasses.replace(settings.params, optimizer=DEFAULT_OPTIMIZERS[name])
    return dataclasses.replace(settings, params=params)


def _start_scoring(settings: RunSettings, given: Given) -> Given:
    """Return ``given``. If it names another way of scoring, add the defaults of this way.

    **Raises** UsageError if a given option has no effect with the chosen scoring, trust policy, weights or codec.
    """
    asked = set(given)
    if given.get("scoring") not in (None, settings.params.scoring.mode):
        given = {**DEFAULT_SCORING[given["scoring"]], **given}
    for name, options in _DEPENDENT_OPTIONS.items():
        chosen = given.get(name, PARAMETERS[name].get(settings))
        flag = PARAMETERS[name].flag
        for option, users in options.items():
            parameter = PARAMETERS[option]
            # A file that lists all parameters repeats their values. That changes nothing, so it is no mistake.
            if chosen not in users and given.get(option) not in (None, parameter.get(settings)) and option in asked:
                raise UsageError(
                    f"{parameter.flag} has no effect with {flag} {chosen}; leave it out, or choose {flag} "
                    f"{' or '.join(users)}."
                )
    return given


def change_settings(settings: RunSettings, given: Given) -> RunSettings:
    """Return the settings with the values in ``given``. **Raises** UsageError if one of them would have no effect.

    All other values stay the same, except for those that belong to a server optimiser or a way of scoring that is
    replaced.
    """
    settings = _start_optimizer(settings, given)
    given = _start_scoring(settings, given)
    lengths = {"epochs", "steps"}
    if lengths & set(given):  # they exclude each other, so a new value for one removes the other
        training = {name: value for name, value in settings.training.items() if name not in lengths}
        settings = dataclasses.replace(settings, training=training)
    for name, value in given.items():
        settings = _replace(settings, PARAMETERS[name].path.split("."), value)
    return settings


def _replace(holder: Any, path: list[str], value: Any) -> Any:
    first, *rest = path
    if isinstance(holder, dict):
        return {**holder, first: value}
    inner = _replace(getattr(holder, first), rest, value) if rest else value
    return dataclasses.replace(holder, **{first: inner})


def find_conflict(stored: RunSettings, given: Given) -> tuple[str, str, str] | None:
    """Return the first option whose given value differs from the stored run: (flag, stored value, given value)."""
    for name, value in given.items():
        parameter = PARAMETERS[name]
        stored_value = parameter.get(stored)
        is_settled = (name, value) == ("codec", AUTO)
        if name == "task" and stored.params.privacy.noise:
            is_settled = stored_value == choose_private_task(value)
        if not parameter.node and stored_value != value and not is_settled:
            return parameter.flag, parameter.show(stored_value), parameter.show(value)
    return None
