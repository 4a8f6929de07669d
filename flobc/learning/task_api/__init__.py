"""The interface between FLoBC and a task. It knows the protocol's types, but no framework or data format."""
