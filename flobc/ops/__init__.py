"""Tools for operators: start, stop, scale, examine and load-test a system, and replace a chain's validators."""
