"""Inputs and measuring tools that several benchmarks share."""
