"""Sending: as many messages per call as possible, in order within each queue."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, count
from typing import Any

import msgspec

from openmessaging.drivers.mapping import unpacked
from openmessaging.drivers.partial import Outcome, check_partition
from openmessaging.drivers.rocketmq.codec import to_native
from openmessaging.drivers.rocketmq.connection import Proxy
from openmessaging.drivers.rocketmq.failures import ConnectionLost, ProxyError
from openmessaging.drivers.rocketmq.route import DELAY, FIFO, MIXED, NORMAL, TRANSACTION, Topic
from openmessaging.drivers.rocketmq.topics import Topics
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument
from openmessaging.model.message import Record
from openmessaging.model.spi import Durability, OutgoingBatch, Placement

CLIENT = "oms-producer"
_CALL_BYTES = 2 << 20
"""The approximate size of one call; a broker accepts 4 MiB."""
_MAX_CONCURRENT = 32
"""The limit of concurrent calls per queue."""
_AVOIDED_FOR = 10.0
"""Seconds for which messages that may go anywhere avoid a broker that did not answer."""


class Outgoing(msgspec.Struct, eq=False):
    """A message being sent."""

    batch: int
    """The index of its batch in the `put`."""
    key: str | None
    wanted: int | None
    """The partition that the sender chose; None where the key or any partition will do."""
    partition: int
    proxy: Proxy
    alone: bool
    """Whether it needs its own call, because proxies route only single messages by message group."""
    message: Any
    offset: int = -1
    failure: OMSRuntimeException | None = None


class Sender:
    """The producer side of the driver. `on_delayed` gets the id of each message that waits in a timer."""

    def __init__(
        self, proxy: Proxy, topics: Topics, durability: Durability, on_delayed: Callable[[str], object] | None = None
    ) -> None:
        self._proxy = proxy
        self._topics = topics
        self._durability = durability
        self._on_delayed = on_delayed
        self._round_robin = count()
        """The round-robin counter for batches without a partition."""
        self._avoided: dict[str, float] = {}
        """The time until which each broker is avoided."""

    async def put(self, batches: Sequence[OutgoingBatch]) -> list[Outcome]:
        """Store batches, in order within each queue, and return their outcomes."""
        queues: dict[str, list[int]] = {}
        for index, batch in enumerate(batches):
            queues.setdefault(batch.destination, []).append(index)
        outcomes: dict[int, Outcome] = {}

        async def store(queue: str, indexes: list[int]) -> None:
            try:
                topic = await self._topics.use(queue, _kind([batches[each] for each in indexes]))
            except OMSRuntimeException as failure:
                outcomes.update(dict.fromkeys(indexes, failure))
                return
            items: dict[int, list[Outgoing]] = {}
            for index in indexes:
                try:
                    items[index] = self._written(topic, index, batches[index])
                except OMSRuntimeException as failure:
                    outcomes[index] = failure
            await self._send_all(queue, topic, chain.from_iterable(items.values()))
            outcomes.update({index: self._outcome(found) for index, found in items.items()})

        await asyncio.gather(*(store(queue, indexes) for queue, indexes in queues.items()))
        return [outcomes[index] for index in range(len(batches))]

    async def put_anywhere(self, batches: Sequence[OutgoingBatch]) -> list[Outcome]:
        """Store batches as `put` does, but ignore the partitions that they name."""
        return await self.put([msgspec.structs.replace(batch, partition=None) for batch in batches])

    def _written(self, topic: Topic, index: int, batch: OutgoingBatch) -> list[Outgoing]:
        wanted = batch.partition if topic.ordered else None
        if wanted is not None:
            check_partition(batch.destination, wanted, len(topic.queues))
        anywhere = self._any_partition(topic)
        items = []
        for record in unpacked(batch):
            key, own = record.message_key, wanted
            if key is not None and topic.ordered and own == topic.partition_of(key):
                own = None
            partition, proxy, group = self._place(topic, key, own, anywhere)
            message = native_for(self._proxy.types, topic, record, group)
            several = partition in topic.places and topic.places[partition][2] > 1
            items.append(Outgoing(index, key, own, partition, proxy, several and bool(group), message))
        return items

    def _any_partition(self, topic: Topic) -> int:
        """The next partition in turn; the first where the proxy chooses the message queue."""
        choices = topic.writable
        if len(choices) < 2 or not (topic.ordered or topic.local_mode):
            return choices[0] if choices else 0
        if self._avoided:
            now = time.monotonic()
            choices = [each for each in choices if self._avoided.get(topic.queues[each][0], 0.0) < now] or choices
        return choices[next(self._round_robin) % len(choices)]

    def _place(self, topic: Topic, key: str | None, wanted: int | None, anywhere: int) -> tuple[int, Proxy, str]:
        """The partition, proxy and message group of a message."""
        partition = wanted if wanted is not None else topic.partition_of(key) if key and topic.ordered else anywhere
        if partition not in topic.places:
            return partition, self._proxy, ""  # `_send` waits for it
        return partition, topic.places[partition][0], topic.group(key, partition)

    def _outcome(self, items: list[Outgoing]) -> Outcome:
        for each in items:
            if each.failure is not None:
                return each.failure
        base = items[0].offset
        in_a_row = all(each.offset == base + at for at, each in enumerate(items))
        now_ms = time.time_ns() // 1_000_000
        return Placement(items[0].partition, base if in_a_row else -1, now_ms, self._durability)

    async def _send_all(self, queue: str, topic: Topic, items: Iterable[Outgoing]) -> None:
        """Send a queue's messages. Delayed messages and those routed by message group get one call each, because
        batches support neither."""
        sequences: dict[object, list[list[Outgoing]]] = {}
        sizes: dict[Proxy, int] = {}
        for item in items:
            system = item.message.system_properties
            if system.HasField("delivery_timestamp"):
                sequences[id(item)] = [[item]]
            elif item.alone or item.partition not in topic.places:
                sequences.setdefault(item.key or item.partition, []).append([item])
            else:
                calls = sequences.setdefault(item.proxy, [])
                size = item.message.ByteSize()
                sizes[item.proxy] = sizes.get(item.proxy, 0) + size
                if not calls or sizes[item.proxy] > _CALL_BYTES:
                    calls.append([])
                    sizes[item.proxy] = size
                calls[-1].append(item)
        room = asyncio.Semaphore(_MAX_CONCURRENT)

        async def go(calls: list[list[Outgoing]]) -> None:
            for at, call in enumerate(calls):
                async with room:
                    failure = await self._send(queue, topic, call)
                if (
                    failure is not None and failure.code >= Code.SERVER_ERROR
                ):  # the rest would wait as long, or overtake it
                    for item in chain.from_iterable(calls[at + 1 :]):
                        item.failure = failure
                    return

        await asyncio.gather(*map(go, sequences.values()))

    async def _send(self, queue: str, topic: Topic, items: list[Outgoing]) -> OMSRuntimeException | None:
        """Store messages atomically in one call. If the proxy refuses, retry each batch separately."""
        first = items[0]

        async def call() -> Any:
            nonlocal topic
            current = await self._topics.current(queue)
            if current is not topic or self._avoided:
                topic = current
                self._place_again(topic, items)
            try:
                if first.partition not in topic.places:
                    raise ConnectionLost(
                        f"partition {first.partition} takes no messages: its broker is down or read-only"
                    )
                request = first.proxy.calls.SendMessageRequest(messages=[each.message for each in items])
                return await first.proxy.call("SendMessage", CLIENT, request)
            except (ConnectionLost, ProxyError) as failure:
                if isinstance(failure, ConnectionLost) or failure.retriable:
                    self._avoid(topic, first.partition)
                    self._topics.expire(queue)
                raise

        try:
            answer = await self._proxy.retry(queue, call, stores=True)
        except OMSRuntimeException as failure:
            batches = sorted({each.batch for each in items})
            if len(batches) > 1 and isinstance(failure.__cause__, ProxyError) and failure.code < Code.SERVER_ERROR:
                for batch in batches:
                    await self._send(queue, topic, [each for each in items if each.batch == batch])
                return None
            self._topics.expire(queue)
            for each in items:
                each.failure = failure
            return failure
        entry = answer.entries[0]
        if entry.recall_handle and self._on_delayed is not None:
            self._on_delayed(first.message.system_properties.message_id)
        # If the proxy chose among several message queues, the offset would be taken for one of the first.
        known = topic.ordered or len(topic.queues) == 1
        if known and not first.message.system_properties.HasField("delivery_timestamp"):
            for at, each in enumerate(items):
                each.offset = entry.offset + at
        return None

    def _avoid(self, topic: Topic, partition: int) -> None:
        if len(topic.shares) > 1 and partition < len(topic.queues):
            self._avoided[topic.queues[partition][0]] = time.monotonic() + _AVOIDED_FOR

    def _place_again(self, topic: Topic, items: list[Outgoing]) -> None:
        """Place the messages of a call by the current route, and away from avoided brokers."""
        now = time.monotonic()
        self._avoided = {broker: until for broker, until in self._avoided.items() if until > now}
        anywhere = items[0].partition
        if anywhere not in topic.places or topic.queues[anywhere][0] in self._avoided:
            anywhere = self._any_partition(topic)
        for item in items:
            item.partition, item.proxy, group = self._place(topic, item.key, item.wanted, anywhere)
            item.message.system_properties.message_group = group


def native_for(types: Any, topic: Topic, record: Record, group: str, kind: str = "") -> Any:
    """Convert a record to a message that the topic's type accepts. `kind`: TRANSACTION for a prepared message.

    Raises `Code.BAD_PARAMETER` if there is no such message.
    """
    message = to_native(types, topic.native, record, group, repeat_key=topic.by_crc or not group)
    if topic.kind == MIXED:
        return message
    system = message.system_properties
    kind = kind or (DELAY if system.HasField("delivery_timestamp") else "")
    if topic.kind == DELAY and not kind:  # it is due at once
        system.message_type = types.MessageType.DELAY
        system.delivery_timestamp.FromMilliseconds(1)
    elif kind != topic.kind and (kind or topic.kind == TRANSACTION) and "UNSPECIFIED" not in topic.kind:
        raise wrong_type(topic, kind or NORMAL)
    return message


def wrong_type(topic: Topic, needed: str) -> OMSRuntimeException:
    """The error for a message that needs a topic of another type."""
    what = {DELAY: "delayed", NORMAL: "ordinary"}.get(needed, "prepared")
    step = (
        f'Use another queue for them, created with rocketmq={{"message.type": "{needed}"}}; or set the brokers\' '
        f"enableMixedMessageType=true, and run mqadmin updateTopic -t {topic.native} -a +message.type=MIXED"
    )
    return bad_argument(f"the topic {topic.native} of type {topic.kind} takes no {what} messages", next_step=step)


def _kind(batches: Sequence[OutgoingBatch]) -> str:
    """The topic type that these batches need, if MIXED is not available."""
    if any(each.timing for each in batches):
        return DELAY
    return NORMAL if all(each.partition is None for each in batches) else FIFO
