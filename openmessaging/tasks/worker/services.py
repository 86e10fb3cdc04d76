"""`WorkerServices`: the parts of a worker that its attempts use."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from openmessaging.tasks.client import JobClient
from openmessaging.tasks.definition import TaskDefinition, TaskRegistry
from openmessaging.tasks.store.interface import JobQueue, JobStore
from openmessaging.tasks.worker.deadlocks import Deadlocks
from openmessaging.tasks.worker.execution import Executions, TaskHandler
from openmessaging.tasks.worker.gathering import Gathering
from openmessaging.tasks.worker.heartbeats import Heartbeats
from openmessaging.tasks.worker.log import JobLog
from openmessaging.tasks.worker.metrics import JobMetrics
from openmessaging.tasks.worker.outages import Outages
from openmessaging.tasks.worker.successors import Successors
from openmessaging.tasks.workflow import Workflow


@dataclass(frozen=True)
class WorkerServices:
    """What the attempts of one worker share."""

    client: JobClient
    store: JobStore
    queue: JobQueue
    tasks: TaskRegistry
    handler_of: Callable[[TaskDefinition], TaskHandler]
    has_middleware: bool
    gathering: Gathering
    executions: Executions
    deadlocks: Deadlocks
    heartbeats: Heartbeats
    outages: Outages
    successors: Successors
    log: JobLog
    metrics: JobMetrics
    worker_name: str

    def workflow(self) -> Workflow:
        """Return an empty workflow."""
        return self.client.workflow(self.tasks)
