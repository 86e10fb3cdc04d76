"""Window jobs, which `App.window` declares. Start reading at `job.py`; `docs/design/streaming.md` gives the reasons."""
