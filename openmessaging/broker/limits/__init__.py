"""The limits of tasks, by the rules in `spec/job-limits.md`. Start with `state.py` and `lanes.py`."""
