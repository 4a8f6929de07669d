"""Reads, verifies, exports and rebuilds a stored chain. It knows nodes and adapters, but needs no torch."""
