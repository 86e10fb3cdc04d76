"""Consumer groups on the brokers. A group spans all topics and has an offset per message queue."""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Sequence
from typing import Any

import msgspec

from openmessaging.drivers.naming import in_use
from openmessaging.drivers.rocketmq.dead_letters import DLQ
from openmessaging.drivers.rocketmq.names import LONGEST_TOPIC, NAMES
from openmessaging.drivers.rocketmq.reader import Queue, Reader
from openmessaging.drivers.rocketmq.remoting import DENIED, NO_GROUP, NO_TOPIC, NOT_FOUND, Brokers, together
from openmessaging.drivers.rocketmq.route import Topic
from openmessaging.drivers.rocketmq.source import SPARE_ATTEMPTS
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.destination import DEFAULT_NAMESPACE
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.spi import GroupConfig, GroupInfo, SubscriptionSpec

logger = logging.getLogger("openmessaging")

ORDERLY, RETRIES = "consumeMessageOrderly", "retryMaxTimes"
_MAKE, _ALL, _DELETE, _SETTINGS, _OF_TOPIC, _TOPICS = 200, 201, 207, 352, 300, 343
_OFFSET, _COMMIT, _MOVE = 14, 15, 222
_DEFAULTS = {ORDERLY: False, RETRIES: 16}
_COUNTED_WITHIN = 5.0


class Found(msgspec.Struct):
    """A consumer group's configuration and topics, as far as this account may see them."""

    visible: bool
    topics: set[str] = set()
    """The topics in which it has offsets."""
    settings: dict[str, dict[str, Any]] = {}
    """By the brokers that have it."""

    @property
    def is_blank(self) -> bool:
        """Whether it was never used or configured. Any question about a group may create such a one."""
        return self.visible and not self.topics and all(_DEFAULTS.items() <= s.items() for s in self.settings.values())


class Groups:
    """The consumer groups of all brokers. `native_dead_letters`: whether their dead letters go to `%DLQ%GROUP`."""

    def __init__(self, brokers: Brokers, native_dead_letters: bool) -> None:
        self._brokers = brokers
        self._reader = Reader(brokers)
        self._native_dead_letters = native_dead_letters
        self._recent: dict[tuple[str, str], deque[tuple[float, Queue, int]]] = {}
        """This process's recent acks by topic and group, because brokers count them with a delay."""

    def settled(self, topic: str, native: str, queue: Queue, offset: int) -> None:
        """Record an ack."""
        now = time.monotonic()
        recent = self._recent.setdefault((topic, native), deque())
        recent.append((now, queue, offset))
        while recent[0][0] < now - _COUNTED_WITHIN:
            recent.popleft()

    async def native(self, group: str) -> str:
        """The name of a group in RocketMQ."""

        async def exists(native: str) -> bool:
            return bool((await self.look_up(native)).settings)

        return await in_use(NAMES.group_spellings(group), exists)

    async def look_up(self, native: str) -> Found:
        """Find a group without creating it, as asking a broker for its settings would."""
        answers = await self._brokers.ask_all(_TOPICS, {"group": native}, accept=(DENIED,))
        if any(answer.code for answer in answers.values()):
            return Found(visible=False)
        topics = {name: answer.json().get("topicList") or () for name, answer in answers.items()}

        async def settings(broker: str) -> dict[str, Any] | None:
            if not topics[broker]:
                listed = await self._brokers.ask_broker(broker, _ALL, {}, accept=(DENIED,))
                if not listed.code:
                    return dict(listed.json()["subscriptionGroupTable"]).get(native)
            answer = await self._brokers.ask_broker(broker, _SETTINGS, {"group": native}, accept=(NO_GROUP,))
            return None if answer.code else dict(answer.json())

        found = zip(topics, await together(map(settings, topics)), strict=True)
        return Found(True, {name for each in topics.values() for name in each}, {b: s for b, s in found if s})

    async def join(self, topic: Topic, native: str, spec: SubscriptionSpec) -> None:
        """Create a group on the brokers that lack it, and give it an offset in each message queue that has none."""
        await self._make(native, spec, Found(visible=True) if spec.broadcast else await self.look_up(native))
        running = await self._brokers.masters()
        queues = [queue for queue in topic.queues if queue[0] in running]
        offsets = await together(self._committed(topic.native, native, queue, (DENIED, NO_TOPIC)) for queue in queues)
        missing = [queue for queue, offset in zip(queues, offsets, strict=True) if offset is None]
        # Brokers would start an added message queue at its end, and skip what was sent to it so far.
        start = spec.config.start if missing == queues else "earliest"
        await together(self._begin(topic.native, native, queue, start) for queue in missing)

    async def extend(self, topic: Topic, native: str, spec: SubscriptionSpec) -> None:
        """Set up a group on the brokers and message queues that a topic gained, from their first message."""
        config = msgspec.structs.replace(spec.config, start="earliest")
        await self.join(topic, native, msgspec.structs.replace(spec, config=config))

    async def _make(self, native: str, spec: SubscriptionSpec, found: Found) -> None:
        if not found.visible:
            return
        ordered, old = spec.config.order == "key", next(iter(found.settings.values()), None)
        brokers = (await self._brokers.masters()).keys() - found.settings.keys()
        # One above our limit, so that the driver dead-letters poison messages itself, with a reason. Never below the
        # default, because the group's consumers of other topics may have that.
        limit = max(spec.config.backoff.max_delivery, GroupConfig().backoff.max_delivery)
        retries = limit + 1 + (SPARE_ATTEMPTS if ordered else 0)
        settings = {**(old or {ORDERLY: ordered, RETRIES: retries}), "groupName": native}
        converts = old is not None and ordered and found.is_blank
        if converts:
            settings, brokers = {**settings, ORDERLY: True, RETRIES: retries}, brokers | found.settings.keys()
        settings["attributes"] = {f"+{name}": text for name, text in (settings.get("attributes") or {}).items()}
        body = msgspec.json.encode(settings)
        answers = await together(self._brokers.ask_broker(each, _MAKE, {}, body, (DENIED,)) for each in brokers)
        if converts and not any(answer.code for answer in answers):
            logger.warning("the unused group %s is now an ordered one, as order='key' needs", native)

    async def _begin(self, topic: str, native: str, queue: Queue, start: str) -> None:
        try:
            offset = await self._position(topic, queue, start)
        except OMSRuntimeException as failure:
            if failure.code != Code.FORBIDDEN or start != "earliest":
                raise
            offset = 0  # brokers move on to the oldest message that they have
        fields = {"consumerGroup": native, "topic": topic, "queueId": queue[1], "commitOffset": offset}
        # The proxy reports a missing group or right, in the same words with and without a name server.
        await self._brokers.ask_broker(queue[0], _COMMIT, fields, accept=(NO_GROUP, NO_TOPIC, DENIED))

    async def seek(self, queue: str, topic: Topic, group: str, to: str | Sequence[int | None]) -> None:
        """Reset a group's offsets.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` for an invalid position.
        """
        native = await self._existing(queue, topic, group)
        positions = [to] * len(topic.queues) if isinstance(to, str) else to
        for each, position in zip(topic.queues, positions, strict=False):
            if position is not None:
                offset = await self._position(topic.native, each, position)
                fields = {"group": native, "topic": topic.native, "queueId": each[1], "offset": offset}
                await self._brokers.ask_broker(each[0], _MOVE, {**fields, "timestamp": 0, "isForce": "true"})
        self._recent.pop((topic.native, native), None)

    async def _position(self, topic: str, queue: Queue, to: str | int) -> int:
        if isinstance(to, int):
            return _within(to, await self._reader.span(topic, queue))
        kind, _, number = to.partition(":")
        if to in ("earliest", "latest"):
            return (await self._reader.span(topic, queue))[to == "latest"]
        if number.isascii() and number.isdigit():
            if kind == "offset":
                return await self._position(topic, queue, int(number))
            if kind == "ts":
                return await self._reader.find_time(topic, queue, int(number))
        step = "Give earliest, latest, offset:<n> or ts:<ms>"
        raise bad_argument(f"{to!r} is not a valid position", next_step=step, field="position")

    async def origin(self, topic: str, broker: str, message_id: str) -> str:
        """The topic that a message of `%DLQ%GROUP` came from, which proxies do not tell; empty if it is not found."""
        found = await self._reader.by_id(topic, broker, message_id)
        return found[0].origin if found else ""

    async def names(self, topic: Topic) -> list[str]:
        """The groups that read a topic."""
        return sorted({NAMES.group_of(name) for name in await self._natives(topic)})

    async def _natives(self, topic: Topic) -> set[str]:
        answers = await self._brokers.ask_all(_OF_TOPIC, {"topic": topic.native})
        return {name for each in answers.values() for name in each.json().get("groupList") or ()}

    async def _existing(self, queue: str, topic: Topic, group: str) -> str:
        natives = await self._natives(topic)
        for native in NAMES.group_spellings(group):
            if native in natives:
                return native
        reason = f"group {group!r} of {queue!r} does not exist"
        raise error(Code.DESTINATION_NOT_FOUND, reason, next_step="List the groups")

    async def describe(self, queue: str, topic: Topic, group: str) -> GroupInfo:
        """Describe a group. Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        native = await self._existing(queue, topic, group)
        spans = await self._reader.spans(topic.native, topic.queues)
        offsets = await together(self._committed(topic.native, native, each) for each in topic.queues)
        floors = [_within(offset or 0, span) for offset, span in zip(offsets, spans, strict=True)]
        recent = {(topic.numbers.get(at), offset) for _, at, offset in self._recent.get((topic.native, native), ())}
        lag = sum(end - floor for floor, (_, end) in zip(floors, spans, strict=True))
        letters = queue_of(queue, group)
        if self._native_dead_letters or len(NAMES.spellings(letters)[-1]) > LONGEST_TOPIC:
            letters = f"{DEFAULT_NAMESPACE}://{DLQ}{native}"
        return GroupInfo(
            group,
            queue,
            lag=max(lag - sum(at is not None and offset >= floors[at] for at, offset in recent), 0),
            in_flight=0,
            retrying=0,
            floors=floors,
            dead_letter_queue=letters,
            oldest_ms=None,
            config=GroupConfig(),
        )

    async def _committed(self, topic: str, native: str, queue: Queue, accept: Sequence[int] = ()) -> int | None:
        """A group's offset in a message queue. None only if it certainly has none; 0 for a code in `accept`."""
        fields = {"consumerGroup": native, "topic": topic, "queueId": queue[1], "setZeroIfNotFound": "false"}
        answer = await self._brokers.ask_broker(queue[0], _OFFSET, fields, accept=(NOT_FOUND, *accept))
        return None if answer.code == NOT_FOUND else int(answer.fields.get("offset", 0))

    async def delete(self, queue: str, topic: Topic, group: str) -> None:
        """Delete a group.

        Raises `Code.DESTINATION_NOT_FOUND`; `Code.BAD_PARAMETER` if it reads other topics too, because it would lose
        its place in all.
        """
        native = await self._existing(queue, topic, group)
        read = (await self.look_up(native)).topics - {topic.native}
        sides = f"{queue}.oms-"  # the queues of its emulated priorities
        others = sorted(name for name in read if name[0] != "%" and not (NAMES.queue_of(name) or "").startswith(sides))
        if others:
            step = f"To delete it for all topics: mqadmin deleteSubGroup -g {native} -r true"
            raise bad_argument(f"group {group} also reads {', '.join(others[:5])}", next_step=step, field="group")
        await self.drop(native)

    async def drop(self, native: str) -> None:
        """Delete a group without checking that it exists."""
        await self._brokers.ask_all(_DELETE, {"groupName": native, "cleanOffset": "true"})
        self._recent = {key: recent for key, recent in self._recent.items() if key[1] != native}

    async def list(self, queue: str, topic: Topic) -> list[GroupInfo]:
        """The groups of a queue."""
        return await together(self.describe(queue, topic, each) for each in await self.names(topic))


def _within(offset: int, span: tuple[int, int]) -> int:
    return min(max(offset, span[0]), span[1])
