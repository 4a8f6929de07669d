"""All nodes in one process: ``flobc run``, attacks and experiments. It knows the core and learning, but no site."""
