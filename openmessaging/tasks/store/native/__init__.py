"""The job store of PostgreSQL and Redis, whose drivers offer a `JobTable`. Start reading at `store.py`."""
