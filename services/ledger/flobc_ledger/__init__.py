"""The ledger: records certified blocks in Redis and serves them over gRPC."""
