"""A request and a task become the settings, the genesis and the shards of a new chain."""
