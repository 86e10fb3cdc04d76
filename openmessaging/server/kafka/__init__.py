"""The listener for Kafka's clients. Start at `connection.py`; `requests/` has a file for each request."""
