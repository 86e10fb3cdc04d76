"""A connected Kafka client as the handlers of its requests see it: its rights, its changes and its waits."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from time import monotonic
from typing import TYPE_CHECKING, Any, Protocol

from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry
from openmessaging.broker.queue import Partition, Queue
from openmessaging.broker.topics import decisions
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka.names import group_name
from openmessaging.server.kafka.refusals import MAX_REASON, kafka_error
from openmessaging.serving.security.grants import Action
from openmessaging.serving.security.guard import Guard
from openmessaging.serving.security.identity import Credentials, Identity
from openmessaging.serving.security.operations import ANYWHERE
from openmessaging.serving.security.quotas import Usage

if TYPE_CHECKING:
    from openmessaging.server.kafka.listener import KafkaListener

NODE_ID = 1
CLUSTER_ID = "openmessaging"
_TURN = 0.01
"""Seconds of work for one client after which others are served."""


class Hangup(Exception):
    """Ends a connection. Its text, if any, is logged."""


class Result(Protocol):
    """A response, or a part of one, that can say that it failed."""

    error_code: int


class Client:
    """The state of one connection. Checks of rights raise KafkaError."""

    def __init__(self, listener: KafkaListener, transport: asyncio.Transport) -> None:
        self.listener, self.node = listener, listener.node
        self.topics, self.coordinator = listener.topics, listener.coordinator
        self.credentials = Credentials.of(transport.get_extra_info)
        arrived_at = transport.get_extra_info("sockname") or ("", 0)
        self.broker: tuple[str, int] = listener.advertised[0] or arrived_at[0], listener.advertised[1] or arrived_at[1]
        """This server's address for the client."""
        self.id = self.operation = ""
        self.version = 0
        """The API version of the current request, which also sets `id` and `operation`."""
        self.identity: Identity | None = None
        self.usage: Usage | None = None
        self.joined: list[tuple[str, str]] = []
        """The queues of its last join, each with the group."""
        self.mechanism = ""
        """The SASL mechanism whose token is expected."""
        self.sends_bare_token = False
        """Whether the next frame is that token without a request around it."""
        self.is_refused = False
        """Whether the connection ends after the current answer."""
        self.has_written = False
        """Whether its answers must wait for the disk."""
        self._transport = transport
        self._turn_ends = 0.0
        self._guard: Guard | None = None
        self._gone: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def __str__(self) -> str:
        return f"{self.id!r} at {self.credentials.peer}" if self.id else f"at {self.credentials.peer}"

    def warn(self, reason: str) -> None:
        """Log why the client was refused, if there is a reason."""
        if reason:
            self.listener.refusals.warn(str(self), reason)

    def reporting(self, result: Result) -> Reporting:
        """A context that writes a refusal into a result."""
        return Reporting(self, result)

    def sign_in(self, identity: Identity) -> None:
        """Act as a user from now on. Raises OMSRuntimeException 1503 at its quota of connections."""
        self.sign_out()
        self.node.security.enter(identity, self._cut_off)
        self.identity, self.usage = identity, identity.usage
        self._guard = None if identity.everything else self.node.security.guard(self.node.driver, identity)

    def sign_out(self) -> None:
        """Stop counting this connection towards the user's quota."""
        if self.identity is not None:
            self.node.security.leave(self.identity, self._cut_off)

    def _cut_off(self, reason: OMSRuntimeException) -> None:
        self.warn(reason.reason)
        self._transport.abort()

    def may(self, action: Action, resource: str) -> bool:
        """Whether an action is allowed, for listings."""
        return self._guard is None or self._guard.may(action, resource)

    def need(self, action: Action, resource: str, refusal: Error = Error.TOPIC_AUTHORIZATION_FAILED) -> None:
        """Authorize an action."""
        if self._guard is not None:
            try:
                self._guard.need(self.operation, action, resource, audited=action is Action.MANAGE)
            except OMSRuntimeException as failure:
                hint = ". A producer needs send instead, a consumer receive" if action is Action.LOOK else ""
                raise KafkaError(refusal, kafka_error(failure).reason + hint) from None

    def need_group(self, action: Action, group_id: str, queues: Collection[str]) -> None:
        """Authorize an action on a group in each of some queues. Without any, it must be allowed somewhere."""
        name = group_name(group_id)
        for queue in queues:
            self.need(action, f"{queue}/{name}", Error.GROUP_AUTHORIZATION_FAILED)
        if not queues and action is not Action.LOOK:
            self.need(action, ANYWHERE, Error.GROUP_AUTHORIZATION_FAILED)

    def queue(self, topic: str, action: Action) -> Queue:
        """A topic's queue, for an action. BROWSE is checked as in `may_fetch`."""
        name = self.topics.queue_name(topic)
        if action is Action.BROWSE and not self.may(action, name) and self.may_fetch(name):
            action = Action.USE
        self.need(action, name)
        if (queue := self.topics.engine.queues.get(name)) is None:
            raise KafkaError(Error.UNKNOWN_TOPIC_OR_PARTITION)
        decisions.check_readable(queue)
        return queue

    def may_fetch(self, queue: str) -> bool:
        """Whether it may read a queue. A fetch names no group, so receiving in any is enough."""
        return self.may(Action.BROWSE, queue) or (self.identity is not None and self.identity.receives_from(queue))

    def partition(self, topic: str, number: int, action: Action) -> Partition:
        """A topic's partition, for an action. Its queue becomes a topic, unless the user only looks or browses."""
        queue = self.queue(topic, action)
        if not 0 <= number < queue.count:
            raise KafkaError(Error.UNKNOWN_TOPIC_OR_PARTITION)
        if queue.topic is None and action is not Action.LOOK and not self._only_browses(queue.name):
            self.adopt(queue, topic)
        return queue.partitions[number]

    def _only_browses(self, queue: str) -> bool:
        assert self.identity is not None
        return not (self.may(Action.SEND | Action.MANAGE, queue) or self.identity.receives_from(queue))

    def adopt(self, queue: Queue, topic: str) -> None:
        """Make a topic of a queue, unless it is one."""
        if queue.topic is None:
            self.change(queue, lambda engine, now_ms: decisions.put_topic(engine, now_ms, queue, topic, {}, {}))
            effect = "it ignores priorities, and keeps consumed messages for 7 days"
            self.warn(f"{queue.name} is a Kafka topic from now on: {effect}")

    def change(self, queue: Queue | None, decide: Callable[[Engine, int], Entry | None], *, dry: bool = False) -> None:
        """As `Topics.change`. The answer waits for the disk even without an entry: it may repeat a pending one."""
        self.topics.change(queue, decide, dry=dry)
        self.has_written = True

    def throttle(self) -> float:
        """Seconds until the user's quota allows the next send."""
        return self.usage.wait() if self.usage is not None and self.usage.counts else 0.0

    async def take_turns(self) -> None:
        """Let other clients be served, if this one may have kept them waiting."""
        if monotonic() > self._turn_ends:
            await asyncio.sleep(0)
            self._turn_ends = monotonic() + _TURN

    async def wait(self, *futures: asyncio.Future[Any], seconds: float | None = None) -> None:
        """Wait until one of some futures is done, or a time has passed. Raises Hangup when the connection ends."""
        await asyncio.wait((self._gone, *futures), timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        if self._gone.done():
            raise Hangup

    def end_waits(self) -> None:
        """Make every `wait` raise."""
        self._gone.cancel()


class Reporting:
    """A context that catches a refusal, writes it into a result, and logs its reason."""

    __slots__ = ("_client", "_result")

    def __init__(self, client: Client, result: Result) -> None:
        self._client, self._result = client, result

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, failure: BaseException | None, __: object) -> bool:
        if isinstance(failure, OMSRuntimeException):
            self._client.node.metrics.errors[failure.code] += 1
            failure = kafka_error(failure)
        if not isinstance(failure, KafkaError):
            return False
        self._result.error_code = failure.code
        if hasattr(self._result, "error_message"):
            self._result.error_message = failure.reason[:MAX_REASON] or None
        if failure.code is not Error.TOPIC_ALREADY_EXISTS:  # many programs create their topics at each start
            self._client.warn(failure.reason)
        return True
