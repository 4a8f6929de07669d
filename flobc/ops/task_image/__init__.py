"""Builds one container image with a task's code, packages and pretrained weights, and the Helm values for it."""
