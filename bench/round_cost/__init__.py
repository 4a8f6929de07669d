"""The CPU time of a simulated round, beside pfl-research."""
