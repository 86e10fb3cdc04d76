"""`Driver.check_uses` for Pulsar: side-effect-free checks of permissions, topic policies and subscriptions."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Any
from urllib.parse import quote

from openmessaging.drivers.checking import Check, Problems, declared_in, refusal
from openmessaging.drivers.pulsar import policies
from openmessaging.drivers.pulsar.connection import Connection
from openmessaging.drivers.pulsar.groups import Groups, order_differs, path_of
from openmessaging.drivers.pulsar.placing import Placing
from openmessaging.drivers.pulsar.sender import Sender
from openmessaging.drivers.pulsar.settings import Settings
from openmessaging.drivers.pulsar.topics import Topic, Topics
from openmessaging.model.destination import split_name
from openmessaging.model.driver.checking import NotChecked, Problem, Use
from openmessaging.model.errors import Code, OMSRuntimeException, OMSUnsupportException
from openmessaging.model.spi import Durability

_GRANT = "Grant the role {} on it: pulsar-admin topics grant-permission"


class Checks:
    """The checks of one driver."""

    def __init__(
        self,
        connection: Connection,
        settings: Settings,
        topics: Topics,
        groups: Groups,
        sender: Sender,
        placing: Placing,
    ) -> None:
        self._connection = connection
        self._settings = settings
        self._topics = topics
        self._groups = groups
        self._sender = sender
        self._placing = placing

    def of(self, uses: Sequence[Use]) -> Iterator[Check]:
        """The checks of these uses."""
        declared = declared_in(uses)
        for use in uses:
            yield use.queue, self._of(use, declared)

    async def _of(self, use: Use, declared: Container[str]) -> Problems:
        settings = use.settings
        if settings:
            try:
                policies.checked(settings)
            except OMSRuntimeException as failure:
                lacking = isinstance(failure, OMSUnsupportException)
                yield Problem(f"{use.queue}{' on Pulsar' if lacking else ''}: {failure.reason}", failure.next_step)
                settings = None
        topic = await self._topic(use.queue, use.queue in declared)
        if isinstance(topic, Problem):
            yield topic
        elif topic is not None:
            async for problem in self._of_existing(topic, use, settings):
                yield problem
        if use.group is not None and not use.config.broadcast:
            name = self._groups.dead_letter_queue(use.queue, use.group)
            letters = await self._topic(name, name in declared)
            found = await self._of_sending(letters) if isinstance(letters, Topic) else letters
            if found is not None:
                yield Problem(f"dead letters of {use.group}: {found.reason}", found.next_step, fatal=False)

    async def _topic(self, queue: str, declared: bool) -> Topic | Problem | None:
        """A queue's topic; None if it is missing and will be created."""
        try:
            return await self._topics.look_up(queue)
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN:
                return Problem(f"the account has no right on {queue}", _GRANT.format("produce and consume"))
            if failure.code != Code.DESTINATION_NOT_FOUND:
                raise
        step = "Have an admin of the tenant create the topic, with a retention policy"
        if not (declared or self._settings.default_partitions):
            return Problem(f"there is no queue {queue}, and auto_create is off", step)
        space = await self._topics.space(split_name(queue)[0])
        try:
            await self._connection.admin("GET", f"namespaces/{quote(space)}/permissions")
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN:  # not fatal: a cluster may have its own authorization rules
                return Problem(f"there is no queue {queue}, and the account is not an admin of its tenant", step, False)
            if failure.code == Code.DESTINATION_NOT_FOUND:
                return Problem(f"there is no namespace {space} for {queue}", "Create it first", fatal=False)
            raise
        return None

    async def _of_existing(self, topic: Topic, use: Use, settings: dict[str, Any] | None) -> Problems:
        if settings:
            try:
                change = await policies.plan(self._connection, topic.path, topic.properties, settings)
            except OMSRuntimeException as failure:
                if failure.code not in (Code.FORBIDDEN, Code.BAD_PARAMETER):
                    raise
                yield refusal(failure)
            else:
                if change.warning:
                    yield Problem(change.warning, "Agree on the settings with the topic's owners", fatal=False)
        if use.sends:
            if problem := await self._of_sending(topic):
                yield problem
            if not self._placing.stated(topic) and not await self._may_consume(topic, "oms"):
                reason = f"the account may not read {topic.queue}, so it cannot see how other producers place keys"
                yield Problem(reason, "Set the attribute partitioner", fatal=False)
        if use.group is not None and (problem := await self._of_group(topic, use.group, use.config.order)):
            yield problem
        try:
            async for problem in self._of_policies(topic, use):
                yield problem
        except OMSRuntimeException as failure:
            if failure.code not in (Code.FORBIDDEN, Code.BAD_PARAMETER):
                raise
            step = "Check once as an admin of the tenant, on brokers with topicLevelPoliciesEnabled"
            yield NotChecked.of("retention, message TTL and ack quorum (the topics' policies cannot be read)", step)

    async def _of_policies(self, topic: Topic, use: Use) -> Problems:
        if use.sends and (problem := await self._of_retention(topic)):
            yield problem
        if seconds := await self._policy(topic, "messageTTL"):
            reason = f"Pulsar drops messages of {topic.queue} that are not acknowledged within {seconds} s"
            yield Problem(reason, "Accept that, or remove the message TTL", fatal=False)
        wants_copies = "," in self._connection.address.brokers or self._settings.durability == Durability.QUORUM
        if wants_copies and (await self._policy(topic, "persistence") or {}).get("bookkeeperAckQuorum") == 1:
            reason = "sends are confirmed when one bookie has them"
            yield Problem(reason, "Raise the ack quorum: pulsar-admin namespaces set-persistence", fatal=False)

    async def _of_sending(self, topic: Topic) -> Problem | None:
        try:
            await self._sender.probe(topic)
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN:
                return Problem(f"the account may not send to {topic.queue}", _GRANT.format("produce"))
            if failure.code == Code.BAD_PARAMETER:
                return Problem(failure.reason, failure.next_step, fatal="IncompatibleSchema" in failure.reason)
            raise
        return None

    async def _of_retention(self, topic: Topic) -> Problem | None:
        kept = await self._policy(topic, "retention")
        if (
            kept
            and not kept["retentionTimeInMinutes"]
            and not await self._connection.find(f"{topic.admin()}/subscriptions")
        ):
            reason = f"{topic.queue} has neither retention nor a subscription, so Pulsar drops what is sent to it"
            return Problem(reason, "Create a group first, or give the topic a retention policy", fatal=False)
        return None

    async def _of_group(self, topic: Topic, name: str, order: str) -> Problem | None:
        group = await self._groups.find(topic, name)
        if not await self._may_consume(topic, group.native):
            return Problem(f"the account may not receive from {topic.queue} as {name}", _GRANT.format("consume"))
        try:
            if group.config is not None and group.config.order != order:
                raise order_differs(name, group.config)
            group.type_for(order)
        except OMSRuntimeException as failure:  # not fatal: the other consumers may be gone by the time it joins
            return Problem(f"{topic.queue}: {failure.reason}", failure.next_step, fatal=False)
        return None

    async def _may_consume(self, topic: Topic, native: str) -> bool:
        try:
            await self._connection.find(f"{path_of(topic, native, 0)}/properties")
        except OMSRuntimeException as failure:
            if failure.code != Code.FORBIDDEN:
                raise
            return False
        return True

    async def _policy(self, topic: Topic, name: str) -> Any:
        """The policy that applies to a topic, if any."""
        return await self._connection.find(f"{topic.admin()}/{name}?applied=true")
