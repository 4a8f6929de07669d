"""The benchmark of rounds between organisations: ``python -m bench.wide_area``."""
