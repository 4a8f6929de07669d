"""Runs all nodes in one process, attacks them and compares results. It knows the core and learning, but no site."""
