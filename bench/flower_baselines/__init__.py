"""Baselines from Flower's repository, trained by Flower and on a chain."""
