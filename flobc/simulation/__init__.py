"""All nodes of a chain in one process: real runs, simulations and experiments."""
