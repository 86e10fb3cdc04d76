"""A year of one store: jobs, long retries, dead letters, delays, tables, limits of age and size, queues that come and
go, backups, restores and crashes. Maintenance runs in small steps between them, and its writes may fail. A Kafka topic
with abandoned groups is routed to a queue, which is consumed and mirrored. That mirror, and a program that follows a
table, outlive every restore. In an incident, jobs fill the disk, then all of them fail, and then the store is killed.

Contents are compared with a model. At rest, the disk holds at most twice the model's live bytes plus three segments,
the state in memory follows what is live, and nothing is written. Over the year, maintenance rewrites at most 1.5 times
the bodies that were sent.
"""

from __future__ import annotations

import asyncio
import copy
import gc
import random
import sys
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from openmessaging.broker.atomic import idempotent
from openmessaging.broker.kafka import decisions, group_expiry
from openmessaging.broker.maintenance import steps
from openmessaging.broker.maintenance.backups import BackupAdmin
from openmessaging.broker.maintenance.usage import holders_in
from openmessaging.broker.store import StoreOptions, open_memory, open_store
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.mirror import Mirror
from openmessaging.model.batch import decode
from openmessaging.model.driver.routing import Route
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.kafka import stored
from openmessaging.model.kafka.batch import check
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery
from openmessaging.runtime.threads.consuming.table import LiveTable
from openmessaging.simulation.seeds import main
from openmessaging.storage.backup_series import series_for, series_in, write_store_backup
from openmessaging.storage.restore import restore_backup
from tests.broker.stores import SMALL, Client, disk_bytes
from tests.server.kafka import wire
from tests.simulation.broker import DiskFaults

JOBS, BY_AGE, BY_SIZE, PASSING = (f"default://{name}" for name in ("jobs", "by-age", "by-size", "passing"))
TABLES = "default://prices", "default://documents"
EVENTS, FEED, FOLLOWED = (f"default://{name}" for name in ("events", "feed", "followed"))
GROUPS = {"workers": {}, "ordered": {"order": "key"}}
DAY = 86_400
AGE, SIZE, GROUP_AGE = 10 * DAY, 20_000, 7 * DAY
OVERHEAD = 170
"""The most that a message takes beside its body: headers, its place in an entry, and its index entry."""
LETTER_OVERHEAD = 300


@dataclass
class Model:
    """What must be there. Each body is sent once."""

    due: dict[str, dict[bytes, int]] = field(default_factory=lambda: {name: {} for name in GROUPS})
    """By group, when each unsettled job may be delivered."""
    dead: list[bytes] = field(default_factory=list)
    tables: dict[str, dict[str, bytes]] = field(default_factory=lambda: {name: {} for name in TABLES})
    by_age: dict[bytes, int] = field(default_factory=dict)
    by_size: list[bytes] = field(default_factory=list)
    passing: list[bytes] = field(default_factory=list)
    events: dict[bytes, int] = field(default_factory=dict)
    """The topic's records, with their store times."""
    consumed: int = 0
    mirrored: int = 0
    commits: dict[str, tuple[int, int]] = field(default_factory=dict)
    """The offset and the day of each Kafka group's last commit."""
    committed_ms: dict[str, int] = field(default_factory=dict)
    day: int = 0
    """The days that this history has had. A restore takes it back, unlike the clock."""
    followed: dict[str, bytes] = field(default_factory=dict)


class Reconnecting:
    """A driver for the store that a run has open now."""

    def __init__(self, run: YearRun) -> None:
        self._run = run

    def __getattr__(self, name: str):
        return getattr(self._run.driver, name)


class Awaited:
    """A blocking driver or subscription for asyncio, without the threads that no seed could replay."""

    def __init__(self, inner) -> None:
        self._inner = inner

    def __getattr__(self, name: str):
        async def call(*arguments):
            result = found(*arguments)
            return Awaited(result) if name == "subscribe" else result

        return call if callable(found := getattr(self._inner, name)) else found


class YearRun(DiskFaults):
    """One run."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.model = Model()
        self.backups: dict[int, Model] = {}
        self.root = "/store"
        self.number = self.sent = self.rewritten = self.series = 0
        self._open()
        admin = self.client.admin
        admin.create_queue(JOBS, self.random.choice((1, 2)), {})
        admin.create_queue(BY_AGE, 1, {"retention": "keep", "retention_age": AGE})
        admin.create_queue(BY_SIZE, 1, {"retention": "keep", "retention_bytes": SIZE})
        for name in TABLES:
            admin.create_queue(name, 1, {"compact": True})
        self._create_topic(EVENTS, {"retention_age": AGE})
        self._create_topic(FOLLOWED, {"compact": True})
        admin.create_route(Route("default://feeding", EVENTS, [FEED]), "earliest")
        self.table = LiveTable(Reconnecting(self), FOLLOWED, [], DAY)
        self._work()
        self._new_mirror()

    def run(self) -> str:
        """Run 365 days and check; return the trace hash."""
        actions: list[Callable[[], None]] = (
            [self._jobs] * 40 + [self._work] * 25 + [self._delay] * 8 + [self._update] * 14 + [self._limited] * 6
            + [self._pass_by] * 2 + [self._back_up] * 3 + [self._rest] * 3
            + [self._produce] * 10 + [self._mirror] * 3 + [self._change_followed] * 10 + [self._look_up] * 3
            + [self._crash, self._kill, self._lose_indexes, self._empty_a_table, self._restore]
        )  # fmt: skip
        with (
            mock.patch.object(steps, "STEP_COST", self.random.choice((150, 1_000, 10_000))),
            mock.patch.object(idempotent, "MAX_PRODUCERS", 4),
        ):
            incident_day = self.random.randrange(365)
            for day in range(365):
                self.random.choice(actions)()
                if day == incident_day:
                    self._incident()
                self._expire_groups()
                self.client.runner.flush()
                self._maintain()
                self.clock.advance(DAY)
            self._rest()
            assert self.rewritten <= 1.5 * self.sent, f"{self.rewritten:,} bytes were rewritten for {self.sent:,}"
            for _ in range(400):
                self.clock.advance(DAY)
                self._step(False)
            self._work(failures=0)
            assert not any(self.model.due.values()), "jobs are lost"
            self._mirror()
            self._look_up()
            self._rest()
        return self.disk.trace_hash()

    def _open(self) -> None:
        self.disk.fail_write_in = self.disk.fail_sync_in = 0
        options = StoreOptions(segment_bytes=SMALL)
        store = open_store(self.root, options, disk=self.disk, clock=self.clock, chance=self.random, background=False)
        self.client = Client(store)
        self.client.sequence = self.number
        self.driver = BlockingEmbeddedDriver(store, lambda: None)

    def _bodies(self, count: int, sizes: tuple[int, ...] = (100, 1_000, 3_000)) -> list[bytes]:
        first, self.number = self.number, self.number + count
        size = self.random.choice(sizes)
        self.sent += count * size
        return [(b"%d" % number).ljust(size) for number in range(first, self.number)]

    # ---- what users do

    def _jobs(self) -> None:
        for _ in range(self.random.randint(1, 4)):
            bodies = self._bodies(self.random.choice((1, 4, 10)))
            self.client.send(*[Record(body, body[:8].decode()) for body in bodies], queue=JOBS)
            for due in self.model.due.values():
                due.update(dict.fromkeys(bodies, 0))

    def _delay(self) -> None:
        delays = {body: self.random.choice((1,) * 12 + (30, 360)) * DAY for body in self._bodies(12)}
        for due in self.model.due.values():
            due.update({body: self.clock.now_ms() + 1000 * delay for body, delay in delays.items()})
        self.client.send_later(delays, queue=JOBS)

    def _work(self, failures: float = 0.02) -> None:
        client = self.client
        for name, settings in GROUPS.items():
            group, due = client.join(name, JOBS, max_delivery=100, **settings), self.model.due[name]
            while found := client.fetch(group):
                for delivery, offset, record in _messages(found):
                    assert record.data in due, f"{record.data[:8]!r} came again"
                    assert due.pop(record.data) <= self.clock.now_ms(), f"{record.data[:8]!r} came early"
                    if self.random.random() >= failures:
                        client.ack(group, delivery, [offset])
                    elif name == "workers" and self.random.random() < 0.5:
                        self.model.dead.append(record.data)
                        client.reject(group, delivery, [offset])
                    else:
                        delay = self.random.choice((1, 7, 300)) * DAY
                        due[record.data] = self.clock.now_ms() + 1000 * delay
                        client.nack(group, delivery, delay, offsets=[offset])
            assert min(due.values(), default=sys.maxsize) > self.clock.now_ms() - 2000 * DAY, "a job is overdue"
        self._route()
        group, found = client.join("readers", FEED), []
        while more := client.receive(group):
            found += more
        assert [each.encode() for each in found] == list(self.model.events)[self.model.consumed :], "a route differs"
        self.model.consumed += len(found)

    def _route(self) -> None:
        while self.driver.describe_route("default://feeding").lag:
            self._step(False)

    def _create_topic(self, name: str, config: dict) -> None:
        self.client.runner.change(lambda e, now: decisions.create_topic(e, now, name, name[10:], 1, config, {}))

    def _produce(self) -> None:
        """A Kafka producer sends, and a consumer commits, mostly in a group that it never uses again."""
        bodies, change, now_ms = self._bodies(6), self.client.runner.change, self.clock.now_ms()
        sent = check(wire.batch(*bodies))
        batch = stored.wrap(sent, now_ms, 1, self.number)
        runner = self.client.runner
        with runner.lock:
            partition = runner.engine.queue(EVENTS).partitions[0]
            runner.stage_locked(decisions.produce(runner.engine, now_ms, partition, sent.header, batch)[0])
        runner.flush()
        self.model.events |= dict.fromkeys(bodies, now_ms)
        name, offset = self.random.choice(("steady", *[f"console-{self.number}"] * 2)), len(self.model.events)
        change(lambda e, now: decisions.commit(e, now, e.queue(EVENTS), name, {0: decisions.Committed(offset)}))
        self.model.commits[name] = offset, self.model.day
        self.model.committed_ms[name] = now_ms
        self._route()

    def _expire_groups(self) -> None:
        model, runner = self.model, self.client.runner
        due = group_expiry.check(
            runner.engine, self.clock.now_ms(), group_expiry.candidates(runner.engine), 1000 * GROUP_AGE
        )
        if due.operations:
            runner.change(lambda *_: due)
        for name, (offset, day) in list(model.commits.items()):
            if group := runner.engine.queue(EVENTS).groups.get(name):
                assert decisions.committed(group.cursors[0]).offset == offset
                assert (model.day - day) * DAY <= GROUP_AGE, "an abandoned group stays"
            else:
                assert self.clock.now_ms() - model.committed_ms[name] >= 1000 * GROUP_AGE, "a group has expired early"
                del model.commits[name]
        model.day += 1

    def _new_mirror(self) -> None:
        target = open_memory(StoreOptions(), clock=self.clock, chance=random.Random(0), background=False)
        self.target, self.mirrored_root = BlockingEmbeddedDriver(target, lambda: None), self.root
        self.mirrored_from = self.driver.describe_queue(FEED).offsets[0][0]
        self.has_copies = False
        self._mirror()

    def _mirror(self) -> None:
        async def copy() -> None:
            ends = [
                SimpleNamespace(get_driver=mock.AsyncMock(return_value=Awaited(each)), full=str, is_own=True)
                for each in (self.driver, self.target)
            ]
            mirror = Mirror(*ends, name="m", state=Path(__file__, "cannot be written"))  # the target has the positions
            await mirror.run(await mirror.plan([FEED]), lambda *_: None)

        # A mirror without copies has no position. It begins at the first message, which a restore can bring back.
        if not self.has_copies:
            self.mirrored_from = min(self.mirrored_from, self.driver.describe_queue(FEED).offsets[0][0])

        try:
            asyncio.run(copy())
        except OMSRuntimeException as failure:
            if failure.code != 1418 or self.mirrored_root == self.root:
                raise AssertionError(f"the mirror has stopped without a restore: {failure}") from failure
            self._new_mirror()
            return
        copied = [record.data for _, _, record in _messages(self.target.read(FEED, 0, 0, 10_000))]
        assert copied == list(self.model.events)[self.mirrored_from :], "the mirror differs"
        self.has_copies = bool(copied)
        self.model.mirrored = len(self.model.events)
        for number in range(4):
            self.target.open_producer(f"pod-{self.number}-{number}")

    def _change_followed(self) -> None:
        how, count = self.random.randrange(12), self.driver.describe_queue(FOLLOWED).partitions
        if how == 0:
            self.driver.purge_queue(FOLLOWED)
            self.model.followed = {}
        elif how == 1:
            self.driver.delete_queue(FOLLOWED)
            self._create_topic(FOLLOWED, {"compact": True})
            self.model.followed, count = {}, 1
        elif how == 2:
            count += 1
            self.client.runner.change(lambda e, now: decisions.add_partitions(e, now, e.queue(FOLLOWED), count))
        for key, body in zip(self.random.sample(range(12), 4), self._bodies(4, (10,)), strict=True):
            self.client.send(Record(body, str(key)), queue=FOLLOWED, partition=key % count)
            self.model.followed[str(key)] = body

    def _look_up(self) -> None:
        rows = {key: message.data for key, message in self.table.messages().items()}
        assert rows == self.model.followed, "the followed table differs"

    def _update(self) -> None:
        name, keys, count, size = self.random.choice(((TABLES[0], 150, 30, 300), (TABLES[1], 3, 1, 20_000)))
        self._put(name, [(str(self.random.randrange(keys)), body) for body in self._bodies(count, (size,))])

    def _empty_a_table(self) -> None:
        name = self.random.choice(TABLES)
        self._put(name, [(key, b"") for key in ["none", *self.model.tables[name]]])

    def _put(self, name: str, rows: list[tuple[str, bytes]]) -> None:
        self.client.send(*[Record(body, key) for key, body in rows], queue=name)
        self.model.tables[name] = {key: body for key, body in (self.model.tables[name] | dict(rows)).items() if body}

    def _limited(self) -> None:
        for old, large in zip(self._bodies(4), self._bodies(4, (1_000, 8_000)), strict=True):
            self.model.by_age[old] = self.client.send(old, queue=BY_AGE).store_ms
            self.client.send(large, queue=BY_SIZE)
            self.model.by_size.append(large)

    def _pass_by(self) -> None:
        if self.model.passing:
            self.random.choice((self.client.admin.delete_queue, self.client.admin.purge_queue))(PASSING)
        self.model.passing = [] if self.model.passing else self._bodies(40)
        for body in self.model.passing:
            self.client.send(body, queue=PASSING)

    def _back_up(self) -> None:
        admin = BackupAdmin()
        admin.runner = self.client.runner
        plan = admin.begin_backup()
        read = partial(admin.read_backup, plan.id)
        self.series += write_store_backup(self.disk, f"{self.root}-backup", plan, read, lambda *_: self._step())[1]
        admin.end_backup(plan.id)
        self.backups[plan.index] = copy.deepcopy(self.model)

    def _restore(self) -> None:
        if self.backups:
            self._look_up()
            index, self.model = self.random.choice(list(self.backups.items()))
            source = series_for(series_in(self.disk, f"{self.root}-backup"), index, None)
            self.root, self.backups = self.root + "+", {}
            restore_backup(self.disk, source, self.root, index, lambda *_: None)
            self._kill()
            if self.random.random() < 0.5:  # it grows past the reader's offset, whose message is then compacted away
                for partition in range(self.driver.describe_queue(FOLLOWED).partitions):
                    key, bodies = f"busy {partition}", self._bodies(40, (1_000,))
                    self.client.send(*[Record(body, key) for body in bodies], queue=FOLLOWED, partition=partition)
                    self.model.followed[key] = bodies[-1]
            self._rest()
            self._look_up()

    def _incident(self) -> None:
        """Workers are down until the disk is full. Every job then fails three times, and the store is killed."""
        self._work()
        self._rest()
        capacity, sent, rewritten = self.disk.capacity_bytes, self.sent, self.rewritten
        self.disk.capacity_bytes += 40 * SMALL - self.disk.free_bytes(self.root)

        self._fill_the_disk()
        try:
            for _ in range(3):
                self._fail_every_job()
            self.client.runner.flush()
        except OMSRuntimeException as refusal:
            assert refusal.kind != ErrorKind.DISK_FULL, "the sends have left no room for the workers"
            raise
        self._kill()

        self._work(failures=0)
        self._rest()
        self._jobs()
        # A full disk is worth much more copying than the bound for the year allows.
        self.disk.capacity_bytes, self.sent, self.rewritten = capacity, sent, rewritten

    def _fill_the_disk(self) -> None:
        try:
            while True:
                self._jobs()
                self._step()
        except OMSRuntimeException as refusal:
            if refusal.kind != ErrorKind.DISK_FULL:
                raise

    def _fail_every_job(self) -> None:
        for name, settings in GROUPS.items():
            group = self.client.join(name, JOBS, max_delivery=100, **settings)
            while found := self.client.fetch(group):
                for delivery, offset, _ in _messages(found):
                    self.client.nack(group, delivery, 3_600, offsets=[offset])
                self._step()
                while self.client.store.maintenance.active:
                    self._step(False)
        self.clock.advance(3_601)

    def _lose_indexes(self) -> None:
        self.disk.kill()
        for folder in (f"{self.root}/index", f"{self.root}/timers"):
            for name in self.disk.list(folder):
                self.disk.remove(f"{folder}/{name}")
        self._open()

    # ---- maintenance, and the checks

    def _step(self, full_round: bool = True) -> None:
        runner = self.client.runner
        before = runner.rewritten_bytes
        self.client.store.maintenance.work(full_round=full_round)
        self.rewritten += runner.rewritten_bytes - before

    def _maintain(self) -> None:
        self._step()
        fails = self.random.random() < 0.04
        if fails:
            self.random.choice((self._fail_write, self._fail_sync))()
        for _ in range(self.random.randrange(6)):
            self._try(partial(self._step, False))
        if fails:
            self.disk.fail_write_in = self.disk.fail_sync_in = 0
            self._try(self.client.runner.flush)

    def _rest(self) -> None:
        for seconds in (0, 61, 10, 1, 1):
            self.clock.advance(seconds)
            self._step()
            for _ in range(5_000):
                if self.client.store.maintenance.active:
                    self._step(False)
        assert not self.client.store.maintenance.active, "maintenance does not end"
        live, size = self._check_contents(), disk_bytes(self.disk, self.root)
        # Delays that fire at once after a restore can make an entry that needs a larger segment than these small ones.
        newest = self.disk.open(self.client.runner.storage.segments()[-1].path, read_only=True).size()
        assert size <= 2 * live + 2 * SMALL + max(newest, SMALL), f"{size:,} bytes on disk for {live:,} live ones"
        runner = self.client.runner
        assert runner.live.of(bool) <= 1.5 * live + SMALL // 2, "a quota counts too much"
        assert holders_in(self.root, self.disk, self.clock) == runner.live.holders()
        memory, unsettled = _memory(runner.engine), sum(map(len, self.model.due.values()))
        assert memory <= 100_000 + 300 * unsettled, f"{memory:,} bytes of state for {unsettled:,} unsettled jobs"
        before = runner.rewritten_bytes
        for _ in range(10):
            self.clock.advance(1)
            self._step()
        assert runner.rewritten_bytes == before, "an idle store writes"

    def _check_contents(self) -> int:
        """Compare the queues with the model, and return its live bytes."""
        model, now_ms = self.model, self.clock.now_ms()
        for name, rows in model.tables.items():
            newest = {record.message_key: record.data for record in self._read(name)}
            assert {key: body for key, body in newest.items() if body} == rows, f"{name} differs"
        dead, passing, by_age, by_size, _ = (
            [record.data for record in self._read(name)]
            for name in (f"{JOBS}.workers.dead-letter", PASSING, BY_AGE, BY_SIZE, JOBS)
        )
        assert (dead, passing) == (model.dead, model.passing)
        assert {body for body, ms in model.by_age.items() if now_ms - ms <= 1000 * AGE} <= set(by_age)
        assert all(now_ms - model.by_age[body] <= 1000 * (AGE + 62) for body in by_age), "messages outlive their age"
        assert by_size == model.by_size[len(model.by_size) - len(by_size) :]
        assert by_size == model.by_size or _size(by_size) >= SIZE, "retention by size has deleted too much"
        assert sum(map(len, by_size[1:])) < SIZE
        delayed = self.client.admin.describe_queue(JOBS).delayed
        for name, due in model.due.items():
            assert self.client.admin.describe_group(JOBS, name).lag + delayed == len(due)
        jobs = {body for due in model.due.values() for body in due}
        values = [body for rows in model.tables.values() for body in rows.values()]
        events, kept = list(model.events), [record.data for record in self._read(EVENTS)]
        assert kept == events[len(events) - len(kept) :]
        assert {body for body, ms in model.events.items() if now_ms - ms <= 1000 * AGE} <= set(kept)
        assert all(now_ms - model.events[body] <= 1000 * (AGE + 62) for body in kept), "records outlive their age"
        values += [*kept, *events[min(model.consumed, model.mirrored) :], *model.followed.values()]
        return _size([*jobs, *values, *dead, *passing, *by_age, *by_size]) + LETTER_OVERHEAD * len(dead)

    def _read(self, name: str) -> list[Record]:
        if name not in self.client.runner.engine.queues:
            return []
        info, found = self.client.admin.describe_queue(name), []
        for partition in range(info.partitions):
            at = 0
            while messages := _messages(self.client.admin.browse(name, partition, at, 100, None)):
                found += [record for _, _, record in messages]
                at = messages[-1][1] + 1
        assert info.messages == len(found), f"{name} reports {info.messages} messages, and has {len(found)}"
        return found


def _messages(deliveries: list[Delivery]) -> list[tuple[Delivery, int, Record]]:
    return [
        (each, each.base_offset + place, record)
        for each in deliveries
        for place, record in enumerate(decode(each.data)[2][each.first : each.last], each.first)
    ]


def _memory(engine) -> int:
    """The memory that the broker's state uses, in bytes, without its bounded read caches."""
    seen, left, size = {id(engine.contents)}, [engine], 0
    while left:
        if id(each := left.pop()) not in seen and not callable(each):
            seen.add(id(each))
            # After a backlog a dict has empty slots, which Python gives back in the course of later insertions.
            size += sys.getsizeof(dict(each.items()) if isinstance(each, dict) else each)
            if isinstance(each, dict | list | set | tuple | deque) or ".broker." in type(each).__module__:
                left += gc.get_referents(each)
    return size


def _size(bodies: list[bytes]) -> int:
    return sum(len(body) + OVERHEAD for body in bodies)


if __name__ == "__main__":
    sys.exit(main(YearRun))
