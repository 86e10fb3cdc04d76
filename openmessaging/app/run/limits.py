"""The limits of a worker."""

from __future__ import annotations

from openmessaging.app.declare.declared import Declared
from openmessaging.runtime.arguments import count_of
from openmessaging.system.machine import cores

CHILDREN = (2, 16)
"""The bounds of the default, one child for each CPU. A container may see far more CPUs than it has memory for."""
OTHER_TASKS = 32


class Limits:
    """An app's limits as they are now, with their defaults. Raises `ErrorKind.BAD_ARGUMENT` for a wrong one."""

    def __init__(self, app: Declared) -> None:
        self.concurrency, self.max_jobs, self.max_memory = (
            None if (given := getattr(app, name)) is None else count_of(given, name, 1)
            for name in ("concurrency", "max_jobs", "max_memory")
        )
        cpus = cores()
        self.children = self.concurrency or min(max(cpus, CHILDREN[0]), CHILDREN[1])
        """The most calls in child processes."""
