"""The trainer: follows a chain, trains on its own shard and publishes signed updates."""
