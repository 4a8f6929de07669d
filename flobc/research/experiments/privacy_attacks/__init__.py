"""The leakage laboratory: what each party of a chain can find out about the trainers' private examples."""
