"""Jobs in our own store. `docs/design/jobs.md` gives the reasons.

A worker's calls are in `attempts.py`, and need only the engine. All others, as in `lookups.py`, ask the index:
`indexer.py` follows a group's queues, `states.py` decides each job's state, and `database.py` keeps the rows.
As a state URL, the store has only the records of another system's jobs, which `keys.py` indexes by key.
"""
