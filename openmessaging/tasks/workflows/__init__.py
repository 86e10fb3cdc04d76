"""Workflows, which are chains and groups of jobs. `docs/design/workflows.md` gives the reasons.

`rules.py` decides what follows from the end of a job, without I/O. The other files act on jobs that no worker has, and
read a workflow's record, whose notes `model/jobs/workflow_record.py` names.
"""
