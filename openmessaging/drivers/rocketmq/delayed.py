"""Listing, cancelling and rescheduling delayed messages.

Brokers keep them in the topic of their timer, which is indexed by message id. A recall appends a marker with the same
id and tick, and the timer drops both when that tick comes. So a message waits if its tick is ahead and has no marker.
Source: RocketMQ, `RecallMessageProcessor` and `TimerMessageStore`.
"""

from __future__ import annotations

import base64
import re
import time
from collections import OrderedDict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from openmessaging.drivers.rocketmq.connection import Proxy
from openmessaging.drivers.rocketmq.reader import Reader, Stored
from openmessaging.drivers.rocketmq.remoting import Brokers, together
from openmessaging.drivers.rocketmq.route import Topic
from openmessaging.drivers.rocketmq.sender import CLIENT, native_for
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.headers import shown
from openmessaging.model.timing import DelayedInfo
from openmessaging.system.attempts import Attempts
from openmessaging.system.clock import SystemClock

_TIMER = "rmq_sys_wheel_timer"
_RECALL, _TOO_LATE = 370, 604
_MARGIN_MS = 500
"""A marker needs this long to reach the timer, so a message that is due sooner is too late."""
_INDEXED_WITHIN = 10.0
_MOST_SCANNED = 100_000
_ID = re.compile(r"[0-9A-Fa-f]{32,64}")


class _Entry(NamedTuple):
    """A delayed message, or the marker of its recall."""

    broker: str
    message_id: str
    tick_ms: int
    is_marker: bool
    stored: Stored


class Delayed:
    """The delayed messages of all brokers, which have the configuration `settings`."""

    def __init__(self, proxy: Proxy, brokers: Brokers, settings: Mapping[str, str]) -> None:
        self._proxy = proxy
        self._brokers = brokers
        self._reader = Reader(brokers)
        self._tick_ms = int(settings.get("timerPrecisionMs", 1000))
        self._longest_ms = int(settings.get("timerMaxDelaySec", 259_200)) * 1000
        self._unindexed: OrderedDict[str, float] = OrderedDict()
        """The ids that this process sent a moment ago, with the time by which brokers have indexed them."""

    def sent(self, message_id: str) -> None:
        """Record that a delayed message was stored."""
        now = time.monotonic()
        self._unindexed[message_id] = now + _INDEXED_WITHIN
        while self._unindexed and next(iter(self._unindexed.values())) < now:
            self._unindexed.popitem(last=False)

    async def find(self, queue: str, topic: Topic, message_id: str) -> DelayedInfo | None:
        """A message that is not due yet. Raises `Code.BAD_PARAMETER` for an invalid id."""
        waiting = _waiting(await self._entries(topic, message_id))
        return _info(queue, topic, waiting[0]) if waiting else None

    async def cancel(self, topic: Topic, message_id: str) -> bool:
        """Cancel a message; False if it is too late."""
        waiting = _waiting(await self._entries(topic, message_id), _MARGIN_MS)
        return bool(waiting) and all(await together(self._recall(topic, each) for each in waiting))

    async def reschedule(self, queue: str, topic: Topic, message_id: str, due_ms: int) -> bool:
        """Send a message again for another time, and cancel the first. A failure in between leaves both."""
        entries = await self._entries(topic, message_id)
        waiting = _waiting(entries, 4 * _MARGIN_MS)
        if not waiting:
            return False
        record = waiting[0].stored.record()
        headers = record.headers or {}
        headers["delayTime"] = max(due_ms - headers["bornTimestamp"], 1)
        partition = _info(queue, topic, waiting[0]).partition
        proxy = topic.places[partition][0] if partition in topic.places else self._proxy
        group = waiting[0].stored.properties.get("__SHARDINGKEY", "")
        message = native_for(proxy.types, topic, record, group)
        # A marker drops all copies in its tick. Consumers hold a message that comes early.
        while (due_ms - 1) // self._tick_ms * self._tick_ms in {each.tick_ms for each in entries}:
            due_ms -= self._tick_ms
        message.system_properties.delivery_timestamp.FromMilliseconds(due_ms)
        request = proxy.calls.SendMessageRequest(messages=[message])
        await proxy.retry(queue, lambda: proxy.call("SendMessage", CLIENT, request))
        await together(self._recall(topic, each) for each in waiting)
        return True

    async def listed(self, queue: str, topic: Topic, maximum: int) -> list[DelayedInfo]:
        """The messages of a queue that are due next.

        Raises `Code.STORAGE_SERVICE_BUSY` if the timers hold too many to read them all.
        """
        for message_id in [*self._unindexed][-2 * len(topic.shares) :]:
            await self._entries(None, message_id)
        running = await self._brokers.masters()
        found = await together(self._scan(each.broker, topic) for each in topic.shares if each.broker in running)
        infos = [_info(queue, topic, each) for entries in found for each in _waiting(entries)]
        return sorted(infos, key=lambda info: info.due_ms)[:maximum]

    async def _scan(self, broker: str, topic: Topic) -> Sequence[_Entry]:
        timer = (broker, 0)
        offset = await self._reader.find_time(_TIMER, timer, SystemClock().now_ms() - self._longest_ms)
        _, end = await self._reader.span(_TIMER, timer)
        if end - offset > _MOST_SCANNED:
            what = f"the timer of {broker} has {end - offset} entries, and at most {_MOST_SCANNED} are searched"
            step = "Cancel or reschedule messages by the ids that their sends returned"
            raise error(Code.STORAGE_SERVICE_BUSY, what, next_step=step)
        entries: list[_Entry] = []
        while offset < end and (messages := await self._reader.pull(_TIMER, timer, offset, end - offset)):
            entries += [each for each in _entries_of(broker, topic, messages) if each.tick_ms > SystemClock().now_ms()]
            offset = messages[-1].offset + 1
        return entries

    async def _entries(self, topic: Topic | None, message_id: str) -> Sequence[_Entry]:
        """The copies and markers of a message, in one topic or in all."""
        if not _ID.fullmatch(message_id):
            step = "Give the id that the send returned"
            raise bad_argument(f"{shown(message_id)} is not a message id", next_step=step, field="message_id")
        attempts = Attempts(self._unindexed.get(message_id, 0.0) - time.monotonic(), first=0.02, longest=0.1)
        while True:
            brokers = list(await self._brokers.masters())
            stored = await together(self._reader.by_id(_TIMER, broker, message_id) for broker in brokers)
            found = [each for at, broker in enumerate(brokers) for each in _entries_of(broker, topic, stored[at])]
            if found or not await attempts.pause():
                return found

    async def _recall(self, topic: Topic, entry: _Entry) -> bool:
        """Append a marker, and wait until it can be found."""
        text = f"v1 {topic.native} {entry.broker} {entry.tick_ms + 1} {entry.message_id}"
        handle = base64.urlsafe_b64encode(text.encode()).decode()
        fields = {"producerGroup": CLIENT, "topic": topic.native, "recallHandle": handle, "bname": entry.broker}
        if (await self._brokers.ask_broker(entry.broker, _RECALL, fields, accept=(_TOO_LATE,))).code:
            return False
        async for _ in Attempts(_INDEXED_WITHIN, first=0.02, longest=0.1):
            if not any(each[:3] == entry[:3] for each in _waiting(await self._entries(topic, entry.message_id))):
                break
        return True


def _entries_of(broker: str, topic: Topic | None, messages: Iterable[Stored]) -> list[_Entry]:
    return [
        _Entry(broker, given.get("UNIQ_KEY", ""), int(given["TIMER_OUT_MS"]), "TIMER_DEL_UNIQKEY" in given, each)
        for each in messages
        if "TIMER_OUT_MS" in (given := each.properties) and (topic is None or given.get("REAL_TOPIC") == topic.native)
    ]


def _waiting(entries: Sequence[_Entry], margin_ms: int = 0) -> list[_Entry]:
    """The messages whose tick is ahead and has no marker, each once."""
    recalled = {each[:3] for each in entries if each.is_marker}
    soon = SystemClock().now_ms() + margin_ms
    return [*{each[:3]: each for each in entries if each.tick_ms > soon and each[:3] not in recalled}.values()]


def _info(queue: str, topic: Topic, entry: _Entry) -> DelayedInfo:
    record, given = entry.stored.record(), entry.stored.properties
    headers = record.headers or {}
    due_ms = int(given.get("TIMER_DELIVER_MS", entry.tick_ms))
    if "delayTime" in headers:
        due_ms = headers["bornTimestamp"] + headers["delayTime"]
    partition = topic.numbers.get((entry.broker, int(given.get("REAL_QID", 0))), 0)
    return DelayedInfo(entry.message_id, queue, partition, due_ms, record.message_key, len(record.data))
