"""Reads, splits and downloads data sets. It knows the task API, but no framework."""
