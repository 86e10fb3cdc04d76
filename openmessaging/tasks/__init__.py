"""Tasks and their jobs. `openmessaging.jobs` has the public names, and `docs/design/jobs.md` the reasons.

To follow a job, read `task.py`, `submission.py`, `client.py`, `store/interface.py`, `worker/worker.py`,
`worker/attempt.py` and `handle.py`, in that order.
"""
