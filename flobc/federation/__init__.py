"""Settings and a task become a genesis and shards, and a model becomes files."""
