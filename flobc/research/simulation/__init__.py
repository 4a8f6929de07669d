"""Runs all nodes of a chain in one process. It knows nodes and attacks, but no experiment."""
