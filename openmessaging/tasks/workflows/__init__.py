"""Workflows, which are chains and groups of jobs. `docs/design/workflows.md` gives the reasons.

`record.py` names the notes that make up a workflow's record, and `rules.py` decides what follows from the end of a job.
Neither does I/O. The other files read a record, and act on jobs that no worker has.
"""
