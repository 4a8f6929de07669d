"""Differential privacy in local training: DP-SGD, its accountant, and the secret seeds of its noise."""
