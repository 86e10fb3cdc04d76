"""The handlers of Kafka's requests. Each file states the behaviour of its request; `table.py` lists them."""
