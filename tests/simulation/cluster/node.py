"""A simulated machine, with a process that can be paused, killed and started again."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from openmessaging.ledger.raft import Core
from tests.simulation.cluster.events import NodeClock

if TYPE_CHECKING:
    from tests.simulation.cluster.cluster import Cluster

SAMPLE_SECONDS = 0.25
"""Between the looks of the server's watchdog at calls to the disk."""


class Node(ABC):
    """What faults and invariants need of a node at any level."""

    def __init__(self, cluster: Cluster[Any], name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.events = cluster.events
        self.random = cluster.random_for(name)
        self.clock = NodeClock(cluster.events)
        self.core: Core | None = None
        """None while the node is down or has failed."""
        self.up = False
        self.paused = False
        self.process = 0
        """Changes when the process ends, which cancels its steps."""
        self.sync_seconds = 0.002
        """A sync takes up to this long."""
        self.lacks_state = name in cluster.founders
        """Whether the others count on a vote that this node cannot give yet."""
        self.rolled_back = False
        """Whether it has ever lost state in a way that it cannot notice at the start."""
        self.stranger: str | None = None
        """What serves at its address while it is down: "single" for a single server, or another cluster's id."""
        self._hung_since: float | None = None
        self._blocked_calls: list[tuple[Callable[..., object], tuple[Any, ...]]] = []
        self._held: list[tuple[int, Callable[..., object], tuple[Any, ...]]] = []

    def __str__(self) -> str:
        core = self.core
        if core is None:
            return f"{self.name} {'has failed' if self.up else 'is down'}"
        log, role = core.log, f"recovering {core.role}" if core.recovering else core.role
        return (
            f"{self.name} is {role} in term {core.term}: entries {log.min_index()} to {log.max_index()}, synced "
            f"{log.durable_index()}, committed {core.commit_index}, voters {' '.join(core.membership.voters)}, "
            f"disk {core.disk}"
        )

    def start(self) -> None:
        """Start the process, unless it runs."""
        if not self.up:
            self.up, self.stranger = True, None
            self.cluster.note(self, "starts")
            self.step(self._open)

    def kill(self, *, power_loss: bool = False) -> None:
        """End the process at once. With the power, unsynced writes may be lost and the peers are not told."""
        if self.up:
            self.cluster.invariants.stopped(self)
            self.up = self.paused = False
            self.core = self._hung_since = None
            self._blocked_calls = []
            self.process += 1
            self.cluster.note(self, "loses power" if power_loss else "exits")
            if not power_loss:
                self.reset_connections()
        self._crash(power_loss)

    def shut_down(self) -> None:
        """Close what is open, and end the process. To be run as a step."""
        self.kill()

    def wipe(self) -> None:
        """Kill the process and replace the disk by an empty one."""
        self._forget()
        self._erase()

    def lose_end(self) -> None:
        """Kill the process, and take away the end of its log."""
        self._forget()
        self._cut_log()

    def put_back(self, files: Any, *, as_volume: bool = False) -> None:
        """Kill the process, and replace its files by a `copy`. A snapshot of the volume leaves no trace of that."""
        self._forget()
        self.rolled_back |= as_volume
        self._replace_files(files, as_volume)

    def _forget(self) -> None:
        self.kill()
        self.lacks_state = True
        self.cluster.invariants.wiped(self)

    def hang_reads(self, hang: bool) -> None:
        """Block the thread that serves clients in a read from the disk, or let it go on."""
        if hang and self.up and self._hung_since is None:
            self._hung_since = self.events.now
            self.after(SAMPLE_SECONDS, self._sample_disk_calls)
        elif not hang:
            calls, self._blocked_calls, self._hung_since = self._blocked_calls, [], None
            for action, arguments in calls:
                self.after(0, action, *arguments)

    def _sample_disk_calls(self) -> None:
        if self._hung_since is not None:
            self.after(SAMPLE_SECONDS, self._sample_disk_calls)
        self._report_disk_wait(0 if self._hung_since is None else self.events.now - self._hung_since)

    def call(self, action: Callable[..., object], *arguments: Any) -> None:
        """Schedule a client's call, which waits while a read hangs."""
        if self._hung_since is None:
            self.after(0, action, *arguments)
        else:
            self._blocked_calls.append((action, arguments))

    def pause(self) -> None:
        """Stop the process as SIGSTOP does. Its messages wait."""
        self.paused = self.up

    def resume(self) -> None:
        """Continue the process. Its threads wake in any order."""
        held, self._held, self.paused = self._held, [], False
        for step in held:
            self.events.after(self.random.random() * 0.001, self._step, *step)

    def reset_connections(self) -> None:
        """Make the peers see their connections to this node close, even if the links are cut."""
        for peer in self.cluster.nodes.values():
            if peer is not self:
                delay = self.cluster.network.latency * (1 + 2 * self.random.random())
                peer.after(delay, peer._disconnected, self.name)

    def step(self, action: Callable[..., object], *arguments: Any) -> None:
        """Run an action in the process, then check the invariants. Nothing happens while the node is down."""
        self._step(self.process, action, arguments)

    def after(self, seconds: float, action: Callable[..., object], *arguments: Any) -> None:
        """Schedule a step of the current process."""
        self.events.after(seconds, self._step, self.process, action, arguments)

    def _step(self, process: int, action: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        if process != self.process or not self.up:
            return
        if self.paused:
            self._held.append((process, action, arguments))
            return
        try:
            action(*arguments)
        except Exception:
            if process == self.process:  # what a dead process does while its stack unwinds is not real
                raise
        if process == self.process:
            self._finish_step()

    def _send(self, receiver: str, message: object, channel: int = 0, size: int = 0) -> None:
        peer, link = self.cluster.nodes[receiver], (self.name, receiver)
        arriving = partial(peer.step, peer._report_arrival, self.name)
        self.cluster.network.send(
            link, peer.step, peer._receive, self.name, message, channel=channel, size=size, arriving=arriving
        )

    # The process

    @abstractmethod
    def _open(self) -> None: ...

    @abstractmethod
    def _receive(self, sender: str, message: Any) -> None: ...

    @abstractmethod
    def _disconnected(self, peer: str) -> None: ...

    @abstractmethod
    def _report_arrival(self, sender: str, size: int) -> None: ...

    @abstractmethod
    def _report_disk_wait(self, seconds: float) -> None: ...

    @abstractmethod
    def cluster_id(self) -> str:
        """What the running node tells clients."""

    @abstractmethod
    def _finish_step(self) -> None:
        """Schedule what a step has made necessary, and check the invariants."""

    @abstractmethod
    def entry(self, index: int) -> object:
        """What must be equal in all copies of an entry; None if it cannot be read."""

    # The disk

    @abstractmethod
    def _crash(self, power_loss: bool) -> None: ...

    @abstractmethod
    def _erase(self) -> None: ...

    @abstractmethod
    def _cut_log(self) -> None: ...

    @abstractmethod
    def _replace_files(self, files: Any, as_volume: bool) -> None: ...

    @abstractmethod
    def copy(self) -> Any:
        """All its files as they are now."""

    @abstractmethod
    def bring_store(self) -> None:
        """Put the log of a former single node on the disk, before the first start."""

    @abstractmethod
    def kill_in_write(self, calls: int, *, power_loss: bool) -> None:
        """Arrange to `kill` the process inside one of its next calls to the disk; 0 cancels that."""

    @abstractmethod
    def fail_disk(self, calls: int, *, sync: bool) -> None:
        """Make one of the process's next writes or syncs fail."""

    @abstractmethod
    def fill_disk(self, full: bool) -> None:
        """Take all free space, or give it back."""

    # An operator's requests, to be run as steps. They may be refused.

    @abstractmethod
    def transfer(self, successor: str | None) -> None:
        """Hand leadership over."""

    @abstractmethod
    def add(self, member: str) -> None:
        """Add a member."""

    @abstractmethod
    def remove(self, member: str) -> None:
        """Remove a member."""

    @abstractmethod
    def snapshot(self) -> None:
        """Take a snapshot and drop the log before it."""
