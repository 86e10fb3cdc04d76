"""A whole driver: queues in an SQLite file, for any number of processes.

The library adds the asyncio and blocking APIs, listeners, retries, dead letters and the command line.
`docs/how-to/write-a-driver.md` goes through it. `oms:sqlite://localhost/shop` is the file `shop.sqlite`.
"""

from __future__ import annotations

import asyncio
import json
import sqlite3
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any

import msgspec

from openmessaging.drivers.consuming import ForeignSubscription, Prefetched, Received
from openmessaging.drivers.mapping import from_fields, stored_deliveries, to_fields, unpacked
from openmessaging.drivers.partial import Outcome, PartialDriver, check_partition, check_spec, dead_letter
from openmessaging.drivers.polling import Poller
from openmessaging.drivers.queues import checked_settings, no_group, no_queue, position_of
from openmessaging.model.access_point import AccessPoint, resolve
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.destination import full_name, split_name
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Capability,
    Delivery,
    Durability,
    GroupConfig,
    GroupInfo,
    OutgoingBatch,
    Placement,
    QueueInfo,
    SubscriptionSpec,
)

SCHEMA = """
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    PRAGMA foreign_keys = ON;
    CREATE TABLE IF NOT EXISTS queues (queue PRIMARY KEY, config);
    CREATE TABLE IF NOT EXISTS partitions (
        queue REFERENCES queues ON DELETE CASCADE, part, next, PRIMARY KEY (queue, part)
    );
    CREATE TABLE IF NOT EXISTS messages (
        id INTEGER PRIMARY KEY AUTOINCREMENT, queue REFERENCES queues ON DELETE CASCADE, part, offset, stored_ms,
        body, key, fields, UNIQUE (queue, part, offset)
    );
    CREATE TABLE IF NOT EXISTS groups (
        queue REFERENCES queues ON DELETE CASCADE, name, config, PRIMARY KEY (queue, name)
    );
    CREATE TABLE IF NOT EXISTS waiting (
        id INTEGER REFERENCES messages ON DELETE CASCADE, queue, name, attempt, visible_ms, PRIMARY KEY (id, name),
        FOREIGN KEY (queue, name) REFERENCES groups ON DELETE CASCADE
    );
    CREATE INDEX IF NOT EXISTS by_age ON messages (queue, stored_ms);
    CREATE INDEX IF NOT EXISTS by_group ON waiting (queue, name, id);
"""
SETTINGS = ("retention", "retention_age")
"""Requests and job states need these two. Messages are deleted only by age, which either `retention` allows."""


def now_ms() -> int:
    """The time, ms since the epoch."""
    return time.time_ns() // 1_000_000


class SQLiteDriver(PartialDriver):
    """A driver for one SQLite file, accessed from one thread."""

    capabilities = frozenset(
        {Capability.KEEP, Capability.SHARE, Capability.COUNT, Capability.DURABLE_ACK, Capability.DEAD_LETTER}
        | {Capability.LEASE, Capability.EXTEND_LEASE, Capability.NACK_DELAY, Capability.BROWSE, Capability.ADMIN}
    )
    max_body_bytes = 4 << 20

    def __init__(self, path: str) -> None:
        super().__init__()
        self.poller = Poller()
        self._path = path
        self._thread = ThreadPoolExecutor(1)
        self._database: sqlite3.Connection | None = None

    async def run[Result](self, work: Callable[..., Result], *arguments: object) -> Result:
        """Call `work(database, *arguments)` in one transaction, synced to disk."""

        def whole() -> Result:
            if self._database is None:
                self._database = sqlite3.connect(self._path, timeout=30.0)
                self._database.row_factory = sqlite3.Row
                self._database.executescript(SCHEMA)
            with self._database:
                self._database.execute("BEGIN IMMEDIATE")
                return work(self._database, *arguments)

        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, whole)
        except sqlite3.OperationalError as cause:
            code = 1502 if "locked" in str(cause) else 1501
            raise error(code, f"{self._path}: {cause}", next_step="Try again, and look at the disk") from cause

    async def query(self, sql: str, *values: object) -> list[sqlite3.Row]:
        """Run one statement, and return its rows."""
        rows: list[sqlite3.Row] = await self.run(lambda database: database.execute(sql, values).fetchall())
        return rows

    # What every driver has.

    async def partition_count(self, destination: str) -> int:
        """Return a queue's number of partitions, creating it on first use."""
        return len(await self.run(_provide, destination))

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store as many batches as have come together, in one transaction."""
        outcomes = await self.run(lambda database: [_store(database, batch) for batch in batches])
        for batch in batches:
            self.poller.wake(batch.destination)
        return outcomes

    async def subscribe(self, spec: SubscriptionSpec) -> ForeignSubscription:
        """Join a group. The source delivers single messages, and ForeignSubscription does the rest."""
        check_spec(spec)
        spec = msgspec.structs.replace(spec, config=await self.run(_join, spec))
        return ForeignSubscription(SQLiteSource(self, spec), spec, partial(dead_letter, self.put), redelivers=True)

    async def disconnect(self) -> None:
        """Close the file."""
        self.poller.close()
        if self._database is not None:
            await asyncio.get_running_loop().run_in_executor(self._thread, self._database.close)
        self._thread.shutdown(wait=False)

    # BROWSE

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Return messages from an offset, leaving groups alone."""
        rest = "offset >= ? ORDER BY offset LIMIT ?"
        with closing(self.poller.watch(destination)) as watch:
            return await watch.until(partial(self.run, _read, destination, partition, rest, offset, max_messages), wait)

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """Return the message before an offset, if any."""
        found = await self.run(_read, destination, partition, "offset < ? ORDER BY offset DESC LIMIT 1", offset)
        return found[0] if found else None

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """Return the first offset stored at or after a time, or the end."""
        info = await self.describe_queue(destination)
        found = await self.run(_read, destination, partition, "stored_ms >= ? ORDER BY offset LIMIT 1", timestamp_ms)
        return found[0].base_offset if found else info.offsets[partition][1]

    # ADMIN. A namespace exists while it has queues.

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue. Raises 1406 if it exists."""
        if partitions < 1:
            raise bad_argument(f"partitions: {partitions}", next_step="Give 1 or more", field="partitions")
        if not await self.run(_create, name, partitions, checked_settings(config, SETTINGS)):
            raise error(Code.DESTINATION_ALREADY_EXISTS, f"there is a queue {name}", next_step="Use it, or delete it")

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change the given settings."""
        patch = json.dumps(dict.fromkeys(config) | checked_settings(config, SETTINGS))
        if not await self.query(
            "UPDATE queues SET config = json_patch(config, ?) WHERE queue = ? RETURNING 1", patch, name
        ):
            raise no_queue(name)

    async def delete_queue(self, name: str) -> None:
        """Delete a queue with its messages and groups."""
        if not await self.query("DELETE FROM queues WHERE queue = ? RETURNING 1", name):
            raise no_queue(name)

    async def purge_queue(self, name: str) -> int:
        """Delete a queue's messages, and return their number."""
        await self.describe_queue(name)
        return len(await self.query("DELETE FROM messages WHERE queue = ? RETURNING 1", name))

    async def trim_before(self, queue: str, offset: int) -> None:
        """Delete old messages. With this, emulations can keep their state here."""
        await self.query("DELETE FROM messages WHERE queue = ? AND part = 0 AND offset < ?", queue, offset)

    async def list_namespaces(self) -> list[str]:
        """List the namespaces that have queues, and the default one."""
        rows = await self.query("SELECT queue FROM queues")
        return sorted({"default", *(split_name(full_name(name))[0] for (name,) in rows)})

    async def list_queues(self, namespace: str) -> list[str]:
        """List full names, sorted."""
        if namespace not in await self.list_namespaces():
            raise error(
                Code.NAMESPACE_NOT_FOUND, f"there is no namespace {namespace}", next_step="Create a queue in it"
            )
        rows = await self.query("SELECT queue FROM queues ORDER BY queue")
        return [name for (name,) in rows if split_name(name)[0] == namespace]

    async def describe_queue(self, name: str) -> QueueInfo:
        """Return a queue's state. Raises 1404 if it is missing."""
        return await self.run(_describe, name)

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """Describe all groups, or those of one queue. Messages that wait for a retry count as in flight."""
        if queue is not None:
            await self.describe_queue(queue)
        rows = await self.query(
            "SELECT name, queue, count(id), count(id) FILTER (WHERE visible_ms > ?), min(stored_ms), config"
            " FROM groups LEFT JOIN waiting USING (queue, name) LEFT JOIN messages USING (queue, id)"
            " WHERE queue = coalesce(?, queue) GROUP BY queue, name",
            now_ms(),
            queue,
        )
        return [
            GroupInfo(name, of, lag, hidden, 0, [], queue_of(of, name), oldest_ms, _group_config(config))
            for name, of, lag, hidden, oldest_ms, config in rows
        ]

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Return a group's state."""
        for each in await self.list_groups(queue):
            if each.name == group:
                return each
        raise no_group(queue, group)

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group with its backlog."""
        if not await self.query("DELETE FROM groups WHERE queue = ? AND name = ? RETURNING 1", queue, group):
            raise no_group(queue, group)


class SQLiteSource:
    """A member of a group. It takes visible rows of `waiting` by hiding them for the invisible time."""

    def __init__(self, driver: SQLiteDriver, spec: SubscriptionSpec) -> None:
        self._driver = driver
        self._spec = spec
        self._watch = driver.poller.watch(spec.destination)

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return the first visible messages."""
        return await self._watch.until(partial(self._look, maximum), wait)

    async def _look(self, maximum: int) -> list[Prefetched]:
        began = time.monotonic()
        found = await self._driver.run(self._take, maximum)
        for each in found:  # or its lease would end later here than in the file
            each.waited = time.monotonic() - began
        return found

    def _take(self, database: sqlite3.Connection, maximum: int) -> list[Prefetched]:
        rows = database.execute(
            "SELECT * FROM waiting JOIN messages USING (queue, id)"
            " WHERE queue = ? AND name = ? AND visible_ms <= ? ORDER BY id LIMIT ?",
            (self._spec.destination, self._spec.group, now_ms(), maximum),
        )
        found = [Prefetched(_record(row), row["id"], row["attempt"] + 1, row["part"]) for row in rows]
        self._hide(database, found, self._spec.config.invisible_time, 1)
        return found

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Remove messages from the group's backlog."""
        rows = [(each.receipt, self._spec.group) for each in messages]
        await self._driver.run(sqlite3.Connection.executemany, "DELETE FROM waiting WHERE id = ? AND name = ?", rows)

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Make messages visible again after `delay` seconds."""
        await self._driver.run(self._hide, messages, delay, 0 if counted else -1)
        self._driver.poller.wake(self._spec.destination)

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Extend the lease of messages."""
        await self._driver.run(self._hide, messages, seconds, 0)

    def _hide(self, database: sqlite3.Connection, messages: Sequence[Received], seconds: float, attempts: int) -> None:
        # A row with a later attempt belongs to another consumer by now.
        sql = "UPDATE waiting SET visible_ms = ?, attempt = attempt + ? WHERE id = ? AND name = ? AND attempt <= ?"
        until = now_ms() + round(seconds * 1000)
        database.executemany(
            sql, [(until, attempts, each.receipt, self._spec.group, each.attempt) for each in messages]
        )

    async def close(self) -> None:
        """End a pull that waits."""
        self._watch.close()


def _create(database: sqlite3.Connection, queue: str, partitions: int, config: dict[str, Any]) -> bool:
    """Create a queue, and return whether it was missing."""
    if is_new := database.execute("INSERT OR IGNORE INTO queues VALUES (?, ?)", (queue, json.dumps(config))).rowcount:
        database.executemany("INSERT INTO partitions VALUES (?, ?, 0)", [(queue, each) for each in range(partitions)])
    return bool(is_new)


def _provide(database: sqlite3.Connection, queue: str) -> list[int]:
    """Create a queue if it is missing, and return the next offset of each partition."""
    _create(database, queue, 1, {})
    return [end for (end,) in database.execute("SELECT next FROM partitions WHERE queue = ? ORDER BY part", (queue,))]


def _describe(database: sqlite3.Connection, queue: str) -> QueueInfo:
    rows = database.execute(
        "SELECT coalesce((SELECT min(offset) FROM messages WHERE queue = :queue AND part = p.part), next), next, config"
        " FROM partitions p JOIN queues USING (queue) WHERE queue = :queue ORDER BY part",
        {"queue": queue},
    ).fetchall()
    if not rows:
        raise no_queue(queue)
    offsets, config = [(first, end) for first, end, _ in rows], json.loads(rows[0]["config"])
    groups = [name for (name,) in database.execute("SELECT name FROM groups WHERE queue = ? ORDER BY name", (queue,))]
    return QueueInfo(queue, len(offsets), sum(end - first for first, end in offsets), offsets, groups, config)


def _store(database: sqlite3.Connection, batch: OutgoingBatch) -> Outcome:
    """Append a batch to its queue and to the backlog of each group, and delete the messages that are too old."""
    queue, stored_ms, ends = batch.destination, now_ms(), _provide(database, batch.destination)
    part = ends.index(min(ends)) if batch.partition is None else batch.partition
    try:
        check_partition(queue, part, len(ends))
    except OMSRuntimeException as failure:
        return failure  # raising it would fail the other batches too
    for offset, each in enumerate(records := unpacked(batch), ends[part]):
        row = (queue, part, offset, stored_ms, each.data, each.message_key, json.dumps(to_fields(each)))
        row_id = database.execute("INSERT INTO messages VALUES (NULL, ?, ?, ?, ?, ?, ?, ?)", row).lastrowid
        database.execute("INSERT INTO waiting SELECT ?, queue, name, 0, 0 FROM groups WHERE queue = ?", (row_id, queue))
    database.execute("UPDATE partitions SET next = next + ? WHERE queue = ? AND part = ?", (len(records), queue, part))
    if age := _describe(database, queue).config.get("retention_age"):
        database.execute("DELETE FROM messages WHERE queue = ? AND stored_ms < ?", (queue, stored_ms - age * 1000))
    return Placement(part, ends[part], stored_ms, Durability.FSYNC)


def _join(database: sqlite3.Connection, spec: SubscriptionSpec) -> GroupConfig:
    """Create a group with its backlog if it is missing, and return its settings."""
    _provide(database, spec.destination)
    offset, time_ms = position_of(spec.config.start)
    group, config = (spec.destination, spec.group), msgspec.json.encode(spec.config)
    if database.execute("INSERT OR IGNORE INTO groups VALUES (?, ?, ?)", (*group, config)).rowcount:
        database.execute(
            "INSERT INTO waiting SELECT id, ?, ?, 0, 0 FROM messages"
            " WHERE queue = ? AND (offset >= ? OR stored_ms >= ?)",
            (*group, spec.destination, offset, time_ms),
        )
    elif spec.update:
        database.execute("UPDATE groups SET config = ? WHERE queue = ? AND name = ?", (config, *group))
    return _group_config(*database.execute("SELECT config FROM groups WHERE queue = ? AND name = ?", group).fetchone())


def _read(database: sqlite3.Connection, queue: str, part: int, rest: str, *values: int) -> list[Delivery]:
    check_partition(queue, part, _describe(database, queue).partitions)
    sql = f"SELECT * FROM messages WHERE queue = ? AND part = ? AND {rest}"
    rows = database.execute(sql, (queue, part, *values)).fetchall()
    offsets, times = [row["offset"] for row in rows], [row["stored_ms"] for row in rows]
    return stored_deliveries(queue, part, list(map(_record, rows)), offsets, times)


def _record(row: sqlite3.Row) -> Record:
    """Build a message with its offset and store time."""
    record = from_fields(row["body"], row["key"], json.loads(row["fields"]))
    record.headers = {**(record.headers or {}), "offset": row["offset"], "storeTimestamp": row["stored_ms"]}
    return record


_group_config = msgspec.json.Decoder(GroupConfig).decode


class SQLiteFactory:
    """The driver factory, named by an entry point or the attribute DRIVER_IMPL."""

    def parse_url(self, url: str) -> AccessPoint:
        """Parse `sqlite://localhost/NAME`. The result has no hosts, since there is no server."""
        point = resolve(url)
        if point.hosts != (("localhost", None),):
            raise error(10001, "SQLite has no server", next_step="Write sqlite://localhost/NAME, for NAME.sqlite")
        return msgspec.structs.replace(point, hosts=())

    async def open(self, access_point: AccessPoint, _: dict[str, Any]) -> SQLiteDriver:
        """Open the file that the region names."""
        driver = SQLiteDriver(f"{access_point.region}.sqlite")
        await driver.list_namespaces()
        return driver


driver = SQLiteFactory()


def main() -> None:
    """Three jobs, one of which fails twice."""
    import openmessaging.blocking as oms

    with oms.connect("oms:sqlite://localhost/shop", {"DRIVER_IMPL": "sqlite_driver:driver"}) as access_point:
        with access_point.create_producer() as producer:
            for number in range(3):
                producer.send(producer.create_message("jobs", b"job %d" % number, properties={"number": number}))
        backoff = oms.Backoff(initial=0.01, max_delivery=2)
        with access_point.create_pull_consumer("jobs", group="workers", retry=backoff) as consumer:
            while message := consumer.receive(timeout=0.5):
                if message.properties["number"] == 1:
                    message.nack(reason="no paper")
                else:
                    message.ack()
                print(f"{message.data.decode()}, offset {message.offset}, delivery {message.delivery_count}")
        letters = "jobs.workers.dead-letter"
        with access_point.create_pull_consumer(letters, group="operator") as consumer:
            letter = consumer.receive(timeout=1)
            assert letter is not None
            print(f"{letter.data.decode()} failed: {letter.properties['dead-letter.reason']!s}")
            letter.ack()


if __name__ == "__main__":
    main()
