"""The machine on which a process runs: its limits, its memory, its cache folder, and worker processes."""
