"""The validator: scores updates on its own shard, votes, aggregates and seals."""
