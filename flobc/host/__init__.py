"""This machine's limits, memory, cache folder and worker processes. It knows nothing about learning or chains."""
