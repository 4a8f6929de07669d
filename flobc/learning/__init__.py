"""Turns any model and data set into a task. It knows the protocol's types, but no node, store or network."""
