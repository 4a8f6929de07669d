"""Interfaces to the log, stores, other nodes and time. It knows the protocol, but no outside system."""
