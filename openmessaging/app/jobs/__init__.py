"""The state of jobs: the messages of a listener with `keep_results`. `docs/design/jobs.md` has the reasons."""
