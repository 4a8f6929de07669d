"""Trainer, validator and ledger as separate programs that communicate through Kafka, Redis and gRPC."""
