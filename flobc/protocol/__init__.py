"""The rules as a pure state machine: records in, state and duties out. It knows no clock, disk or network.

It also uses no randomness or floating-point numbers.
"""
