"""Calls Flower apps: the only package that imports flwr."""
