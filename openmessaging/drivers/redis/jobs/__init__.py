"""The job table on Redis. Start reading at `table.py`; the rules themselves are in `lua/`."""
