"""Which model a study delivered before protocol 13."""


def delivers_unmeasured_last(version: int) -> bool:
    """Return whether a study delivers its last model if the last block states no loss (STUDY-20)."""
    return version >= 13
