"""The program of one member of a federation, which runs the studies to which it has consented."""
