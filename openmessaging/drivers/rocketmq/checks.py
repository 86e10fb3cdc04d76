"""`Driver.check_uses` for RocketMQ.

An account cannot read its own rights. Proxies check them before a request's content, so a request that is refused
either way, a message without an id or an acknowledgement of nothing, shows them and changes nothing.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Any

import msgspec

from openmessaging.drivers.checking import Check, Problems, declared_in, refusal, with_refusal
from openmessaging.drivers.rocketmq.admin import check_type, how_long, settings_of
from openmessaging.drivers.rocketmq.connection import Proxy
from openmessaging.drivers.rocketmq.dead_letters import DLQ
from openmessaging.drivers.rocketmq.failures import DENIED, ProxyError
from openmessaging.drivers.rocketmq.groups import ORDERLY, RETRIES, Groups
from openmessaging.drivers.rocketmq.member import check_order, native_group, not_ordered
from openmessaging.drivers.rocketmq.names import NAMES
from openmessaging.drivers.rocketmq.route import MIXED, TRANSACTION, Topic
from openmessaging.drivers.rocketmq.sender import CLIENT
from openmessaging.drivers.rocketmq.source import LONGEST_LEASE
from openmessaging.drivers.rocketmq.topics import Topics
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.driver.checking import NotChecked, Problem, Use
from openmessaging.model.errors import Code, OMSRuntimeException, error

_TO_SEE = "Check once with the attribute name_server, and an account that may read them"


class Checks(msgspec.Struct):
    """The checks of topics, groups and rights behind `oms check`."""

    proxy: Proxy
    topics: Topics
    groups: Groups | None
    kept: float
    """Seconds for which brokers keep messages; 0 if unknown."""
    unsynced: bool
    """Whether brokers are known to confirm messages before they are on disk."""
    guesses_partitioner: bool
    native_dead_letters: bool
    separate_retries: bool
    """Whether brokers are known to have `enableRetryTopicV2`."""

    def of(self, uses: Sequence[Use]) -> Iterator[Check]:
        """The checks of these uses."""
        declared = declared_in(uses)
        for use in uses:
            yield use.queue, self._of_use(use, declared)
        for group, first in _mixed_groups(uses).items():
            yield f"the order of the group {group}", self._of_mixed(group, first)
        yield "the brokers' settings", self._of_brokers(uses)

    async def _of_brokers(self, uses: Sequence[Use]) -> Problems:
        for problem in () if self.separate_retries else _shared_retries(uses):
            yield problem
        if not any(use.sends for use in uses):
            return
        if self.unsynced:
            reason = "the brokers confirm messages before they are on disk, so a power cut can lose the last ones"
            yield Problem(reason, "Set flushDiskType=SYNC_FLUSH on the brokers", fatal=False)
        elif not self.kept:
            yield NotChecked.of("flushing and retention (the brokers' settings cannot be read)", _TO_SEE)

    async def _of_use(self, use: Use, declared: Container[str]) -> Problems:
        topic = None
        try:
            topic = await self._topic(use.queue, use.queue in declared)
        except OMSRuntimeException as failure:
            yield refusal(failure)
        parts = [with_refusal(self._settings(use, topic))] if use.settings is not None else []
        if use.sends:
            parts.append(with_refusal(self._sending(use, topic)))
        if use.group is not None:
            parts += with_refusal(self._receiving(use, use.group, topic)), self._dead_letters(use, use.group)
        for part in parts:
            async for problem in part:
                yield problem

    async def _of_mixed(self, group: str, first: Use) -> Problems:
        """Report a partly ordered group: as fatal if it is new, and its first use makes it unordered."""
        fatal = False
        if self.groups is not None and first.config.order != "key":
            fatal = (await self.groups.look_up(await self.groups.native(group))).is_blank
        reason = f"the group {group} has order='key' for some queues only, but RocketMQ orders all or none"
        yield Problem(reason, "Give the listeners with order='key' a group of their own", fatal)

    async def _topic(self, queue: str, is_declared: bool) -> Topic | None:
        """A queue's topic; None if it will be created.

        Raises `Code.FORBIDDEN` or `Code.DESTINATION_NOT_FOUND` if it will not.
        """
        native = await self.topics.native(queue)
        if await self.topics.exists(native):
            return await self.topics.find(queue)
        if self.groups is None or not (self.topics.creates or is_declared):
            raise self.topics.missing(queue)
        if self.proxy.account is not None and not await self.topics.admin.may_create(native):
            reason = f"the queue {queue} does not exist, and the account may not create it"
            step = f"Run mqadmin updateTopic -t {native}, or grant Create on Topic:{native}"
            raise error(Code.FORBIDDEN, reason, next_step=step)
        return None

    async def _settings(self, use: Use, topic: Topic | None) -> Problems:
        given = use.settings or {}
        if given.get("retention") == "keep" and given.get("retention_age") is None:
            reason = f"{use.queue} has retention='keep', but brokers delete all messages after {how_long(self.kept)}"
            step = "Raise the brokers' fileReservedTime, or copy the queue elsewhere with `oms mirror`"
            yield Problem(reason, step, fatal=False)
        settings = settings_of(given, self.kept)
        if topic is not None:
            check_type(topic, settings)
        elif settings.kind == MIXED and self.kept and not self.topics.mixed:
            yield Problem(f"{use.queue} cannot have the type MIXED", "Set enableMixedMessageType=true")

    async def _sending(self, use: Use, topic: Topic | None) -> Problems:
        native = await self.topics.native(use.queue)
        if not await self._may_send(native):
            yield Problem(f"the account may not send to {use.queue}", f"Grant Pub on Topic:{native}")
        if topic is None:
            return
        if topic.kind == TRANSACTION:
            reason = f"{use.queue} is a topic of type TRANSACTION, which takes only prepared messages"
            yield Problem(reason, "Send with producer.prepare, or to another queue", fatal=False)
        if self.guesses_partitioner and topic.partitions > 1:
            reason = f"the keys of {use.queue} go where releases up to 0.2 put them, and not where other clients do"
            step = (
                "Give name_server; or partitioner=proxy, if no such release has messages there; or partitioner=crc32c"
            )
            yield Problem(reason, step, fatal=False)

    async def _receiving(self, use: Use, group: str, topic: Topic | None) -> Problems:
        """Check a consumer's permissions, its own settings, and the settings that its group has on the brokers."""
        config = use.config
        native = await native_group(self.groups, group)
        name = await self.topics.native(use.queue)

        types = self.proxy.types
        request = self.proxy.calls.AckMessageRequest(group=types.Resource(name=native), topic=types.Resource(name=name))
        if not config.broadcast and not await self._is_allowed("AckMessage", request):
            reason = f"the account may not receive from {use.queue} in the group {group}"
            yield Problem(reason, f"Grant Sub on Topic:{name} and on Group:{native}")

        last_delay = config.backoff.delay(config.backoff.max_delivery - 1, 0.5)
        if last_delay > LONGEST_LEASE and config.order != "key":
            reason = f"retries of the group {group} wait for {LONGEST_LEASE / 3600:g} hours at most"
            yield Problem(reason, "Lower the maximum of its back-off", fatal=False)

        if config.order == "key" and topic is not None:
            try:
                check_order(use.queue, topic)
            except OMSRuntimeException as failure:
                yield refusal(failure)

        if self.groups is None and config.start != "earliest":
            reason = f"start={config.start!r} of the group {group} has no effect without a name server"
            yield Problem(reason, "Give the attribute name_server", fatal=False)

        async for problem in self._existing_group(use, group, native):
            yield problem

    async def _existing_group(self, use: Use, group: str, native: str) -> Problems:
        """Compare the settings that the brokers have for a group with those that its consumer asks for."""
        config = use.config
        existing = None if self.groups is None else await self.groups.look_up(native)
        if existing is None or not existing.visible:
            yield NotChecked.of("the order and attempts of groups (their settings cannot be read)", _TO_SEE)
            return

        settings = existing.settings.values()
        if any(not each.get("consumeEnable", True) for each in settings):
            yield Problem(f"the group {group} is disabled", f"Run mqadmin updateSubGroup -g {native} -s true")

        attempts = min((each[RETRIES] + 1 for each in settings), default=config.backoff.max_delivery)
        if attempts < config.backoff.max_delivery:
            reason = f"the group {group} allows {attempts} attempts, and then moves messages to {DLQ}{native}"
            step = f"Lower max_delivery, or run mqadmin updateSubGroup -g {native} -r {config.backoff.max_delivery + 1}"
            yield Problem(reason, step, fatal=False)

        is_configured = settings and not existing.is_blank
        if config.order == "key" and is_configured and not any(each[ORDERLY] for each in settings):
            raise not_ordered(native)

    async def _dead_letters(self, use: Use, group: str) -> Problems:
        if self.native_dead_letters or use.config.broadcast:
            return
        queue = queue_of(use.queue, group)
        try:
            native = await self.topics.native(queue)
        except OMSRuntimeException as failure:
            if failure.code != Code.BAD_PARAMETER:
                raise
            step = "Use shorter names for the queue and the group"
        else:
            if await self._may_send(native) and (await self._may_create(native) or await self.topics.exists(native)):
                return
            step = f"Create the topic {native} and grant Pub on it"
        reason = f"dead letters of the group {group} cannot go to {queue}, so they go to {DLQ}{group} without a reason"
        yield Problem(reason, f"{step}; or accept that with native_dead_letters=true", fatal=False)

    async def _may_create(self, native: str) -> bool:
        return self.topics.creates and (self.proxy.account is None or await self.topics.admin.may_create(native))

    async def _may_send(self, native: str) -> bool:
        message = self.proxy.types.Message(topic=self.proxy.types.Resource(name=native))
        return await self._is_allowed("SendMessage", self.proxy.calls.SendMessageRequest(messages=[message]))

    async def _is_allowed(self, call: str, request: Any) -> bool:
        if self.proxy.account is not None:
            try:
                await self.proxy.call(call, CLIENT, request)
            except ProxyError as failure:
                if failure.transient:
                    raise failure.translate_error("the proxy") from failure
                return failure.code != DENIED
        return True


def _mixed_groups(uses: Sequence[Use]) -> dict[str, Use]:
    """The groups that keep the order of keys in some queues only, each with the use that starts first."""
    by_group: dict[str, list[Use]] = {}
    for use in uses:
        if use.group is not None and not use.config.broadcast:
            by_group.setdefault(use.group, []).append(use)
    return {group: own[0] for group, own in by_group.items() if len({use.config.order == "key" for use in own}) > 1}


def _shared_retries(uses: Sequence[Use]) -> list[Problem]:
    """The problems of groups whose retry topics, `%RETRY%GROUP_TOPIC`, have the same name. Ordered groups use none."""
    by_topic: dict[str, set[str]] = {}
    for use in uses:
        if use.group is not None and not use.config.broadcast and use.config.order != "key":
            topic = f"%RETRY%{NAMES.group_spellings(use.group)[-1]}_{NAMES.spellings(use.queue)[-1]}"
            by_topic.setdefault(topic, set()).add(f"the group {use.group} of {use.queue}")
    return [
        Problem(
            f"{' and '.join(sorted(users))} receive each other's retries, because they share the topic {topic}",
            "Rename one of the groups, or set enableRetryTopicV2=true on the brokers",
            fatal=False,
        )
        for topic, users in by_topic.items()
        if len(users) > 1
    ]
