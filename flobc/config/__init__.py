"""Declares each parameter that users can set, once. It knows the protocol and the task API, but no node."""
