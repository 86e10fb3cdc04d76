"""Emulated deduplication: named producers and the keys of `send_once` are kept in the shared state.

The check for a duplicate, its record and the batch are one commit of `commits.py`. A driver with `deduplicates`
does keys and `deduplication_window` itself: its `send` honours `Unique.key`.
"""

from __future__ import annotations

import asyncio
import secrets
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Any

import msgspec

from openmessaging.drivers.emulation.commits import UNKNOWN, Commits
from openmessaging.drivers.emulation.layer import Layer, native_of
from openmessaging.drivers.emulation.replica import View, digest, encoded
from openmessaging.drivers.emulation.state import COMMITS_QUEUE, shared_state, state_obstacle
from openmessaging.model.batch import HEADER, PRODUCER_BITS, BatchHeader
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.spi import (
    Capability,
    Driver,
    Durability,
    Original,
    OutgoingBatch,
    Placement,
    ProducerEpoch,
    QueueInfo,
    Subscription,
    SubscriptionSpec,
    Unique,
)

WINDOW = "deduplication_window"
MAX_PRODUCERS = 1_000
"""Maximum named producers; the least recently opened is evicted."""
MAX_RANGES = 32
"""The number of sequence number ranges remembered per producer and queue. Numbers below them count as stored."""


class Window(msgspec.Struct, frozen=True, array_like=True):
    """A queue's `deduplication_window`."""

    seconds: float
    salt: str
    """Part of the digest of each key, so that a new queue of the same name knows none of the old keys."""


class Stored(msgspec.Struct, frozen=True, array_like=True):
    """The deduplication record of a batch, from which the placement of a duplicate is taken."""

    original: Original
    commit_id: str
    """Empty once the batch is known to be stored."""
    place: tuple[int, int, int, Durability] | None = None

    def duplicate(self) -> Placement:
        """Return the placement of a duplicate."""
        return msgspec.structs.replace(Placement(*self.place) if self.place else UNKNOWN, original=self.original)

    def placed(self, at: Placement) -> Stored:
        """Return the record with the batch's location."""
        return Stored(at.original or self.original, "", (at.partition, at.base_offset, at.store_ms, at.durability))


class Numbers(msgspec.Struct, array_like=True):
    """The sequence numbers that a named producer has stored in one queue."""

    ranges: list[tuple[int, int]] = []
    """Ascending, with exclusive ends."""
    last: Stored | None = None
    """Its last batch."""

    def has(self, first: int, count: int) -> bool:
        """Whether the numbers are stored. Raises `Code.BAD_PARAMETER` if only some are."""
        for begin, end in self.ranges:
            if begin <= first and first + count <= end:
                return True
            if begin < first + count and first < end:
                text = f"only some of the sequence numbers {first} to {first + count - 1} were stored before"
                raise bad_argument(text, next_step="Send the same batches again, or one message at a time")
        return False

    def add(self, first: int, count: int) -> None:
        """Add a range of new sequence numbers."""
        merged: list[tuple[int, int]] = []
        for begin, end in sorted([*self.ranges, (first, first + count)]):
            merged.append((merged.pop()[0] if merged and merged[-1][1] == begin else begin, end))
        if len(merged) > MAX_RANGES:
            merged[:2] = [(0, merged[1][1])]
        self.ranges = merged


class Named(msgspec.Struct, array_like=True):
    """A named producer."""

    producer_id: int
    epoch: int = 0
    opened_ms: int = 0
    commit_id: str = ""
    """Its last commit. The next one waits for it, which keeps its messages in order."""
    queues: dict[str, Numbers] = {}


_window = msgspec.msgpack.Decoder(Window).decode
_stored = msgspec.msgpack.Decoder(Stored).decode
_named = msgspec.msgpack.Decoder(Named).decode


def _current(view: View, unique: Unique) -> Named:
    """Return the producer of a batch. Raises `ErrorKind.FENCED` if it was fenced or evicted."""
    data = view.get(f"producer/{unique.producer}")
    named = None if data is None else _named(data)
    if named is None or named.epoch != unique.epoch:
        text = f"another producer has opened the name {unique.producer!r} and replaced this one"
        raise error(
            Code.PRODUCER_ID_ALREADY_EXISTS,
            text,
            next_step="Stop this producer: only one can use a name at a time",
            field="name",
        )
    return named


def _original(batch: OutgoingBatch) -> Original:
    header = BatchHeader(*HEADER.unpack_from(batch.batch.head))
    return header.born_ms, header.producer_id, header.first_sequence


class _Decision:
    """The decision that splits the batches of one commit into duplicates and new ones. Does no I/O."""

    def __init__(self, commits: Commits, batches: Sequence[OutgoingBatch], windows: dict[str, Window]) -> None:
        self._commits = commits
        self._batches = batches
        self._windows = windows
        """The deduplication windows of the queues whose keys this layer stores."""
        self.duplicates: dict[int, Placement] = {}

    def decide(self, view: View, commit_id: str) -> list[OutgoingBatch]:
        """Record the new batches, and return them as the driver below takes them."""
        self.duplicates = {}
        new: list[OutgoingBatch] = []
        for index, batch in enumerate(self._batches):
            earlier = self._admit(view, commit_id, batch, batch.unique) if batch.unique else None
            if earlier is not None:
                self.duplicates[index] = earlier.duplicate()
                continue
            key = batch.unique.key if batch.unique and batch.destination not in self._windows else None
            new.append(msgspec.structs.replace(batch, unique=None if key is None else Unique(key=key)))
        return new

    def note(self, view: View, placements: list[Placement]) -> None:
        """Record where the new batches were stored."""
        new = [batch for index, batch in enumerate(self._batches) if index not in self.duplicates]
        for batch, placement in zip(new, placements, strict=True):
            stored = Stored(_original(batch), "").placed(placement)
            if (key := self._key(batch)) is not None and view.get(key) is not None:
                view.put(key, encoded(stored), self._windows[batch.destination].seconds)
            name = f"producer/{batch.unique.producer}" if batch.unique and batch.unique.producer is not None else ""
            if name and (data := view.get(name)) is not None and batch.destination in (named := _named(data)).queues:
                named.queues[batch.destination].last = stored
                view.put(name, encoded(named))

    def placements(self, new: list[Placement]) -> list[Placement]:
        """Return the placement of each batch, given those of the new ones."""
        rest = iter(new)
        return [self.duplicates.get(index) or next(rest) for index in range(len(self._batches))]

    def _key(self, batch: OutgoingBatch) -> str | None:
        window = self._windows.get(batch.destination)
        if window is None or batch.unique is None or batch.unique.key is None:
            return None
        return f"key/{digest(window.salt, batch.unique.key)}"

    def _admit(self, view: View, commit_id: str, batch: OutgoingBatch, unique: Unique) -> Stored | None:
        """Record a batch, or return the record of the one that it repeats."""
        record = Stored(_original(batch), commit_id)
        named = numbers = None
        if unique.producer is not None:
            named = _current(view, unique)
            self._commits.require_sent(view, named.commit_id)
            numbers = named.queues.setdefault(batch.destination, Numbers())
            if numbers.has(unique.sequence, batch.batch.count):
                return numbers.last if numbers.last and numbers.last.original[2] == unique.sequence else record
        if (key := self._key(batch)) is not None:
            if (data := view.get(key)) is not None:
                self._commits.require_sent(view, _stored(data).commit_id)
                return _stored(data)
            view.put(key, encoded(record), self._windows[batch.destination].seconds)
        if named is not None and numbers is not None:
            numbers.add(unique.sequence, batch.batch.count)
            numbers.last, named.commit_id = record, commit_id
            view.put(f"producer/{unique.producer}", encoded(named))
        return None


class DeduplicationLayer(Layer):
    """Adds UNIQUE."""

    provides = frozenset((Capability.UNIQUE,))

    def __init__(self, inner: Driver, adds: frozenset[Capability]) -> None:
        super().__init__(inner, adds)
        self._commits = Commits(shared_state(self.native, COMMITS_QUEUE), "unique", inner)
        self._settings = shared_state(self.native)
        self._keeps_keys = not self.native.traits.deduplicates
        self._turns: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        """One lock per named producer, whose commits run one at a time."""

    @classmethod
    def obstacle(cls, inner: Driver, capability: Capability) -> str | None:  # noqa: ARG003 - it provides one
        """Return why the system cannot store keys and producers; None if it can."""
        return state_obstacle(native_of(inner))

    def uses_below(self, uses: Sequence[Use]) -> Sequence[Use]:
        """Return the uses without the setting `deduplication_window`."""
        return [msgspec.structs.replace(u, settings=self._below(u.settings)) if u.settings else u for u in uses]

    async def problems(self, uses: Sequence[Use]) -> list[Problem]:
        """Check that the account may use the state queues, if the program declares a deduplication window."""
        if not self._keeps_keys or not any((use.settings or {}).get(WINDOW) for use in uses):
            return []
        return [*await self._settings.problems(self.native), *await self._commits.state.problems(self.native)]

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group. Consumers complete the sends of producers that have died."""
        subscription = await self.inner.subscribe(spec)
        self._commits.watch()
        return subscription

    # Sending

    async def open_producer(self, name: str) -> ProducerEpoch:
        """Open a named producer, after its predecessor's last commit has been sent."""
        drawn = secrets.randbits(PRODUCER_BITS)

        def decide(view: View) -> Named:
            data = view.get(f"producer/{name}")
            named = Named(drawn) if data is None else _named(data)
            self._commits.require_sent(view, named.commit_id)
            if data is None and len(others := view.scan("producer/")) >= MAX_PRODUCERS:
                view.delete(min(others, key=lambda key: _named(others[key]).opened_ms))
            named.epoch, named.opened_ms = named.epoch + 1, view.now_ms
            view.put(f"producer/{name}", encoded(named))
            return named

        named = await self._commits.update(decide)
        sequences = {queue: numbers.ranges[-1][1] - 1 for queue, numbers in named.queues.items() if numbers.ranges}
        return ProducerEpoch(name, named.producer_id, named.epoch, sequences)

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store the batches that are no duplicates. Raises as `Driver.commit` and `Commits.run`."""
        uniques = [each.unique for each in batches if each.unique is not None]
        if not uniques:
            return await self.inner.commit(batches, settlements)
        name = uniques[0].producer
        if name is None and not self._keeps_keys and len(batches) == 1 and not settlements:
            return await self.inner.send(batches)
        if name is None:
            return await self._commit(batches, settlements)
        async with self._turns[name]:
            return await self._commit(batches, settlements)

    async def _commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        keyed = {each.destination for each in batches if each.unique and each.unique.key is not None}
        windows = {queue: await self._required_window(queue) for queue in keyed} if self._keeps_keys else {}
        decision = _Decision(self._commits, batches, windows)
        if not settlements:
            return decision.placements(await self._commits.run(decision.decide, decision.note))
        # Only the driver below can settle. The batches of a transaction have fresh numbers, which no retry repeats, so
        # it is safe to record them first.
        new = await self._commits.update(partial(decision.decide, commit_id=""))
        return decision.placements(await self.inner.commit(new, settlements))

    async def _required_window(self, queue: str) -> Window:
        key = f"window/{queue}"
        data = await self._settings.get(key) or await self._settings.get(key, fresh=True)
        if data is None:
            text = f"{queue} has no deduplication window, so a key cannot make a message unique"
            step = f"Set one: oms queue update {queue} --deduplication-window 600"
            raise bad_argument(text, next_step=step, field="key")
        return _window(data)

    # Administration

    def _below(self, config: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in config.items() if name != WINDOW or not self._keeps_keys}

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue, and store its window."""
        seconds = _seconds(config)
        await self.inner.create_queue(name, partitions, self._below(config))
        await self._set_window(name, seconds, new=True)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change a queue's settings. A new window applies to the keys that are sent from now on."""
        seconds, below = _seconds(config), self._below(config)
        if below or not config:
            await self.inner.update_queue(name, below)
        else:
            await self.inner.describe_queue(name)
        if WINDOW in config:
            await self._set_window(name, seconds, new=False)

    async def delete_queue(self, name: str) -> None:
        """Delete a queue, with its deduplication window and its producers' sequence numbers."""

        def forget(key: str, view: View) -> None:
            if (data := view.get(key)) is not None and (named := _named(data)).queues.pop(name, None) is not None:
                view.put(key, encoded(named))

        await self.inner.delete_queue(name)
        await self._set_window(name, None, new=True)
        for key, data in (await self._commits.state.scan("producer/", fresh=True)).items():
            if name in _named(data).queues:
                await self._commits.state.update(partial(forget, key))

    async def _set_window(self, queue: str, seconds: float | None, new: bool) -> None:
        key, salt = f"window/{queue}", self._settings.new_id().hex()

        def decide(view: View) -> None:
            data = view.get(key)
            if seconds is None:
                view.delete(key)
            else:
                view.put(key, encoded(Window(seconds, salt if new or data is None else _window(data).salt)))

        if self._keeps_keys and (seconds is not None or await self._settings.get(key) is not None):
            await self._settings.update(decide)

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue, with its window."""
        return await self._with_window(await self.inner.describe_queue(name))

    async def describe_queues(self, namespace: str) -> list[QueueInfo]:
        """Describe the queues of a namespace, with their windows."""
        return [await self._with_window(each) for each in await self.inner.describe_queues(namespace)]

    async def _with_window(self, info: QueueInfo) -> QueueInfo:
        data = await self._settings.get(f"window/{info.name}") if self._keeps_keys else None
        if data is None:
            return info
        return msgspec.structs.replace(info, config={**info.config, WINDOW: _window(data).seconds})

    async def close(self) -> None:
        """Stop completing commits, and close the driver below."""
        try:
            await self._commits.close()
            await self._settings.close()
        finally:
            await self.inner.close()


def _seconds(config: dict[str, Any]) -> float | None:
    given = config.get(WINDOW)
    if given is not None and (isinstance(given, bool) or not isinstance(given, int | float) or not 0 < given < 1e9):
        raise bad_argument(f"{WINDOW}: {given!r} is not a positive number of seconds", field=WINDOW)
    return None if given is None else float(given)
