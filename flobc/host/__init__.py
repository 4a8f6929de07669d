"""This machine's limits, memory, cache folder, servers and processes. It knows nothing about learning or chains."""
