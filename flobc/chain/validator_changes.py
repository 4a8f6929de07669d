"""Where a chain's validators have changed. Each has its own data, so losses on both sides cannot be compared."""

from collections.abc import Callable, Sequence

from flobc.protocol.blocks import Reconfigurations
from flobc.protocol.genesis import Genesis
from flobc.text.formatting import show_count

_MAX_NAMES = 8


def list_changes(reconfigurations: Reconfigurations) -> list[int]:
    """Return the heights of the blocks that appointed other validators. Those measure the models from there on."""
    headers = (item.header for item in reconfigurations)
    return [
        header.height
        for header in headers
        if header.next_configuration is not None and header.next_configuration.validators != header.validators
    ]


def name_validators(validators: Sequence[bytes], get_name: Callable[[bytes], str]) -> str:
    """Return the names of a few validators, or the number of many."""
    if len(validators) > _MAX_NAMES:
        return show_count(len(validators), "validator")
    return ", ".join(sorted(map(get_name, validators)))


def describe_departed(genesis: Genesis, validators: Sequence[bytes], get_name: Callable[[bytes], str]) -> str:
    """Return a clause on the first validators that are not among ``validators``, or an empty text if all are."""
    departed = [key for key in genesis.validators if key not in validators]
    if not departed:
        return ""
    return (
        f"the loss leaves out the data of {len(departed)} of the first {len(genesis.validators)} validators "
        f"({name_validators(departed, get_name)}), unless others have it too"
    )
