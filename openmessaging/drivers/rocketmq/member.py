"""A consumer's membership in a group: its registrations with the proxies, and the brokers that it polls."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Any

from openmessaging.drivers.rocketmq.client import Client
from openmessaging.drivers.rocketmq.connection import Proxy
from openmessaging.drivers.rocketmq.groups import Groups
from openmessaging.drivers.rocketmq.names import LONGEST_GROUP, NAMES
from openmessaging.drivers.rocketmq.route import FIFO, NORMAL, Topic
from openmessaging.drivers.rocketmq.topics import Topics
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.spi import SubscriptionSpec

logger = logging.getLogger("openmessaging")


class Member:
    """One consumer of a group. `groups` is None without a name server."""

    def __init__(
        self, proxy: Proxy, topics: Topics, groups: Groups | None, spec: SubscriptionSpec, topic: Topic, settings: Any
    ) -> None:
        self._topics = topics
        self._groups = groups
        self._spec = spec
        self._clients: dict[Proxy, Client] = {}
        self.proxy = proxy
        self.topic = topic
        self.settings = settings
        self.group: str = settings.subscription.group.name
        self.brokers: dict[str, Client] = {}
        """The client for each broker that can be read now."""
        self._route(topic)

    @classmethod
    async def join(
        cls, proxy: Proxy, topics: Topics, groups: Groups | None, spec: SubscriptionSpec, expression: Any
    ) -> Member:
        """Join a group, creating it if needed.

        Raises `Code.BAD_PARAMETER` if the topic or the group cannot keep the order.
        """
        by_key = spec.config.order == "key"
        topic = await topics.use(spec.destination, FIFO if by_key else NORMAL)
        if by_key:
            check_order(spec.destination, topic)
        group = await native_group(groups, spec.group)
        types = proxy.types
        settings = types.Settings(client_type=types.ClientType.SIMPLE_CONSUMER, access_point=proxy.endpoints)
        settings.subscription.group.name = group
        settings.subscription.subscriptions.add(topic=types.Resource(name=topic.native), expression=expression)
        if groups is not None:
            await groups.join(topic, group, spec)
        member = cls(proxy, topics, groups, spec, topic, settings)
        try:
            await member._register()
            if by_key and not member.fifo:
                raise not_ordered(group)
        except BaseException:
            member.disconnect()
            raise
        return member

    @property
    def fifo(self) -> bool:
        """Whether the group is an ordered one."""
        return any(client.fifo for client in self._clients.values())

    def _route(self, topic: Topic) -> None:
        for share in topic.shares:
            if share.proxy not in self._clients:
                self._clients[share.proxy] = Client(share.proxy, self.settings)
        self.topic = topic
        self.brokers = {share.broker: self._clients[share.proxy] for share in topic.shares if share.readable}

    async def _register(self) -> None:
        """Register with the proxies. One success is enough; the others are retried on later polls."""
        about = f"group {self._spec.group} of {self._spec.destination}"
        tasks = [asyncio.ensure_future(proxy.retry(about, each.register)) for proxy, each in self._clients.items()]
        try:
            for left, task in zip(range(len(tasks), 0, -1), asyncio.as_completed(tasks), strict=True):
                try:
                    return await task
                except OMSRuntimeException:
                    if left == 1:
                        raise
        finally:
            for each in tasks:
                each.cancel()

    async def follow(self, at_once: bool = False) -> None:
        """Refresh the route, and set up the group on brokers that the topic gained. Raises OMSRuntimeException."""
        if at_once:
            self._topics.expire(self._spec.destination)
        topic = await self._topics.current(self._spec.destination)
        if topic.shares != self.topic.shares:
            if self._groups is not None:
                await self._groups.extend(topic, self.group, self._spec)
            self._route(topic)

    async def origin(self, broker: str, message_id: str) -> str:
        """The topic that a message of `%DLQ%GROUP` came from; empty if that cannot be found out."""
        if self._groups is not None:
            with suppress(OMSRuntimeException):
                return await self._groups.origin(self.topic.native, broker, message_id)
        return ""

    def settled(self, broker: str, queue_id: int, offset: int) -> None:
        """Record an ack, for the group's lag."""
        if self._groups is not None:
            self._groups.settled(self.topic.native, self.group, (broker, queue_id), offset)

    def disconnect(self) -> None:
        """End the registrations without notifying the proxies."""
        for client in self._clients.values():
            client.disconnect()

    async def leave(self) -> None:
        """Unregister, and delete the group of a broadcast consumer."""
        await asyncio.gather(*(client.close() for client in self._clients.values()))
        if self._spec.broadcast and self._groups is not None:
            await self._groups.drop(self.group)


async def native_group(groups: Groups | None, group: str) -> str:
    """The name of a group in RocketMQ. Raises `Code.BAD_PARAMETER` if it is too long."""
    if groups is not None:
        native = await groups.native(group)
    else:  # a proxy cannot tell which groups exist, and those of 0.1.0 and 0.2.0 must keep their place
        native, *plain = NAMES.group_spellings(group)
        if plain:
            logger.warning(
                "the group %s is %s in RocketMQ. Give `name_server` to use it under its own name", group, native
            )
    if len(native) > LONGEST_GROUP:
        what = f"group {native!r} has over {LONGEST_GROUP} characters"
        raise bad_argument(what, next_step="Use a shorter name", field="group")
    return native


def check_order(queue: str, topic: Topic) -> None:
    """Raise `Code.BAD_PARAMETER` if a topic does not keep the messages of a key together."""
    if not topic.ordered and len(topic.queues) > 1:
        what = f"{queue} of type {topic.kind} spreads each key over {len(topic.queues)} message queues"
        step = f"mqadmin updateTopic -t {topic.native} -a +message.type=FIFO, then send with keys; or leave out order"
        raise bad_argument(what, next_step=step, field="order")


def not_ordered(native: str) -> OMSRuntimeException:
    """The error for `order="key"` in a group that is not an ordered one."""
    step = f"mqadmin updateSubGroup -g {native} -o true, or use another group"
    return bad_argument(f"group {native} is not an ordered one", next_step=step, field="order")
