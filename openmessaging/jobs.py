"""Background jobs: their state and progress, state per key, and the modules that an app is put together from."""

from openmessaging.app.jobs.context import JobContext
from openmessaging.app.jobs.state import Job, JobState
from openmessaging.app.module import Module
from openmessaging.app.state import KeyState

__all__ = ["Job", "JobContext", "JobState", "KeyState", "Module"]
