"""The command line: data on stdout, messages on stderr. It may know every package, and none knows it."""
