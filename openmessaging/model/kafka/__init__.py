"""Kafka's batches and errors, and how its records and our messages correspond."""
