"""How many validators must agree, and how many may fail (CHAIN-5)."""


def get_quorum(num_validators: int) -> int:
    """Return the quorum, floor(2n/3) + 1. Any two quorums of n validators share more than n/3 of them (CHAIN-5)."""
    return 2 * num_validators // 3 + 1


def get_fault_tolerance(num_validators: int) -> int:
    """Return how many validators may lie or be offline while the chain still makes blocks: n - quorum(n) (CHAIN-5)."""
    return num_validators - get_quorum(num_validators)
