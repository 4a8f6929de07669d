"""Search the options of attacks for the worst case of one chain (`flobc docs attack-search`)."""
