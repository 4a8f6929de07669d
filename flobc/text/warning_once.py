"""Warnings that would otherwise be repeated in every round."""

import logging
from functools import cache

logger = logging.getLogger(__name__)


@cache
def warn_once(sentence: str) -> None:
    """Log a warning, unless this process has logged it before."""
    logger.warning("%s", sentence)
