"""DP-SGD, its accountant, and the secret seeds of its noise. It knows the task API, but no data format."""
