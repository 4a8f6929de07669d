"""What a genesis says about the origin of its chain's first model."""

from flobc.chain.salts import has_earlier_model
from flobc.learning.data.task_uri import PREFIX, parse_data_name
from flobc.protocol.genesis import Genesis


def starts_from_model(genesis: Genesis) -> bool:
    """Return whether a chain began with an earlier model, which may have seen its test set."""
    return has_earlier_model(genesis.salt) or bool(find_task_export(genesis.task))


def find_task_export(task: str) -> str:
    """Return the exported model that a no-code task names as its start, or an empty text."""
    kind, _, options = task.partition(":")
    return parse_data_name(options).start_from if kind == PREFIX else ""
