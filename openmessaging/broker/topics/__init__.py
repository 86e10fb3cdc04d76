"""Queues as Kafka's topics: producing, reading by offset and time, and committed offsets."""
