"""The shipped attacks of trainers by name, and how a name becomes an attack of trainers or validators."""

import inspect
import math
from collections.abc import Collection, Mapping, Sequence

from flobc.config.attack_notation import AttackSpec, choose_attackers, split_share, validate_counts
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import UsageError
from flobc.learning.user_code.plugins import (
    ATTACK_GROUP,
    find_source,
    load_plugin,
    read_arguments,
    require_code,
    split_arguments,
)
from flobc.learning.user_code.signatures import read_signature
from flobc.research.attacks.adaptive import Adaptive, FalseStatistics
from flobc.research.attacks.byzantine_validators import VALIDATOR_ATTACKS, ValidatorAttack
from flobc.research.attacks.omniscient import Copycat, FreeRider, InnerProduct, LittleIsEnough, MinMax
from flobc.research.attacks.poisoning import (
    Absent,
    Attack,
    Backdoor,
    Gaussian,
    LabelFlip,
    NoiseRamp,
    NoiseStep,
    NotANumber,
    OmniscientAttack,
    Scaling,
    SignFlip,
    StalePumping,
    Zero,
    with_claim,
)

ATTACKS: dict[str, type[Attack]] = {
    "gaussian": Gaussian,
    "noise_ramp": NoiseRamp,
    "noise_step": NoiseStep,
    "sign_flip": SignFlip,
    "scaling": Scaling,
    "label_flip": LabelFlip,
    "backdoor": Backdoor,
    "nan": NotANumber,
    "zero": Zero,
    "free_rider": FreeRider,
    "copycat": Copycat,
    "alie": LittleIsEnough,
    "ipm": InnerProduct,
    "min_max": MinMax,
    "adaptive": Adaptive,
    "false_statistics": FalseStatistics,
    "stale_pumping": StalePumping,
    "absent": Absent,
}
_SHIPPED: dict[str, type] = {**ATTACKS, **VALIDATOR_ATTACKS}
_USAGE_BY_BASE_CLASS = {
    Attack: "trainers, not by validators; give it to --attack, or list it under attacks.trainers of a scenario",
    ValidatorAttack: "validators, not by trainers; list it under attacks.validators of a scenario, and run that with "
    "flobc run --scenario (`flobc docs simulation`)",
}


def parse_attack(text: str) -> AttackSpec[Attack]:
    """Parse an attack by trainers, ``NAME:key=value@FRACTION``. Every such attack takes the option ``claim``.

    Raises:
        UsageError: If the name, an option or the share is invalid.
    """
    spec = split_share(text)
    name, attack_class, options = find_attack(spec.attack, ATTACKS, Attack, "attack")
    option_texts = options.split(",")
    claim_options = [part for part in option_texts if part.partition("=")[0] == "claim"]
    if not claim_options or "claim" in read_signature(attack_class).parameters:
        return parse_spec(text, ATTACKS, Attack, "attack")

    # The constructor does not take ``claim``, so build the attack from the other options, and set it afterwards.
    claim = read_arguments(",".join(claim_options), lambda claim=1.0: claim, f"attack {name}", minimum=0)["claim"]
    other_options = ",".join(part for part in option_texts if part not in claim_options)
    attack = parse_spec(f"{name}:{other_options}", ATTACKS, Attack, "attack").attack
    return AttackSpec(with_claim(attack, claim), spec.fraction, spec.names)


def parse_service_attack(text: str) -> AttackSpec[Attack]:
    """Parse an attack for a trainer that runs as a service, and so reads no update of another.

    Raises:
        UsageError: If the attack is invalid, or needs the updates of other trainers.
    """
    spec = parse_attack(text)
    if isinstance(spec.attack, OmniscientAttack):
        name = split_arguments(split_share(text).attack)[0]
        raise UsageError(
            f"The attack {name} needs the updates of honest trainers, which a separate trainer cannot read; use it "
            "with flobc run."
        )
    return spec


def parse_validator_attack(text: str) -> AttackSpec[ValidatorAttack]:
    """Parse an attack by validators, ``NAME:key=value@SHARE``.

    Raises:
        UsageError: If the name, an option or the share is invalid.
    """
    return parse_spec(text, VALIDATOR_ATTACKS, ValidatorAttack, "validator attack")


def read_attacks(settings: ResolvedSettings) -> list[AttackSpec[Attack]]:
    """Return the trainers' attacks, checked as far as possible without the data.

    Raises:
        UsageError: If an attack is invalid, or the attacks need more trainers than there are.
    """
    specs = [parse_attack(text) for text in settings.attacks]
    validate_counts(specs, settings.trainers, "trainer")
    return specs


def build_attacks(settings: ResolvedSettings, sites: Sequence[str] = ()) -> dict[int, Attack]:
    """Return the attack of each attacking trainer, by its number. ``sites`` has the name of each trainer's site.

    Raises:
        UsageError: If an attack is invalid, or does not fit the trainers and their sites.
    """
    return choose_attackers(read_attacks(settings), settings.trainers, "trainer", sites)


def parse_spec[A](text: str, shipped: Mapping[str, type[A]], base: type[A], what: str) -> AttackSpec[A]:
    """Build an attack from its text.

    Args:
        text: ``NAME:key=value,key=value@FRACTION``.
        shipped: The shipped attacks by name. Any other name is that of a plug-in.
        base: The class from which a plug-in must inherit.
        what: What messages call such an attack.

    Raises:
        UsageError: If a part is invalid. The message names it and the most similar valid name.
    """
    spec = split_share(text)
    name, attack_class, options = find_attack(spec.attack, shipped, base, what)

    minimum = 0 if name in shipped else -math.inf  # no option of a shipped attack may be negative
    arguments = read_arguments(options, attack_class, f"{what} {name}", minimum=minimum)
    return AttackSpec(attack_class(**arguments), spec.fraction, spec.names)


def find_attack[A](text: str, shipped: Mapping[str, type[A]], base: type[A], what: str) -> tuple[str, type[A], str]:
    """Find the class that a text names, and import it if it is a plug-in.

    Args:
        text: ``NAME:key=value,key=value``, without a share.
        shipped: The shipped attacks by name.
        base: The class from which the attack must inherit.
        what: What messages call such an attack.

    Returns:
        The name, the class, and the text of the options.

    Raises:
        UsageError: If there is no such attack, or it is one for the other role.
    """
    name, _, options = text.partition(":")
    attack_class = shipped.get(name)
    if attack_class is None:  # a plug-in's name can contain a colon itself
        name, options = split_arguments(text)
        attack_class = _SHIPPED.get(name) or load_plugin(find_source(name, ATTACK_GROUP, what, shipped))

    if isinstance(attack_class, type):
        if issubclass(attack_class, Attack):
            _validate_methods(name, attack_class)
        if issubclass(attack_class, base):
            return name, attack_class, options
        for other_base, usage in _USAGE_BY_BASE_CLASS.items():
            if issubclass(attack_class, other_base):
                raise UsageError(f"{name} is an attack by {usage}.")

    raise UsageError(f"The {what} {name} is not a subclass of flobc.{base.__name__}; see `flobc docs plugins`.")


def compute_attack_digest(text: str, shipped: Collection[str]) -> bytes:
    """Return the digest of an attack's code, or no bytes for a shipped attack.

    Raises:
        UsageError: If the plug-in's code cannot be found.
    """
    name, _ = split_arguments(split_share(text).attack)
    if name in shipped:
        return b""
    return require_code(find_source(name, ATTACK_GROUP, "attack")).compute_digest()


def _validate_methods(name: str, attack_class: type[Attack]) -> None:
    """Refuse an attack of FLoBC 1.0, which would do nothing, or fail only when its trainer runs."""
    if hasattr(attack_class, "forge") and attack_class.poison_update is Attack.poison_update:
        raise UsageError(f"The attack {name} was written for FLoBC 1.0; replace its forge by poison_update(context).")

    method = inspect.getattr_static(attack_class, "poison_update")
    if inspect.isfunction(method):
        # This raises unless the method can be called with its two inputs, ``self`` and the context.
        read_arguments("", method, f"method poison_update of the attack {name}", inputs=2)
