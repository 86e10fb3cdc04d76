"""`WorkerServices`: the parts of a worker that its attempts use."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from openmessaging.tasks.client import JobClient
from openmessaging.tasks.definition import TaskDefinition, TaskRegistry
from openmessaging.tasks.store.interface import JobQueue, JobStore
from openmessaging.tasks.worker.deadlocks import Deadlocks
from openmessaging.tasks.worker.execution import Executions, TaskHandler
from openmessaging.tasks.worker.gathering import Gathering
from openmessaging.tasks.worker.heartbeats import Heartbeats
from openmessaging.tasks.worker.held import HeldDeliveries
from openmessaging.tasks.worker.log import JobLog
from openmessaging.tasks.worker.metrics import JobMetrics
from openmessaging.tasks.worker.outages import Outages
from openmessaging.tasks.worker.screening import Screening
from openmessaging.tasks.worker.slots import AttemptSlots
from openmessaging.tasks.worker.successors import Successors
from openmessaging.tasks.workflows.control import JobControl
from openmessaging.tasks.workflows.rules import Workflow

if TYPE_CHECKING:
    from openmessaging.tasks.store.emulated.runs import Runs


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
    runs: Runs | None
    can_claim_ahead: bool
    """See `JobSubscription.can_claim_ahead`."""
    can_delay_uncounted: bool
    """See `JobSubscription.can_delay_uncounted`."""
    held: HeldDeliveries
    slots: AttemptSlots
    control: JobControl
    screening: Screening
    successors: Successors
    log: JobLog
    metrics: JobMetrics
    worker_name: str

    def workflow(self) -> Workflow:
        """Return an empty workflow."""
        return self.client.workflow(self.tasks)
