"""Aggregation rules: compute the next model from the current one and weighted updates."""
