"""Lets several organisations agree on a study and share its results. It may know everything but commands."""
