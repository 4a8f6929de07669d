"""Experiments: many simulations with several seeds, and a report about them."""
