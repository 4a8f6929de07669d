"""Writes a certified model with its card and its proof. It knows chains and tasks, but no service."""
