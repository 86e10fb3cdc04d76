from tests.broker.jobs.conftest import jobs, open_jobs

__all__ = ["jobs", "open_jobs"]
