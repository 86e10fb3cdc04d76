"""The state that the emulations of all clients share, kept in a queue of the system itself.

The queue has one partition and is the log of `replica.py`. To change the state, a client appends a record and reads up
to it. Snapshots in the same log let the system delete its beginning.

A driver takes part if it has BROWSE and ADMIN, and its retention is not limited. These members are optional:

- `logs`: the object that has `Logs`' methods, if that is not the driver itself. - `trim_before(queue, offset)`: deletes
older messages. Without it, the queue gets `retention_bytes`. - `tail(queue, offset, max_messages, wait)`: reads, and
waits cheaply at the end. Without it, the log is polled. It raises `Code.DESTINATION_NOT_FOUND` if the queue that it
read before is lost, even if there is a new one.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from typing import Any, Protocol

from openmessaging.drivers.checking import TIME_LIMIT
from openmessaging.drivers.emulation.layer import outline
from openmessaging.drivers.emulation.replica import SNAPSHOT_AFTER_BYTES, GapError, Replica, View, decoded, encoded
from openmessaging.model.batch import HOLE, PRODUCER_BITS, encode, encode_shared
from openmessaging.model.driver.checking import NotChecked, Problem, Use
from openmessaging.model.driver.replay import Delivery, contents
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSSecurityException, bad_argument, error
from openmessaging.model.formats.stored import SHARED_STATE
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability, Driver, OutgoingBatch, Placement, QueueInfo, Traits
from openmessaging.system.attempts import Attempts
from openmessaging.system.clock import SystemClock
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.emulation")

STATE_QUEUE = "oms-state"
"""The log for state that changes rarely: settings, schedules, owners."""
COMMITS_QUEUE = "oms-commits"
"""The log for state that changes with each message: transactions and deduplication."""
STATE_QUEUES = (STATE_QUEUE, COMMITS_QUEUE)
MAX_STATE_BYTES = 32 << 20
RETENTION_BYTES = 8 * MAX_STATE_BYTES
"""Room for the last whole snapshot, the changes since, and snapshots whose authors died."""
MAX_AGE = 0.5
"""The maximum staleness of a read, in seconds."""
_MAX_RECORD_BYTES = 512 << 10
_READ_AT_ONCE = 500
_TIMEOUT = 30.0
"""Seconds within which a record that was stored must be readable."""
_TAIL_WAIT = 15.0
"""The length of one read of `SharedState.follow`, in seconds."""
_NOTHING_SHARED = encode_shared({})


class Logs(Protocol):
    """The methods of a driver that shared state needs."""

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue."""

    async def describe_queue(self, name: str) -> QueueInfo:
        """Return a queue's offsets, without creating it."""

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store batches."""

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read from an offset."""


def keeps_for_ever(driver: Driver) -> bool:
    """Return whether a system's queues can keep their messages without a time limit."""
    return driver.traits.retention in ("settings", "groups")


def state_obstacle(driver: Driver) -> str | None:
    """Return why a system cannot hold shared state, as a clause; None if it can."""
    browses = hasattr(driver, "logs") or {Capability.BROWSE, Capability.ADMIN} <= driver.capabilities
    if (browses or driver.traits.browses_kept_queues) and keeps_for_ever(driver):
        return None
    return "it has no queue that all clients can read in one order and that keeps its messages without a time limit"


def offers_browsing(driver: Driver) -> bool:
    """Return whether a driver browses, or can with an option. One that cannot has reasons: Amazon MQ loses streams."""
    return Capability.BROWSE in driver.capabilities or Capability.BROWSE in driver.enabled_by


def shared_state(driver: Driver, queue: str = STATE_QUEUE) -> SharedState:
    """Return a driver's one `SharedState` in a queue. Does no I/O."""
    states: dict[str, SharedState] = vars(driver).setdefault("_shared_states", {})
    if queue not in states:
        states[queue] = SharedState(getattr(driver, "logs", driver), queue, driver.max_body_bytes)
    return states[queue]


class SharedState:
    """Keys and values that all clients of a system share. The first update creates its queue; reads create nothing."""

    def __init__(
        self,
        logs: Logs,
        queue: str,
        max_body_bytes: int,
        now_ms: Callable[[], int] = SystemClock().now_ms,  # noqa: B008 - it has no state
        snapshot_after_bytes: int = SNAPSHOT_AFTER_BYTES,
    ) -> None:
        self.queue = queue
        self.now_ms = now_ms
        self.record_bytes = min(max_body_bytes * 3 // 4, _MAX_RECORD_BYTES)
        """The size limit of one update, including the keys that it reads and writes."""
        self._logs = logs
        self._snapshot_after_bytes = snapshot_after_bytes
        self._producer_id = secrets.randbits(PRODUCER_BITS)
        self._sequence = 0
        self._ids = count()
        self._id_prefix = secrets.token_bytes(8)
        self._replica: Replica | None = None
        """None while the queue is missing or unread."""
        self._read_at = -MAX_AGE
        """The event loop's time when the replica was last up to date."""
        self._followed: Replica | None = None
        """The replica for whose next record `follow` is waiting."""
        self._lock = asyncio.Lock()
        """Held while the log is read or written."""
        self._unsent: list[tuple[bytes, bytes]] = []
        self._outcomes: dict[bytes, asyncio.Future[bool]] = {}
        self._writer: asyncio.Task[None] | None = None
        self._warned = False

    @property
    def exists(self) -> bool:
        """Whether the last read found the queue."""
        return self._replica is not None

    def new_id(self) -> bytes:
        """Return an id that no other client has."""
        return self._id_prefix + next(self._ids).to_bytes(5, "big")

    async def get(self, key: str, fresh: bool = False) -> bytes | None:
        """Return a value as of at most `MAX_AGE` ago; with `fresh`, as of now, which costs a write."""
        return (await self.view(fresh)).get(key)

    async def scan(self, prefix: str, fresh: bool = False) -> dict[str, bytes]:
        """Return the values of the keys under a prefix that contains a slash, as `get` does."""
        return (await self.view(fresh)).scan(prefix)

    async def view(self, fresh: bool = False, max_age: float = MAX_AGE) -> View:
        """Return the state for reading, as `get` does. It is empty for an account that may not read the queue."""
        try:
            replica = await self._current(0.0 if fresh and self._replica is None else max_age)
        except OMSSecurityException as refusal:
            if self._replica is not None:
                raise
            if not self._warned:
                logger.warning(
                    "emulations treat %s as empty, because this account cannot read it: %s", self.queue, refusal
                )
            replica, self._warned, self._read_at = None, True, asyncio.get_running_loop().time()
        if fresh and replica is not None:
            await self.update(lambda _: None)
        return View(self._replica or replica or Replica(), self.now_ms())

    async def update[T](self, decide: Callable[[View], T]) -> T:
        """Run `decide`, apply its writes atomically, and return its result. It is retried if what it read has changed.

        If it raises OMSRuntimeException, nothing is written, and the error is raised once its reads are confirmed.
        Raises the system's errors; after an indefinite one, the writes may still take effect.
        """
        while True:
            replica = await self._current(MAX_AGE) or await self._create()
            view = View(replica, self.now_ms())
            try:
                result = decide(view)
                self._check_room(replica, view)
            except OMSRuntimeException:
                view.writes.clear()
                if await self._propose(view):
                    raise
            else:
                if await self._propose(view):
                    return result

    async def follow(self) -> None:
        """Apply records as they arrive, until cancelled. Reads that accept `MAX_AGE` then cost no request.

        It returns if the driver or the account cannot wait for records.
        """
        tail = getattr(self._logs, "tail", None)
        if tail is None:
            return

        attempts = Attempts(first=1.0, longest=_TAIL_WAIT)
        while True:
            try:
                while (replica := self._replica) is not None:
                    self._followed = replica
                    deliveries = await tail(self.queue, replica.offset, _READ_AT_ONCE, _TAIL_WAIT)
                    attempts.reset()
                    async with self._lock:
                        if replica is self._replica and not self._apply(replica, _records_of(deliveries)):
                            await self._load()
            except OMSRuntimeException as failure:  # Readers ask the system again, and report it.
                logger.debug("new messages of %s cannot be read at present: %s", self.queue, failure)
                if failure.code == Code.FORBIDDEN:
                    return

                if failure.code == Code.DESTINATION_NOT_FOUND:
                    async with self._lock:
                        self._replica, self._read_at = None, -MAX_AGE
            finally:
                self._followed = None

            await attempts.pause()

    async def problems(self, driver: Driver) -> list[Problem]:
        """Report the missing permissions and other problems of this account with the state's queue."""
        if driver is not self._logs:
            step = "Make sure that the account may create, read and write it"
            return [NotChecked.of(f"{self.queue} (the driver keeps it apart from its queues)", step)]

        try:
            info = await asyncio.wait_for(outline(self._logs, self.queue), TIME_LIMIT)
        except OMSRuntimeException, TimeoutError:  # It is missing, or the check says what else is wrong.
            return await driver.check_uses([Use(self.queue, sends=True, settings=self._settings())])

        found = await driver.check_uses([Use(self.queue, sends=True)])  # Its settings are never changed.
        if info.partitions != 1:
            refusal = self._wrong_partitions(info)
            found.append(Problem(refusal.reason, refusal.next_step))
        if age := info.config.get("retention_age"):
            reason = f"{self.queue} deletes messages after {age / 86_400:g} days, which can lose the emulations' state"
            step = "Remove its age limit, or use a system that needs no emulation"
            found.append(Problem(reason, step, fatal=False))
        return found

    def _wrong_partitions(self, info: QueueInfo) -> OMSRuntimeException:
        text = f"the queue {self.queue} has {info.partitions} partitions, and the emulations need exactly one"
        return bad_argument(text, next_step=f"Delete {self.queue}: it is then created again with the right settings")

    async def close(self) -> None:
        """Stop writing; updates in progress fail. A later call starts anew, so each user of the state may close it."""
        if self._writer is not None:
            self._writer.cancel()
            await asyncio.wait([self._writer])
            self._writer = None
        self._unsent.clear()
        self._fail(list(self._outcomes), self._unknown("the access point was closed"))

    def _check_room(self, replica: Replica, view: View) -> None:
        if view.growth_bytes > 0 and replica.size_bytes + view.growth_bytes > MAX_STATE_BYTES:
            text = f"the emulations' state in {self.queue} has reached its limit of {MAX_STATE_BYTES >> 20} MiB"
            step = "Shorten deduplication windows, commit less at once, or use a system that needs no emulation"
            raise error(Code.STORAGE_SERVICE_BUSY, text, next_step=step, kind=ErrorKind.LIMIT_REACHED)

    # Reading

    async def _current(self, max_age: float) -> Replica | None:
        is_followed = self._replica is not None and self._replica is self._followed
        if is_followed and max_age >= MAX_AGE:
            return self._replica

        clock = asyncio.get_running_loop().time
        wanted = clock() - max_age
        if self._read_at <= wanted:
            async with self._lock:
                if self._read_at <= wanted:
                    await self._catch_up()
                    self._read_at = clock()
        return self._replica

    async def _catch_up(self) -> None:
        began_ms = self.now_ms()
        try:
            if self._replica is None:
                await self._load()
            else:
                while await self._read(0.0) and self._replica is not None and self._replica.latest_ms < began_ms:
                    pass
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_NOT_FOUND:
                raise
            self._replica = None

    async def _load(self) -> None:
        """Replay the log from its newest snapshot, to which its last record points."""
        self._replica = None
        info = await outline(self._logs, self.queue)
        if info.partitions != 1:
            raise self._wrong_partitions(info)
        first, end = info.offsets[0]
        last = await self._last_records(end) if end > first else []
        pointer = max((record.seen.base for _, data in last if (record := decoded(data)) is not None), default=0)
        for base in (pointer, max(first, 1)):  # fall back to the first complete snapshot
            replica, outcomes = await self._replay(base, first, end)
            if replica.ready and not replica.headless:
                break
        else:
            logger.warning("%s has lost its first messages: the emulations go on without their state", self.queue)
            replica, outcomes = await self._replay(0, first, end)
        self._replica = replica
        self._decided(outcomes)

    async def _last_records(self, end: int) -> list[tuple[int, bytes]]:
        found = await self._records(end - 1, 0.0)
        if not found and (read_before := getattr(self._logs, "read_before", None)) is not None:  # offsets have gaps
            delivery = await read_before(self.queue, 0, end)
            return [] if delivery is None else list(_bodies(delivery))
        return found

    async def _replay(self, base: int, first: int, end: int) -> tuple[Replica, list[tuple[bytes, bool]]]:
        replica = Replica(base, self._snapshot_after_bytes)
        outcomes: list[tuple[bytes, bool]] = []
        while end > (offset := max(replica.offset, first)) and (records := await self._records(offset, 2.0)):
            for each in records:
                outcomes += [found for found in replica.read(*each, check=False) if found[0] in self._outcomes]
        return replica, outcomes

    async def _read(self, wait: float) -> bool:
        """Apply the next records, and return whether there were any."""
        if (replica := self._replica) is not None:
            records = await self._records(replica.offset, wait)
            if self._apply(replica, records):
                return bool(records)
        await self._load()
        return False

    def _apply(self, replica: Replica, records: list[tuple[int, bytes]]) -> bool:
        """Apply records to a replica. Returns False if it must be loaded again."""
        try:
            for offset, data in records:
                self._decided(replica.read(offset, data))
        except GapError:
            return False
        return True

    async def _records(self, offset: int, wait: float) -> list[tuple[int, bytes]]:
        return _records_of(await self._logs.read(self.queue, 0, offset, _READ_AT_ONCE, wait))

    def _decided(self, outcomes: list[tuple[bytes, bool]]) -> None:
        for change_id, applied in outcomes:
            outcome = self._outcomes.pop(change_id, None)
            if outcome is not None and not outcome.done():
                outcome.set_result(applied)

    # Writing

    def _settings(self) -> dict[str, Any]:
        limit = {} if hasattr(self._logs, "trim_before") else {"retention_bytes": RETENTION_BYTES}
        traits = getattr(self._logs, "traits", Traits())
        return {"retention": "keep", **(traits.log_settings or {}), **limit}

    async def _create(self) -> Replica:
        async with self._lock:
            await self._catch_up()
            if self._replica is None:
                try:
                    await self._logs.create_queue(self.queue, 1, self._settings())
                except OMSRuntimeException as failure:
                    if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                        raise failure.located(f"the emulations need the queue {self.queue}") from failure
            attempts = Attempts(_TIMEOUT)
            while self._replica is None:
                await self._catch_up()
                if self._replica is None and not await attempts.pause():  # not every node knows of a new queue at once
                    raise error(Code.SERVICE_NOT_AVAILABLE, f"the queue {self.queue} was created, but cannot be found")
            return self._replica

    async def _propose(self, view: View) -> bool:
        change = view.change(self.new_id())
        data = encoded(change)
        if len(data) > self.record_bytes:
            text = f"a change to the emulations' state has {len(data):,} bytes, but the limit is {self.record_bytes:,}"
            raise error(
                Code.BAD_PARAMETER, text, next_step="Acknowledge fewer messages at once", kind=ErrorKind.TOO_LARGE
            )
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[bool] = loop.create_future()
        self._outcomes[change.id] = outcome
        self._unsent.append((change.id, data))
        if self._writer is None or self._writer.done():
            self._writer = supervise("state-writer", self._write_all)
        return await outcome

    async def _write_all(self) -> None:
        """Write the changes of all waiting updates together."""
        while self._unsent:
            async with self._lock:
                changes, self._unsent = dict(self._unsent), []
                try:
                    await self._write(changes)
                except OMSRuntimeException as failure:
                    self._fail(list(changes), failure)
                except Exception as failure:
                    self._fail(list(changes), self._unknown(f"{type(failure).__name__}: {failure}"))
                    raise
                if self._replica is not None and self._replica.snapshot_due_by in changes:
                    await self._write_snapshot(self._replica)

    async def _write(self, changes: dict[bytes, bytes]) -> None:
        clock = asyncio.get_running_loop().time
        try:
            placement = await self._append(list(changes.values()))
        except OMSRuntimeException as failure:
            self._read_at = -MAX_AGE  # the queue may be gone
            self._followed = None
            if len(changes) > 1 and not failure.indefinite:  # some may have been stored
                raise self._unknown(failure.reason, failure.next_step) from failure
            raise
        began = clock()
        if self._replica is not None and 0 <= placement.base_offset < self._replica.offset:
            self._replica = None  # the queue was recreated or truncated
        try:
            while not self._outcomes.keys().isdisjoint(changes):
                if clock() - began > _TIMEOUT:
                    self._replica, self._read_at = None, -MAX_AGE
                    raise error(Code.REQUEST_TIMEOUT, f"it was not read back within {_TIMEOUT:.0f} s")
                await self._read(1.0)
        except OMSRuntimeException as failure:
            raise self._unknown(failure.reason, failure.next_step) from failure
        self._read_at = began

    async def _append(self, bodies: list[bytes]) -> Placement:
        first, self._sequence = self._sequence, self._sequence + len(bodies)
        batch = encode(
            [Record(body) for body in bodies],
            shared=_NOTHING_SHARED,
            born_ms=self.now_ms(),
            producer_id=self._producer_id,
            first_sequence=first,
        )
        return (await self._logs.send([OutgoingBatch(self.queue, 0, batch)]))[0]

    async def _write_snapshot(self, replica: Replica) -> None:
        try:
            for part in replica.snapshot(self.new_id(), self.record_bytes):
                await self._append([encoded(part)])
            if replica.base and (trim := getattr(self._logs, "trim_before", None)) is not None:
                await trim(self.queue, replica.base)  # clients that load now start from the snapshot before this one
        except OMSRuntimeException as failure:
            logger.warning("a snapshot in %s failed, and is tried again later: %s", self.queue, failure)

    def _unknown(self, reason: str, next_step: str = "") -> OMSRuntimeException:
        text = f"a change to the emulations' state in {self.queue} may or may not have been made: {reason}"
        return error(Code.FLUSH_TO_DISK_TIMED_OUT, text, next_step=next_step)

    def _fail(self, change_ids: list[bytes], failure: OMSRuntimeException) -> None:
        for change_id in change_ids:
            outcome = self._outcomes.pop(change_id, None)
            if outcome is not None and not outcome.done():
                outcome.set_exception(failure)


def _records_of(deliveries: Sequence[Delivery]) -> list[tuple[int, bytes]]:
    return [each for delivery in deliveries for each in _bodies(delivery)]


def _bodies(delivery: Delivery) -> Iterator[tuple[int, bytes]]:
    records = contents(delivery)[2]
    for place in range(delivery.first, delivery.last):
        if records[place] is not HOLE:
            SHARED_STATE.check_message(records[place], delivery.destination)
            yield delivery.base_offset + place, bytes(records[place].data)
