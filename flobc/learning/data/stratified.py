"""The earlier place of ``split_three_ways``, kept because tasks of users import it from here."""

from flobc.learning.data.partitioning import split_three_ways

__all__ = ["split_three_ways"]
