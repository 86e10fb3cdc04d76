"""Background jobs: their state and progress, and the modules that an app is put together from."""

from openmessaging.app.jobs.context import JobContext
from openmessaging.app.jobs.state import Job, JobState
from openmessaging.app.module import Module

__all__ = ["Job", "JobContext", "JobState", "Module"]
