"""Name the shards that are too small for BatchNorm, before a training fails or loses accuracy because of them."""

from collections.abc import Iterable, Mapping

from flobc.text.formatting import show_count

_FEWEST_EXAMPLES = 4
"""An MLP on the digits reached 79 % with batches of 4 or 8 examples, 71 % with 3, and 50 % with 2. With 1 it failed."""
_MAX_NAMED = 5
"""The warning only counts further shards, because a chain may have hundreds."""


def describe_small_shards(tensor_kinds: Iterable[str], sizes: Mapping[str, int]) -> str | None:
    """Return a warning if a model has running variances, and a shard has too few examples for them; otherwise None.

    Args:
        tensor_kinds: The ``kind`` of each of the model's tensors.
        sizes: The number of examples of each shard, by the name that the message gives it.
    """
    small_sizes = {name: size for name, size in sizes.items() if 0 < size < _FEWEST_EXAMPLES}
    if not small_sizes or "variance" not in tensor_kinds:
        return None

    clauses = [f"{name} has {show_count(size, 'example')}" for name, size in small_sizes.items()]
    if len(clauses) > _MAX_NAMED:
        clauses = [*clauses[:_MAX_NAMED], f"and {len(clauses) - _MAX_NAMED} more are as small"]
    return (
        f"The model has BatchNorm, but {', '.join(clauses)}. The statistics of so few examples are noise, and one row "
        f"of a table has none; give each shard at least {_FEWEST_EXAMPLES}, or use GroupNorm or LayerNorm."
    )
