"""``flobc check-rule``: try whether validators on different machines would agree on a user's rule."""

import dataclasses

from flobc.cli.click_extensions import argument, command, option
from flobc.cli.output import Console
from flobc.config.value_types import choice, text
from flobc.errors import FlobcError
from flobc.research.experiments import rule_check


@command(example="check-rule mine:bulyan:f=2")
@argument("rule", text("a rule", metavar="RULE"))
@option(
    "--kind",
    choice("aggregator", "trust", "sync", "selection"),
    "the parameter that the rule is for",
    default="aggregator",
)
def check_rule(rule: str, kind: str, console: Console) -> None:
    """Check whether your own rule gives the same bits in other processes, with threads, and on older processors.

    RULE is module:object or file.py:object, with its arguments. Compare the fingerprint between the machines of all
    validators.

    This command is provisional: a minor release may change it.
    """
    result = rule_check.check_rule(rule, kind)

    fields = [("rule", result.name)]
    for trial in result.tried:
        fields.append((trial, f"differs: {result.problems[trial]}" if trial in result.problems else "same"))
    fields.append(("fingerprint", result.fingerprint))
    console.answer(dataclasses.asdict(result), fields)

    if result.problems:
        raise FlobcError(f"The rule {rule} is not fit for validators on several machines; see `flobc docs plugins`.")
