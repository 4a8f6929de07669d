"""The port between the protocol and any model, and its adapter for tasks. It knows data, but no framework."""
