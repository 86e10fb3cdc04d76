"""Creating, changing and deleting topics on the brokers."""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from openmessaging.drivers.rocketmq.dead_letters import DLQ
from openmessaging.drivers.rocketmq.remoting import DENIED, NO_TOPIC, Brokers, failure_of, together
from openmessaging.drivers.rocketmq.route import MIXED, Topic
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error, unsupported
from openmessaging.model.headers import shown
from openmessaging.system.attempts import Attempts

logger = logging.getLogger("openmessaging")

TYPE = "message.type"
_CREATE, _CONFIG, _ALL = 17, 351, 206
_DELETE_IN_BROKER, _DELETE_IN_NAMES = 215, 216
_FAILED = 1
_OWN = (
    "%RETRY%",
    "rmq_sys_",
    "RMQ_SYS_",
    "SCHEDULE_TOPIC_",
    "TBW102",
    "SELF_TEST_TOPIC",
    "BenchmarkTest",
    "OFFSET_MOVED_EVENT",
    "TRANS_CHECK_MAX_TIME_TOPIC",
    "DefaultHeartBeatSyncerTopic",
)
"""The name prefixes of system topics."""


class TopicSettings(NamedTuple):
    """A queue's settings in RocketMQ's terms. `kind` is the topic's `message.type`."""

    kind: str = ""
    attributes: Mapping[str, str] = {}
    """The topic's attributes besides its type."""
    brokers: Collection[str] = ()
    """The brokers that may get its message queues; none: all."""


def settings_of(config: Mapping[str, Any], kept: float) -> TopicSettings:
    """Read a queue's settings. Brokers keep all messages for `kept` seconds (0: unknown).

    Raises OMSUnsupportException for those that RocketMQ lacks, `Code.BAD_PARAMETER` for invalid ones.
    """
    for name, value in config.items():
        _check_supported(name, value, kept)

    given = config.get("rocketmq") or {}
    if not isinstance(given, Mapping):
        raise _invalid(f"{shown(given)} is not a dict")

    attributes = {str(name): str(value) for name, value in given.items() if name != "brokers"}
    for name, text in attributes.items():
        has_separator = {",", "="} & {*name, *text}
        if not name or not text or has_separator:
            raise _invalid(f"{shown(name)} cannot be {shown(text)}")

    kind = attributes.pop(TYPE, "").upper()
    return TopicSettings(kind, attributes, _broker_names(given.get("brokers") or ()))


def _check_supported(name: str, value: Any, kept: float) -> None:
    """Raise `OMSUnsupportException` for a portable setting that RocketMQ cannot honour."""
    if value is None or value is False or name in ("rocketmq", "retention"):
        return
    if name == "retention_age" and (value <= kept or not kept):  # Messages may be deleted then, but need not be.
        return

    if name.startswith("retention"):
        step = f"Brokers keep all messages for {how_long(kept)}: change their setting fileReservedTime"
    elif name == "compact":
        step = f"Use another system for tables: brokers keep even the newest message of a key only for {how_long(kept)}"
    else:
        step = 'Leave it out; or try emulate="all", with which the client provides what it can'
    raise unsupported(f"{name}={value!r}", next_step=step)


def _broker_names(brokers: Any) -> list[str]:
    """Read the setting `brokers`, which is a list of names or a string of names with commas between them."""
    if isinstance(brokers, str):
        brokers = brokers.split(",")
    if not isinstance(brokers, list | tuple):
        raise _invalid(f"brokers: {shown(brokers)} is not a list of names")
    return [str(name).strip() for name in brokers]


def check_type(topic: Topic, settings: TopicSettings) -> None:
    """Raise `Code.BAD_PARAMETER` if a topic lacks the type of its settings. Changing it would stop its senders."""
    if settings.kind and topic.kind not in (settings.kind, MIXED):
        step = f"Leave it out, or run mqadmin updateTopic -t {topic.native} -a +{TYPE}={settings.kind}"
        what = f"the topic {topic.native} has the type {topic.kind}, not {settings.kind}"
        raise bad_argument(what, next_step=step, field="rocketmq")


def deal(native: str, count: int, brokers: Collection[str]) -> dict[str, int]:
    """Deal out a new topic's `count` message queues, and return the number for each broker.

    The brokers' order is a hash of their names and the topic's (rendezvous hashing). So small topics spread over the
    cluster, and processes that create one at the same time write the same configuration to the same brokers.
    """
    ranked = sorted(set(brokers), key=lambda broker: hashlib.sha256(f"{native}@{broker}".encode()).digest())
    if native.startswith(DLQ):  # each broker keeps its own dead letters, and would add itself to the route late
        count = max(count, len(ranked))
    return {broker: len(range(at, count, len(ranked))) for at, broker in enumerate(ranked)}


def how_long(kept: float) -> str:
    """The brokers' retention in words."""
    return f"{kept / 3600:g} hours" if kept else "a limited time (72 hours as shipped)"


def _invalid(reason: str) -> OMSRuntimeException:
    step = 'Give topic attributes and brokers, such as rocketmq={"message.type": "DELAY", "brokers": ["broker-a"]}'
    return bad_argument(f"rocketmq: {reason}", next_step=step, field="rocketmq")


class TopicAdmin:
    """The equivalent of `mqadmin`'s topic commands. Topics are given by their names in RocketMQ."""

    def __init__(self, brokers: Brokers) -> None:
        self._brokers = brokers

    async def exists(self, native: str) -> bool:
        """Whether any broker has a topic. Name servers learn of a new one a moment after its brokers."""
        return bool(await self._brokers.holding(native) or await self.configs(native))

    async def has_all(self, topic: Topic) -> bool:
        """Whether all brokers of a topic answer now. The list of masters alone can be seconds old."""
        answers = await self._brokers.ask_all(_CONFIG, {"topic": topic.native}, accept=(NO_TOPIC, DENIED))
        return {broker for broker, _ in topic.queues} <= answers.keys()

    async def configs(self, native: str) -> dict[str, dict[str, Any]]:
        """A topic's configuration on each running broker that has it, and that shows it to this account."""
        answers = await self._brokers.ask_all(_CONFIG, {"topic": native}, accept=(NO_TOPIC, DENIED))
        return {name: answer.json() for name, answer in answers.items() if not answer.code}

    async def make(self, native: str, count: int, settings: TopicSettings) -> None:
        """Create a topic with `count` message queues, dealt out to its brokers.

        A broker that gets none has the topic all the same. Name servers forget a topic whose brokers are all down, and
        the next client would create it again on another one.
        """
        masters = await self._brokers.masters()
        if unknown := sorted(set(settings.brokers) - masters.keys()):
            raise _invalid(f"there is no broker {unknown[0]!r}, only {', '.join(masters)}")
        attributes = {**settings.attributes, TYPE: settings.kind}
        sizes = deal(native, count, settings.brokers or masters)
        await self._write(native, {name: _config(size, attributes) for name, size in sizes.items() if size})
        # These come last, or another client could make a proxy cache a route without message queues.
        await self._write(native, {name: _config(0, attributes) for name, size in sizes.items() if not size})

    async def update(self, native: str, settings: TopicSettings) -> None:
        """Change a topic's attributes, and log each change."""
        if not settings.attributes:
            return
        changed = {}
        for name, config in (await self.configs(native)).items():
            old = config.get("attributes") or {}
            new = {key: text for key, text in settings.attributes.items() if old.get(key) != text}
            if new:
                changed[name] = {**config, "attributes": new}
        await self._write(native, changed)
        for name, config in changed.items():
            logger.warning("the topic %s on %s now has %s", native, name, config["attributes"])

    async def renew(self, native: str) -> None:
        """Delete a topic, and create it again as it was."""
        configs = await self.configs(native)
        if configs.keys() != await self._brokers.holding(native) or not await self.may_create(native):
            step = "Try again when all its brokers run, with the rights Get, Create and Delete on it"
            reason = f"the topic {native} could not be created again as it is"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step)
        await self.delete(native)
        await self._write(native, configs)

    async def _write(self, native: str, configs: Mapping[str, Mapping[str, Any]]) -> None:
        """Configure a topic on brokers, and wait a few seconds until the name server lists them all: a proxy would
        keep a part of the route for 20 s, and then move keys."""
        if not configs:
            return
        answers = await together(
            self._brokers.ask_broker(name, _CREATE, _request(native, config), accept=(_FAILED,))
            for name, config in configs.items()
        )
        for answer in answers:
            if answer.code:
                about_attributes = any(word in answer.remark for word in ("key", "value", "attribute"))
                raise _invalid(answer.remark) if about_attributes else failure_of(answer)
        async for _ in Attempts(8.0, longest=0.1):
            if configs.keys() <= await self._brokers.holding(native):
                return

    async def may_create(self, native: str) -> bool:
        """Whether the account may create a topic. Brokers check that before they refuse the malformed attributes."""
        fields = {**_request(native, _config(1, {})), "attributes": "malformed"}
        name = next(iter(await self._brokers.masters()))
        return (await self._brokers.ask_broker(name, _CREATE, fields, accept=range(1000))).code != DENIED

    async def delete(self, native: str) -> None:
        """Delete a topic."""
        await self._brokers.ask_all(_DELETE_IN_BROKER, {"topic": native})
        await self._brokers.tell_names(_DELETE_IN_NAMES, {"topic": native})

    async def names(self) -> list[str]:
        """The names of all topics but RocketMQ's own."""
        await self._brokers.masters()
        natives = (await self._brokers.ask_names(_ALL, {})).json().get("topicList") or ()
        own = self._brokers.own_topics
        return [each for each in natives if not each.startswith(_OWN) and each.removesuffix("_REPLY_TOPIC") not in own]


def _config(queues: int, attributes: Mapping[str, str]) -> dict[str, Any]:
    return {"readQueueNums": queues, "writeQueueNums": queues, "attributes": attributes}


def _request(native: str, config: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "topic": native,
        "defaultTopic": "TBW102",
        "readQueueNums": config["readQueueNums"],
        "writeQueueNums": config["writeQueueNums"],
        "perm": config.get("perm", 6),
        "topicFilterType": config.get("topicFilterType", "SINGLE_TAG"),
        "topicSysFlag": config.get("topicSysFlag", 0),
        "order": str(config.get("order", False)).lower(),
        "attributes": ",".join(f"+{name}={text}" for name, text in (config.get("attributes") or {}).items()),
    }
