"""Runs many simulations with several seeds, and reports on them. It may know all of ``research``."""
