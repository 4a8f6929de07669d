"""Starts, stops, scales, diagnoses and load-tests systems. It may know everything but studies and commands."""
