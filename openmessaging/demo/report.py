"""Reports from a worker process to its parent: one JSON document per line, through a pipe."""

from __future__ import annotations

import msgspec

from openmessaging.demo.data import Flight
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, error


class Plan(msgspec.Struct, frozen=True):
    """A worker's parameters, passed on its command line."""

    store: str
    """Directory; empty on another system."""
    flights: str
    """Queue of the flights."""
    late: str
    """Queue of the late ones."""
    total: int
    """Number of flights to send."""
    received: int
    """How many different ones were received before it started."""
    data: str | None
    """File of the flights; None: those of the package."""
    url: str | None = None
    """Another system, or the cluster that keeps its stores in the directory; None: the worker opens the directory."""


class Opened(msgspec.Struct, frozen=True, tag=True):
    """The worker has opened the store."""

    pid: int
    stored: int
    """Flights already in the queue; the sender continues from there."""
    waiting: int
    """Flights that the group has not acknowledged yet."""


class Sent(msgspec.Struct, frozen=True, tag=True):
    """A batch of flights was acknowledged by the store."""

    flights: int


class Received(msgspec.Struct, frozen=True, tag=True):
    """A member received a flight. Reported before the flight is handled."""

    member: int
    message_id: str
    flight: Flight
    again: bool = False
    """Whether it was reported before; set by the job."""


class Finished(msgspec.Struct, frozen=True, tag=True):
    """Everything was sent and acknowledged, the store is closed."""


class Failed(msgspec.Struct, frozen=True, tag=True):
    """The worker failed."""

    code: int
    reason: str
    next_step: str = ""
    kind: ErrorKind | None = None

    def exception(self) -> OMSRuntimeException:
        """The same as an exception."""
        return error(self.code, self.reason, next_step=self.next_step, kind=self.kind)


class Begun(msgspec.Struct, frozen=True, tag=True):
    """Reported by the job: the queues exist."""

    total: int
    flights: str
    late: str
    store: str


class Killed(msgspec.Struct, frozen=True, tag=True):
    """Reported by the job: the worker got SIGKILL."""

    pid: int
    received: int


class Drained(msgspec.Struct, frozen=True, tag=True):
    """Reported by the job: messages of the late queue were read."""

    late: int


class Started(msgspec.Struct, frozen=True, tag=True):
    """Reported on a cluster: its nodes are up."""

    nodes: int
    url: str
    leader: str


class LeaderKilled(msgspec.Struct, frozen=True, tag=True):
    """Reported on a cluster: the leader got SIGKILL."""

    node: str
    received: int


class Elected(msgspec.Struct, frozen=True, tag=True):
    """Reported on a cluster: another node serves clients."""

    node: str
    seconds: float
    """Since the kill."""
    killed: str


Report = Opened | Sent | Received | Finished | Failed
Step = Report | Begun | Killed | Drained | Started | LeaderKilled | Elected
"""Any progress event."""
