"""How the names of trainers and validators follow from the name of their process (``FLOBC_NAME``)."""

from collections.abc import Iterable

from flobc.protocol.names import get_asked_name, validate_name

INDEX = "{index}"
"""Placeholder in FLOBC_NAME and FLOBC_KEY. It stands for a node's number."""


def name_by_number(role: str, number: int) -> str:
    """Return the name of a trainer or validator for which no other is given, such as ``trainer-0``."""
    return f"{role}-{number}"


def name_nodes(process: str, numbers: Iterable[int], per_process: int = 1) -> list[str]:
    """Return the names of the nodes in one process.

    >>> name_nodes("flobc-trainer-3", [3])
    ['flobc-trainer-3']
    >>> name_nodes("flobc-trainer-3", [6, 7], per_process=2)
    ['flobc-trainer-3.6', 'flobc-trainer-3.7']
    >>> name_nodes("trainer-{index}", [6, 7], per_process=2)
    ['trainer-6', 'trainer-7']

    Args:
        process: The name of the process, or a pattern with ``{index}``.
        numbers: The numbers of its nodes, as in their key files.
        per_process: How many nodes a process runs at most. The last process may have fewer.

    Raises:
        UsageError: A name is invalid.
    """
    pattern = process if per_process == 1 or INDEX in process else f"{process}.{INDEX}"
    names = [pattern.replace(INDEX, str(number)) for number in numbers]
    for name in names:
        validate_name(name)
    return names


def list_process_names(name: str) -> list[str]:
    """Return the names that a node's process can have: the one that the node asked for, and that without its number.

    >>> list_process_names("flobc-trainer-3.6#2")
    ['flobc-trainer-3.6', 'flobc-trainer-3']
    """
    asked_name = get_asked_name(name)
    process, _, number = asked_name.rpartition(".")
    return [asked_name, process] if number.isdecimal() else [asked_name]
