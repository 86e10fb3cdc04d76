"""A node that runs a `Replica` on a simulated disk, with events in place of the threads of `ledger/node.py`."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from openmessaging.ledger import messages
from openmessaging.ledger.config import ClusterConfig
from openmessaging.ledger.raft import Message
from openmessaging.ledger.replica import Replica
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.storage.files import contents
from openmessaging.storage.segment.format import SEGMENT_HEADER_BYTES, SUFFIX
from tests.simulation.broker import CAPACITY, ROOT
from tests.simulation.cluster.cluster import Cluster
from tests.simulation.cluster.node import Node
from tests.simulation.cluster.process_disk import ProcessDisk

SEGMENT_BYTES = 16 << 10
POLL_SECONDS = 0.1
REQUEST_SECONDS = 0.2
"""How long the operator waits for an answer."""


class ReplicaNode(Node):
    """What the levels of log and broker share. Each adds a state machine."""

    replica: Replica
    disk: ProcessDisk

    def __init__(self, cluster: Cluster[Any], name: str) -> None:
        super().__init__(cluster, name)
        self._erase()
        self.supervised = True
        """Whether the process is restarted after its disk has failed."""
        self.disk_was_faulty = False
        """Whether the process has an excuse for errors of its storage."""
        self._power_loss = False
        self._was_cut = False

    def _open(self) -> None:
        settings = self.cluster.settings
        peers = {name: _address(name) for name in self.cluster.founders}
        self._due: set[Callable[[], None]] = set()
        self._tick_at = inf
        try:
            replica = self.replica = Replica(
                ClusterConfig("simulation", peers, settings.preferred, settings.election_timeout),
                self.name,
                ROOT,
                disk=self.disk,
                clock=self.clock,
                random=self.random,
                send=partial(self._transmit, self.process),
                wait=partial(self._wait, self.process),
                segment_bytes=SEGMENT_BYTES,
                retain_bytes=self.random.choice((0, 0, 1 << 30)),
            )
            self._open_state_machine()
        except OMSRuntimeException as failure:
            if self.up and self._was_cut and not isinstance(failure.__cause__, OSError) and failure.code == 1501:
                self.cluster.note(self, "refuses to start", f"({failure.reason})")
                self.wipe()  # as the error says
                self.events.after(0, self.start)
            elif self.up:
                self._failed(failure)
                self.kill()
        if self.up:
            self._was_cut = False
            self.core, self._log = replica.core, replica.log
            replica.core.settings = settings  # with smaller batches
            replica.on_work = partial(self._soon, self._work)
            replica.on_change = partial(self._soon, self._apply)
            self._poll()

    @abstractmethod
    def _open_state_machine(self) -> None: ...

    @abstractmethod
    def _apply(self) -> None:
        """Let the state machine follow the replica."""

    def shut_down(self) -> None:
        """Close the replica, and end the process."""
        self.replica.close()
        super().shut_down()

    def _failed(self, failure: OMSRuntimeException) -> None:
        if not self.disk_was_faulty:
            raise AssertionError(f"needless failure: {self.name} stopped on a sound disk: {failure}") from failure
        self.cluster.note(self, "fails", f"({failure.reason})")
        self.core = None

    # In place of threads

    def _soon(self, task: Callable[[], None]) -> None:
        """Wake the thread that does a task."""
        if task not in self._due:
            self._due.add(task)
            self.after(self.random.random() * self.sync_seconds, self._do, task)

    def _do(self, task: Callable[[], None]) -> None:
        self._due.discard(task)
        task()

    def _poll(self) -> None:
        self.after(POLL_SECONDS, self._poll)
        self.replica.tick()
        self._work()
        if self.up:
            self._apply()

    def _tick(self, deadline: float) -> None:
        if deadline == self._tick_at:
            self._tick_at = inf
            self.replica.tick()

    def _work(self) -> None:
        replica, was_ready = self.replica, self.replica.snapshot_ready
        if replica.work() and replica.work():
            self._soon(self._work)
        if replica.snapshot_ready and not was_ready:
            self.cluster.note(self, "has received a snapshot")

    def _wait(self, process: int, done: Callable[[], bool], seconds: float) -> bool:
        """Block a caller while the whole cluster goes on. A caller that blocks later returns first."""
        replica = self.replica
        if process == self.process:
            self.after(0, bool)  # to finish the step so far
            try:
                self.events.run_until(lambda: process != self.process or done(), seconds)
                self.events.run_until(lambda: process != self.process or not self.paused, inf)
            except Exception:  # the events raise it again; the product must not take it for its own
                self.cluster.end_timeline()
                self.kill()
        if process != self.process:
            replica.close()
        return done()

    def _finish_step(self) -> None:
        replica, core = self.replica, self.core
        if core is None:
            return
        if replica.failure is not None:
            self._failed(replica.failure)
            if self.supervised:
                self.after(1.0, self._restart)
            return
        if replica.log is not self._log:
            self._log = replica.log
            self.cluster.note(self, "installs a snapshot", f"up to index {replica.log.max_index()}")
        self.cluster.invariants.check(self, core)
        if replica.needs_sync:
            self._soon(replica.sync)
        deadline = core.next_deadline()
        if deadline < self._tick_at and (left := deadline - self.clock.monotonic()) <= POLL_SECONDS:
            self._tick_at = deadline
            self.after(max(0, left) + 1e-6, self._tick, deadline)

    def _restart(self) -> None:
        self.kill()
        self.events.after(0, self.start)

    # The network

    def _transmit(self, process: int, receiver: str, channel: int, parts: list[bytes]) -> None:
        if process != self.process:
            return
        data = b"".join(parts)
        message = messages.decode(data).message
        if isinstance(message, Message) and self.core is not None and self.replica.failure is None:
            self.lacks_state &= self.core.recovering
            try:
                self.cluster.invariants.check(self, self.core)  # now, as the process may not survive this step
                self.cluster.invariants.sent(self, receiver, message)
            except AssertionError as violation:
                self.events.failure = self.events.failure or violation
        self._send(receiver, data, channel, len(data))

    def _receive(self, sender: str, message: bytes) -> None:
        self.replica.receive(sender, message)

    def _disconnected(self, peer: str) -> None:
        self.replica.disconnected(peer)

    def _report_arrival(self, sender: str, size: int) -> None:
        self.replica.report_arrival(sender, size)

    def cluster_id(self) -> str:
        """The id in its status."""
        return self.replica.status().cluster_id

    # The disk

    def _report_disk_wait(self, seconds: float) -> None:
        self.replica.report_disk_wait(seconds)

    def _cut_log(self) -> None:
        """Shorten, zero, garble or delete the last segment, after the system has written everything back."""
        disk, random, self._was_cut = self.disk, self.random, True
        with disk.without_faults():
            disk.put_back(disk.fork(), same_ids=True)
            path = f"{ROOT}/log/{max(name for name in disk.list(f'{ROOT}/log') if name.endswith(SUFFIX))}"
            end = max(len(contents(disk, path).rstrip(b"\0")), SEGMENT_HEADER_BYTES)
            at, file = random.randint(SEGMENT_HEADER_BYTES, end), disk.open(path)
            match random.choice(("shorter", "shorter", "zeroed", "zeroed", "garbled", "missing")):
                case "shorter":
                    file.truncate(at)
                case "zeroed":
                    file.write_at(at, [bytes(end - at)])
                case "garbled":
                    file.write_at(at, [random.randbytes(end - at)])
                case "missing":
                    disk.remove(path)
            disk.put_back(disk.fork(), same_ids=True)

    def copy(self) -> SimulatedDisk:
        """A fork of its disk."""
        return self.disk.fork()

    def _replace_files(self, files: SimulatedDisk, as_volume: bool) -> None:
        with self.disk.without_faults():
            self.disk.put_back(files, same_ids=as_volume)

    def entry(self, index: int) -> object:
        """Kind, position and body of an entry."""
        try:
            entry = self.replica.log.get(index)
        except OMSRuntimeException:
            if not self.disk_was_faulty:
                raise
            return None
        return entry.kind, entry.position, entry.body

    def _crash(self, power_loss: bool) -> None:
        self.disk = self.disk.end_process(power_loss=power_loss)
        self.disk_was_faulty = self.disk.capacity_bytes < CAPACITY

    def _erase(self) -> None:
        self.disk = ProcessDisk(self.random, self._stop_in_write)

    def kill_in_write(self, calls: int, *, power_loss: bool) -> None:
        """Arrange to be killed in a write, sync, rename or other change of the disk."""
        self.disk.kill_in, self._power_loss = calls, power_loss

    def _stop_in_write(self) -> None:
        self.cluster.note(self, "stops inside a write", f"(after {self.disk.lines[-1]})" if self.disk.lines else "")
        self.kill(power_loss=self._power_loss)

    def fail_disk(self, calls: int, *, sync: bool) -> None:
        """Make one of the next writes or syncs fail."""
        self.disk_was_faulty = True
        if sync:
            self.disk.fail_sync_in = calls
        else:
            self.disk.fail_write_in = calls

    def fill_disk(self, full: bool) -> None:
        """Let no file grow, or allow it again."""
        self.disk_was_faulty |= full
        self.disk.capacity_bytes = 0 if full else CAPACITY

    # The operator

    def transfer(self, successor: str | None) -> None:
        """Hand leadership over."""
        with suppress(OMSRuntimeException):
            self.replica.transfer(successor, REQUEST_SECONDS)

    def add(self, member: str) -> None:
        """Add a member."""
        with suppress(OMSRuntimeException):
            self.replica.add(member, _address(member), timeout=REQUEST_SECONDS)

    def remove(self, member: str) -> None:
        """Remove a member, now or not at all: later there may be too few voters."""
        with suppress(OMSRuntimeException):
            self.replica.remove(member, 0)


def _address(name: str) -> str:
    return f"{name}.invalid:1"
