"""Search the attack options for the worst case of one chain (`flobc docs attack-search`)."""
