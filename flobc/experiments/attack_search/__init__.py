"""Search the options of attacks for the worst case of one chain (docs/research/attack-search.md)."""
