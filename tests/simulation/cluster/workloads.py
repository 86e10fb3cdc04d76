"""Clients of a simulated broker. Each uses one feature, and checks it by the model that a single node is checked by."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Any, ClassVar, NamedTuple

from openmessaging.broker.atomic.resends import ResendSearch
from openmessaging.broker.atomic.transactions import Settled
from openmessaging.chaos.queue_history import QueueHistory
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.model.batch import Batch, decode, encode, make_id
from openmessaging.model.driver.routing import Deduplicate, Route
from openmessaging.model.driver.schedule import ScheduleSpec
from openmessaging.model.driver.transaction import Preparation, TransactionCheck
from openmessaging.model.errors import OMSRuntimeException, OMSTransactionException, error
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Backoff,
    Delivery,
    GroupConfig,
    MessageCounts,
    OutgoingBatch,
    SubscriptionSpec,
    Unique,
)
from openmessaging.model.timing import Timing, pack_times
from tests.simulation.broker import SHARED
from tests.simulation.time import DelayedMessage, DelayModel, ExpectedSchedule, Fired, Occurrence, ScheduleModel
from tests.simulation.transactions import Effects

GROUP = GroupConfig(order="key", invisible_time=2, backoff=Backoff(initial=0.1, maximum=0.2, max_delivery=1_000))
KEEP = {"retention": "keep"}


class Stored(NamedTuple):
    """A message as a client got it. Its body is its name, and padding."""

    name: str
    offset: int
    record: Record
    born_ms: int
    lease_id: int


class Workload(ABC):
    """One client. An error ends its step wherever it is, so it notes what may happen before a call, and what has
    happened after it."""

    queues: ClassVar[dict[str, dict[str, Any]]]
    driver: BlockingEmbeddedDriver

    def __init__(self, random: Random, reached: Counter[str]) -> None:
        self.random = random
        self.reached = reached
        self.finished = False
        self._sequence = 0
        self._read_before: dict[tuple[str, int], Record] = {}
        self._setup: list[Callable[[], None]] = [partial(self._create, queue) for queue in self.queues]

    def connect(self, driver: BlockingEmbeddedDriver, alive: Callable[[], bool]) -> None:
        """Choose the node for the next step; `alive` tells whether its process still runs."""
        self.driver, self._alive = driver, alive

    def step(self) -> None:
        """Create what the workload needs, if it is missing, and run one of its actions, chosen at random."""
        self._set_up()
        self.random.choice(self._actions())()

    def finish(self) -> None:
        """Go on with the work that is left. When there is none, check the result and set `finished`."""
        self._set_up()
        self.finished = self.finished or self._drain()

    @abstractmethod
    def _actions(self) -> Sequence[Callable[[], object]]: ...

    @abstractmethod
    def _drain(self) -> bool: ...

    def _set_up(self) -> None:
        while self._setup:
            with self._unless(1406):
                self._setup[0]()
            del self._setup[0]

    def _create(self, queue: str) -> None:
        self.driver.create_queue(queue, 1, self.queues[queue])

    @contextmanager
    def _unless(self, code: int) -> Iterator[None]:
        """Allow one kind of refusal."""
        try:
            yield
        except OMSRuntimeException as failure:
            if failure.code != code:
                raise

    def _answered(self, what: str, count: int = 1) -> None:
        """Count a success, unless the node died before it could tell the client."""
        if not self._alive():
            raise error(1504, "the connection was lost")
        self.reached[what] += count

    def _now_ms(self) -> int:
        return self.driver.runner.clock.now_ms()

    def _name(self) -> str:
        self._sequence += 1
        return str(self._sequence)

    def _batch(self, *records: Record) -> Batch:
        first = int(records[0].data)
        return encode(records, shared=SHARED, born_ms=self._now_ms(), producer_id=1, first_sequence=first)

    def _outgoing(self, queue: str, name: str, unique: Unique | None = None) -> OutgoingBatch:
        return OutgoingBatch(queue, None, self._batch(Record(name.encode())), unique=unique)

    def _receive(self, queue: str, count: int) -> list[Stored]:
        """Receive as a server does for a remote consumer: the lease is committed before it leaves."""
        group = self.driver.join(SubscriptionSpec(queue, "workers", GROUP, outside=True))
        deliveries = self.driver.runner.receive(group, count, 1 << 20, None, remote=True)
        self.driver.runner.flush()
        self._group_id = group.id
        messages = list(_messages(deliveries or ()))
        self._answered("messages received", len(messages))
        return messages

    def _read(self, queue: str) -> list[Stored]:
        """Read a whole queue. What was read once must never change, whichever node is asked."""
        found: list[Stored] = []
        while deliveries := self.driver.read(queue, 0, found[-1].offset + 1 if found else 0, 1_000):
            found += _messages(deliveries)
        self._answered("messages read by position", len(found))
        for each in found:
            same = self._read_before.setdefault((queue, each.offset), each.record) == each.record
            assert same, f"uncommitted read: offset {each.offset} of {queue} has changed"
        return found

    def _browse(self) -> None:
        with self._unless(1404):  # on a deposed leader
            self._read(self.random.choice(list(self.queues)))

    def _names(self, *queues: str) -> dict[str, list[str]]:
        return {queue: [each.name for each in self._read(queue)] for queue in queues}


def _messages(deliveries: Iterable[Delivery]) -> Iterator[Stored]:
    for delivery in deliveries:
        header, _, records = decode(delivery.data)
        for at in range(delivery.first, delivery.last):
            name = records[at].data.decode().rstrip()
            yield Stored(name, delivery.base_offset + at, records[at], header.born_ms, delivery.lease_id)


@contextmanager
def _checking(name: str) -> Iterator[None]:
    """Put the name of a property before the complaints of a single node's model."""
    try:
        yield
    except AssertionError as violation:
        raise AssertionError(f"{name}: {violation}") from violation


class Orders(Workload):
    """Sends, leases and acknowledgements: no loss, no duplicate, the order of each key, and leases that outlast their
    leader. Its large messages fill the segments that are reclaimed."""

    QUEUE = "default://orders"
    queues: ClassVar = {QUEUE: {"retention": "consumed"}}

    def __init__(self, random: Random, reached: Counter[str]) -> None:
        super().__init__(random, reached)
        self.history = QueueHistory()
        self._held: list[Stored] = []
        self._leased_until: dict[str, int] = {}
        self._end = 0
        self._may_be_settled: set[str] = set()
        self._settled: set[str] = set()

    def _actions(self) -> Sequence[Callable[[], object]]:
        return [self._send, self._send, self._fetch, self._consume, self._consume, self._describe]

    def _send(self) -> None:
        names = [(self.random.choice("abcdef"), int(self._name())) for _ in range(self.random.choice((1, 1, 3)))]
        size = self.random.choice((0, 2_000, 5_000))
        batch = self._batch(*(Record((b"%d" % number).ljust(size), key) for key, number in names))
        try:
            (placement,) = self.driver.send([OutgoingBatch(self.QUEUE, None, batch)])
            self._answered("sends confirmed")
        except Exception as failure:
            refused = isinstance(failure, OMSRuntimeException) and failure.code == 1503 and self._alive()
            for name in names:
                self.history.sent(*name, "failed" if refused else "unknown")
            raise
        assert placement.base_offset >= self._end, f"loss: offset {placement.base_offset} was confirmed twice"
        self._end = placement.base_offset + len(names)
        for name in names:
            self.history.sent(*name)

    def _describe(self) -> None:
        info = self.driver.describe_queue(self.QUEUE)
        ((_, end),) = info.offsets
        self._answered("descriptions")
        assert end >= self._end, f"stale read: the queue is said to end at {end}, after it had reached {self._end}"
        self._end = end
        self._check_counts(info.counts)

    def _check_counts(self, counts: MessageCounts) -> None:
        assert self._end <= counts.accepted <= self._sequence, f"books: {counts} for {self._end} confirmed messages"
        is_possible = len(self._settled) <= counts.settled <= len(self._may_be_settled)
        assert is_possible, f"books: {counts} for {len(self._settled)} confirmed acknowledgements"
        assert not counts.dropped, f"books: {counts}, although nothing was dropped"

    def _fetch(self) -> None:
        until_ms = self._now_ms() + int(GROUP.invisible_time * 1000)
        for each in self._receive(self.QUEUE, 10):
            early = self._now_ms() < self._leased_until.get(each.name, 0) and not self.reached["fault: clock jump"]
            assert not early, f"leases: message {each.name} was delivered again while it was leased"
            self._leased_until[each.name] = until_ms
            self.history.delivered(str(each.record.message_key), int(each.name), each.offset)
            self._held.append(each)

    def _consume(self) -> None:
        """Settle what is held, which another leader may have leased, and fetch more."""
        held, self._held, acknowledged = self._held, [], []
        for each in held:
            with self._unless(1418), self._unless(1404):
                if self.random.random() < 0.1:
                    self._nack(each)
                else:
                    self._may_be_settled.add(each.name)
                    self.driver.runner.ack(self._group_id, each.lease_id, [each.offset])
                    acknowledged.append(each)
        self.driver.runner.flush()
        self._answered("acknowledgements confirmed", len(acknowledged))
        for each in acknowledged:
            self._settled.add(each.name)
            self.history.acknowledged(str(each.record.message_key), int(each.name))
        self._fetch()

    def _nack(self, each: Stored) -> None:
        self._leased_until[each.name] = 0
        self.driver.runner.update_lease(
            lambda engine, now_ms: engine.decide_nack(now_ms, self._group_id, each.lease_id, [each.offset], None, "")
        )

    def _drain(self) -> bool:
        self._consume()
        while self._held:
            self._consume()
        group = self.driver.describe_group(self.QUEUE, "workers")
        if group.lag:
            return False
        self._check_counts(group.counts)
        verdict = self.history.check()
        assert verdict.valid, f"delivery: {verdict}"
        self.reached["messages redelivered"] += verdict.redelivered
        self.reached["messages that arrived after an unknown outcome"] += len(verdict.unknown_arrived)
        return True


class Resends(Workload):
    """Deduplication by key, by a named producer's sequence, and by searching for the batch: stored once, in order."""

    QUEUE = "default://once"
    queues: ClassVar = {QUEUE: {**KEEP, "deduplication_window": 1e6}}

    def __init__(self, random: Random, reached: Counter[str]) -> None:
        super().__init__(random, reached)
        self._setup.append(self._open_producer)
        self._last: OutgoingBatch | None = None
        self._confirmed = True
        self._keyed: list[OutgoingBatch] = []

    def _open_producer(self) -> None:
        self._epoch = self.driver.open_producer("importer").epoch

    def _actions(self) -> Sequence[Callable[[], object]]:
        return [self._send_next, self._send_next, self._resend]

    def _send_next(self) -> None:
        if self._confirmed:
            name = self._name()
            unique = self.random.choice((None, Unique(key=name), Unique("importer", self._epoch, int(name))))
            self._last, self._confirmed = self._outgoing(self.QUEUE, name, unique), False
        self._resend()

    def _resend(self) -> None:
        if self._last is not None:
            found = self._last.unique is None and ResendSearch(self.driver.runner).find(self._last, 0)
            duplicate = found or self.driver.commit([self._last], ())[0].original
            self._answered("resends recognized" if duplicate else "sends confirmed")
            if not self._confirmed and self._last.unique and self._last.unique.key:
                self._keyed.append(self._last)
            self._confirmed = True

    def _drain(self) -> bool:
        self._resend()
        for batch in self._keyed:  # by now their keys may have passed through snapshots and several leaders
            self.driver.commit([batch], ())
        numbers = [int(each.name) for each in self._read(self.QUEUE)]
        assert numbers == list(range(1, self._sequence + 1)), f"deduplication: {numbers} for 1 to {self._sequence}"
        return True


class Transactions(Workload):
    """Transactions that acknowledge and send, and prepared messages: each takes effect once and as a whole."""

    SOURCE, LEFT, RIGHT, BANK = (f"default://{name}" for name in ("source", "left", "right", "bank"))
    queues: ClassVar = {SOURCE: {}, LEFT: KEEP, RIGHT: KEEP, BANK: KEEP}

    def __init__(self, random: Random, reached: Counter[str]) -> None:
        super().__init__(random, reached)
        self.effects = Effects()
        self._held: list[Stored] = []
        self._undecided: dict[str, bool] = {}  # with whether it is certainly prepared

    def _actions(self) -> Sequence[Callable[[], object]]:
        return [self._feed, self._transform, self._prepare, self._decide]

    def _feed(self) -> None:
        self.effects.begin(name := self._name(), (self.LEFT, self.RIGHT))
        self.driver.send([self._outgoing(self.SOURCE, name)])
        self._answered("sends confirmed")
        self.effects.done(name)  # by the end of the run

    def _transform(self) -> None:
        if self._held:  # after an unknown outcome, the same transaction again
            batches = [self._outgoing(queue, each.name) for each in self._held for queue in (self.LEFT, self.RIGHT)]
            settled = [Settled(self._group_id, each.lease_id, [each.offset]) for each in self._held]
            with self._unless(1418):
                self.driver.transactor.commit(batches, settled)
                self._answered("transactions committed")
        self._held = self._receive(self.SOURCE, 3)

    def _prepare(self) -> None:
        self.effects.begin(name := self._name(), (self.BANK,))
        self._undecided[name] = False
        self.driver.prepare(Preparation(self._outgoing(self.BANK, name), name, "bank", TransactionCheck(limit=1_000)))
        self._undecided[name] = True

    def _decide(self) -> None:
        for name, prepared in list(self._undecided.items()):
            commit = int(name) % 3 > 0
            try:
                self.driver.end_transaction(name, commit)
            except OMSTransactionException:
                assert not prepared, f"transactions: {name} was prepared, but cannot be decided"
                commit = False
            self._answered("prepared messages decided")
            (self.effects.done if commit else self.effects.undone)(name)
            del self._undecided[name]

    def _drain(self) -> bool:
        self._decide()
        self._transform()
        while self._held:
            self._transform()
        if self.driver.describe_group(self.SOURCE, "workers").lag:
            return False
        with _checking("transactions"):
            assert not self.driver.list_transactions(), "one is still in doubt"
            self.effects.check(self._names(self.LEFT, self.RIGHT, self.BANK))
        return True


class Timers(Workload):
    """Delayed messages: each arrives once, not early by the clock of the leader that fires it, unless cancelled."""

    QUEUE = "default://later"
    queues: ClassVar = {QUEUE: KEEP}

    def __init__(self, random: Random, reached: Counter[str]) -> None:
        super().__init__(random, reached)
        self.model = DelayModel()

    def _actions(self) -> Sequence[Callable[[], object]]:
        return [self._delay, self._delay, self._cancel, self._browse]

    def _delay(self) -> None:
        born = self._now_ms()
        delays = {self._name(): self.random.choice((1, 300, 1_500, 5_000)) for _ in range(self.random.choice((1, 4)))}
        for name, delay in delays.items():
            self.model.by_name[name] = DelayedMessage(make_id(born, 1, int(name)), born, {born + delay})
        batch = self._batch(*(Record(name.encode(), None, None, {"delayTime": ms}) for name, ms in delays.items()))
        timing = Timing(pack_times([born + delay for delay in delays.values()]))
        self.driver.send([OutgoingBatch(self.QUEUE, None, batch, None, timing)])
        self._answered("sends confirmed")
        for name in delays:
            self.model.by_name[name].sent = True

    def _cancel(self) -> None:
        if candidates := [each for each in self.model.by_name.values() if each.cancelled is False]:
            message = self.random.choice(candidates[-6:])
            message.cancelled = None
            cancelled = self.driver.cancel_delayed(self.QUEUE, message.message_id)
            self._answered("delayed messages cancelled", cancelled)
            message.cancelled = cancelled

    def _drain(self) -> bool:
        if self.driver.list_delayed(self.QUEUE, 1):
            return False
        with _checking("timers"):
            self.model.check(Fired(each.name, each.born_ms) for each in self._read(self.QUEUE))
            self.model.check_due(1 << 62)
        self.reached["delayed messages fired"] += len(self.model.came)
        return True


class Schedules(Workload):
    """Schedules: every occurrence is sent once and in order, whoever leads at its time."""

    QUEUE = "default://ticks"
    queues: ClassVar = {QUEUE: KEEP}
    OCCURRENCES = 8

    def __init__(self, random: Random, reached: Counter[str]) -> None:
        super().__init__(random, reached)
        self.model = ScheduleModel()

    def _actions(self) -> Sequence[Callable[[], object]]:
        return [self._schedule, self._browse, self._browse, self._browse]

    def _schedule(self) -> None:
        name, start_ms, count = f"schedule-{self._name()}", self._now_ms() + 200, self.OCCURRENCES
        expected = self.model.by_name[name] = ExpectedSchedule(1_000, start_ms, count, 1_000)
        record = Record(b"tick")
        spec = ScheduleSpec(name, self.QUEUE, record, every_ms=1_000, start_ms=start_ms, count=count, catch_up=1_000)
        self.driver.create_schedule(spec, False)
        expected.made = True

    def _drain(self) -> bool:
        ticks = [(each.record.properties or {}, each.born_ms) for each in self._read(self.QUEUE)]
        for schedule in self.model.by_name.values():  # a clock goes back when a jump begins or when it ends
            schedule.rewinds = self.reached["fault: clock jump"]
        with _checking("schedules"):
            self.model.check(Occurrence(facts["schedule.name"], facts["schedule.time"], at) for facts, at in ticks)
        made = [name for name, schedule in self.model.by_name.items() if schedule.made]
        if any(len(self.model.found.get(name, ())) < self.OCCURRENCES for name in made):
            return False
        self.reached["scheduled messages sent"] += len(ticks)
        return True


class Routes(Workload):
    """A deduplicating route: each of its targets gets each distinct message of the source once, in order."""

    SOURCE, NORTH, SOUTH = (f"default://{name}" for name in ("lines", "north", "south"))
    queues: ClassVar = {SOURCE: KEEP, NORTH: KEEP, SOUTH: KEEP}

    def __init__(self, random: Random, reached: Counter[str]) -> None:
        super().__init__(random, reached)
        route = Route("default://distinct", self.SOURCE, [self.NORTH, self.SOUTH], [Deduplicate(1e6)])
        self._setup.append(lambda: self.driver.create_route(route, "earliest"))
        self._sent: list[OutgoingBatch] = []

    def _actions(self) -> Sequence[Callable[[], object]]:
        return [self._send, self._send, self._browse]

    def _send(self) -> None:
        self._sent.append(self._outgoing(self.SOURCE, self._name()))
        self.driver.send([self.random.choice(self._sent[-3:])])
        self._answered("sends confirmed")

    def _drain(self) -> bool:
        if any(info.lag for info in self.driver.list_routes("default")):
            return False
        source, north, south = self._names(*self.queues).values()
        assert list(dict.fromkeys(source)) == north == south, f"routes: {source} became {north} and {south}"
        self.reached["messages routed"] += len(north)
        return True


class Tables(Workload):
    """Compaction keeps the newest message of each key, and retention by size the newest messages."""

    TABLE, RECENT = "default://table", "default://recent"
    RETAINED_BYTES = 3_000
    queues: ClassVar = {TABLE: {"compact": True}, RECENT: {**KEEP, "retention_bytes": RETAINED_BYTES}}

    def __init__(self, random: Random, reached: Counter[str]) -> None:
        super().__init__(random, reached)
        self._newest: dict[str | None, int] = {}

    def _actions(self) -> Sequence[Callable[[], object]]:
        return [self._send, self._send, self._send, self._browse]

    def _send(self) -> None:
        records = [Record(self._name().encode().ljust(200), self.random.choice("abcdefgh")) for _ in range(4)]
        self.driver.send([OutgoingBatch(queue, None, self._batch(*records)) for queue in self.queues])
        self._answered("sends confirmed")
        self._newest |= {record.message_key: int(record.data) for record in records}

    def _drain(self) -> bool:
        self._send()
        table = {each.record.message_key: int(each.name) for each in self._read(self.TABLE)}
        for key, number in self._newest.items():
            assert table.get(key, 0) >= number, f"compaction: message {number}, the newest of key {key}, is gone"
        offsets = [each.offset for each in self._read(self.RECENT)]
        ((start, end),) = self.driver.describe_queue(self.RECENT).offsets
        assert offsets == list(range(start, end)), f"retention: {offsets} can be read of {start} to {end}"
        assert len(offsets) >= min(end, 8), f"retention: only {offsets} are left"
        return True


class Drops(Workload):
    """A queue with a limit, whose messages are rejected or purged. No leader forgets either the limit or a drop."""

    QUEUE = "default://limited"
    LIMIT = 6
    queues: ClassVar = {QUEUE: {"max_backlog": LIMIT}}

    def __init__(self, random: Random, reached: Counter[str]) -> None:
        super().__init__(random, reached)
        self._rejected = 0
        self._purged = 0

    def _actions(self) -> Sequence[Callable[[], object]]:
        return [self._send, self._send, self._send, self._reject, self._purge, self._check]

    def _send(self) -> None:
        for _ in range(3):
            with self._unless(1502):
                self.driver.send([self._outgoing(self.QUEUE, self._name())])

    def _reject(self) -> None:
        for each in self._receive(self.QUEUE, 1):
            with self._unless(1418):
                receipt = self._group_id, each.lease_id, [each.offset]
                self.driver.runner.update_lease(lambda engine, now, it=receipt: engine.decide_reject(now, *it, ""))
                self.driver.runner.flush()
                self._answered("dead letters confirmed")
                self._rejected += 1

    def _purge(self) -> None:
        before = self._check()
        self.driver.purge_queue(self.QUEUE)
        self._answered("purges confirmed")
        self._purged = before.accepted - before.dead

    def _check(self) -> MessageCounts:
        info = self.driver.describe_queue(self.QUEUE)
        self._answered("descriptions")

        counts = info.counts
        assert info.backlog.messages <= self.LIMIT, f"limits: the backlog is {info.backlog}"
        assert counts.accepted == info.offsets[0][1], f"books: {counts} for the offsets {info.offsets}"
        assert counts.dead >= self._rejected, f"books: {counts} after {self._rejected} dead letters"
        gone = counts.dropped.get("purged", 0) + counts.dead
        assert gone >= self._purged + self._rejected, f"books: {counts} after {self._purged} were purged"
        return counts

    def _drain(self) -> bool:
        self._check()
        return True


OPTIONAL: tuple[type[Workload], ...] = (Resends, Transactions, Timers, Schedules, Routes, Tables, Drops)
