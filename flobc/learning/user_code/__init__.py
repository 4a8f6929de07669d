"""Finds, hashes and imports users' tasks, attacks and rules. It knows no other part of ``learning``."""
