"""A connected Kafka client as the handlers of its requests see it: its rights, its changes and its waits."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from functools import cached_property
from itertools import count
from time import monotonic
from typing import TYPE_CHECKING, Any, Protocol, Self

from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry
from openmessaging.broker.kafka import decisions
from openmessaging.broker.queue import Partition, Queue
from openmessaging.endpoint.security.grants import Action
from openmessaging.endpoint.security.guard import Guard
from openmessaging.endpoint.security.identity import Credentials, Identity
from openmessaging.endpoint.security.operations import ANYWHERE
from openmessaging.endpoint.security.quotas import Usage
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import brokers
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.addressees import TO_ANY_BROKER
from openmessaging.server.kafka.codec import Message
from openmessaging.server.kafka.coordinator import AnyGroup, Coordinator
from openmessaging.server.kafka.fetch_session import FetchSession
from openmessaging.server.kafka.frames import Request
from openmessaging.server.kafka.full_queues import RefusedBatches
from openmessaging.server.kafka.names import group_name
from openmessaging.server.kafka.refusals import MAX_REASON, Hangup, ends_term, expected_code, kafka_error
from openmessaging.server.kafka.topics import Topics

if TYPE_CHECKING:
    from openmessaging.server.kafka.listener import KafkaListener

_numbers = count(1)
_TURN = 0.01
"""Seconds of work for one client after which others are served."""


class Result(Protocol):
    """A response, or a part of one, that can say that it failed."""

    error_code: int


class Client:
    """The state of one connection, or of a forwarded request without a transport. Checks of rights raise KafkaError."""

    def __init__(
        self,
        listener: KafkaListener,
        endpoint: int,
        credentials: Credentials,
        transport: asyncio.Transport | None = None,
    ) -> None:
        self.listener, self.node, self.credentials = listener, listener.node, credentials
        self.endpoint = endpoint
        """Which of the listen addresses it came to, from 0."""
        self.number = next(_numbers)
        """The connection's sequence number."""
        self.id = ""
        self.request: type[Message] = m.ApiVersionsRequest
        self.version = 0
        """The API version of the current request."""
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
        self.needs_confirmation = False
        """Whether its answers must wait until the state that they rest on is durable, and known to be the newest."""
        self.uses_store = False
        """Whether the connection ends with this node's term as leader."""
        self.fetch_session = FetchSession(listener.fetch_room)
        self.refused_batches = RefusedBatches()
        self._has_lost_batch = False
        self._transport = transport
        self._arrived_at = (transport and transport.get_extra_info("sockname")) or ("", 0)
        self._turn_ends = 0.0
        self._guard: Guard | None = None
        self._gone: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def __str__(self) -> str:
        return f"{self.id!r} at {self.credentials.peer}" if self.id else f"at {self.credentials.peer}"

    def begin(self, request: Request) -> None:
        """Make a request the current one."""
        self.id, self.request, self.version = request.client_id, request.api.request, request.version

    @cached_property
    def coordinator(self) -> Coordinator:
        """The group coordinator. Raises KafkaError on a follower."""
        if self.listener.coordinator is None or not self.listener.leads:
            self._has_lost_batch |= self.request is m.ProduceRequest
            raise Hangup if self.request in TO_ANY_BROKER else KafkaError(Error.NOT_LEADER_OR_FOLLOWER)
        if self._has_lost_batch:  # the next batch on this connection would overtake it
            raise Hangup
        self.uses_store = True
        return self.listener.coordinator

    @cached_property
    def topics(self) -> Topics:
        """The store. Raises KafkaError on a follower."""
        return self.coordinator.topics

    @property
    def user(self) -> str:
        """The authenticated user's name; empty before authentication."""
        return "" if self.identity is None else self.identity.name

    def brokers(self) -> brokers.Brokers:
        """The brokers with their addresses for this client."""
        if self.node.cluster is not None:
            return brokers.of_cluster(self.node.cluster.leadership, self.endpoint)
        host, port = self.listener.advertised[self.endpoint]
        return brokers.single((host or self._arrived_at[0], port or self._arrived_at[1]))

    def warn(self, reason: str) -> None:
        """Log why the client was refused, if there is a reason."""
        if reason:
            self.listener.refusals.warn(str(self), reason)

    def reporting(self, *results: Result) -> Reporting:
        """A context that writes a refusal into each of some results that has none yet."""
        return Reporting(self, results)

    def sign_in(self, identity: Identity) -> None:
        """Act as a user from now on.

        Raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`) at its quota of connections.
        """
        self.sign_out()
        self.node.security.enter(identity, self._cut_off)
        self.act_as(identity)

    def act_as(self, identity: Identity) -> None:
        """Take a user's rights, without counting as its connection."""
        self.identity, self.usage = identity, identity.usage
        self._guard = None if identity.everything else self.node.security.guard(self.node.driver, identity)

    def sign_out(self) -> None:
        """Stop counting this connection towards the user's quota."""
        if self.identity is not None:
            self.node.security.leave(self.identity, self._cut_off)

    def _cut_off(self, reason: OMSRuntimeException) -> None:
        self.warn(reason.reason)
        if self._transport is not None:
            self._transport.abort()

    def may(self, action: Action, resource: str) -> bool:
        """Whether an action is allowed, for listings."""
        return self._guard is None or self._guard.may(action, resource)

    def need(self, action: Action, resource: str, refusal: Error = Error.TOPIC_AUTHORIZATION_FAILED) -> None:
        """Authorize an action."""
        if self._guard is not None:
            try:
                self._guard.need(self.request.__name__, action, resource, audited=action is Action.MANAGE)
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
        return self.may(Action.BROWSE, queue) or self._receives_from(queue)

    def may_create(self, queue: str) -> bool:
        """Whether its first use may create a queue."""
        return self.may(Action.SEND | Action.MANAGE, queue) or self._receives_from(queue)

    def _receives_from(self, queue: str) -> bool:
        return self.identity is not None and self.identity.receives_from(queue)

    def partition(self, topic: str, number: int, action: Action) -> Partition:
        """A topic's partition, for an action."""
        queue = self.queue(topic, action)
        if not 0 <= number < queue.count:
            raise KafkaError(Error.UNKNOWN_TOPIC_OR_PARTITION)
        return queue.partitions[number]

    def adopt(self, queue: Queue, topic: str, *, to_write: bool = False) -> None:
        """Make a topic of a queue if the user manages it, or is about to write: only a topic holds Kafka's batches."""
        if queue.topic is None and (to_write or self.may(Action.MANAGE, queue.name)):
            self.change(queue, lambda engine, now_ms: decisions.put_topic(engine, now_ms, queue, topic, {}, {}))
            effect = "it ignores priorities, and keeps consumed messages for 7 days"
            self.warn(f"{queue.name} is a Kafka topic from now on: {effect}")

    def change(self, queue: Queue | None, decide: Callable[[Engine, int], Entry | None], *, dry: bool = False) -> None:
        """As `Topics.change`. The answer waits for the disk even without an entry: it may repeat a pending one."""
        self.needs_confirmation |= not self.topics.change(queue, decide, dry=dry)
        self.has_written = True

    def changing_group[G: AnyGroup](self, group_id: str, kind: type[G]) -> AbstractContextManager[G]:
        """Change a group's members. The answer waits until the change is stored."""
        self.needs_confirmation = True
        return self.coordinator.changing(group_id, kind)

    def coordinates(self) -> bool:
        """Whether this node has the groups and transactions to list. Raises KafkaError while no node may have them."""
        if self.node.cluster is None or self.listener.leads:
            return True
        if self.node.cluster.leadership.other_leader is None:
            raise KafkaError(Error.COORDINATOR_LOAD_IN_PROGRESS)
        return False

    def visible_group(self, group_id: str) -> tuple[AnyGroup | None, list[str]]:
        """As `Coordinator.find`, if the user may describe the group."""
        group, queues = self.coordinator.find(group_id)
        return (group, queues) if not queues or any(self.may(Action.LOOK, queue) for queue in queues) else (None, [])

    async def settle(self) -> None:
        """Wait until the answers so far may be sent. Raises OMSRuntimeException if they may never be."""
        confirm = self.needs_confirmation and self.uses_store
        if self.has_written or (confirm and self.topics.is_syncing):
            await self.topics.durable()
        if confirm:
            await self.topics.confirm()
        self.has_written = self.needs_confirmation = False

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
    """A context that catches a refusal, writes it into results and `error_code`, and logs its reason."""

    __slots__ = ("_client", "_results", "error_code")

    def __init__(self, client: Client, results: tuple[Result, ...]) -> None:
        self._client, self._results, self.error_code = client, results, 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _: object, failure: BaseException | None, __: object) -> bool:
        client = self._client
        if isinstance(failure, OMSRuntimeException):
            client.node.metrics.errors[failure.code] += 1
            if ends_term(failure):
                raise Hangup from failure
            failure = kafka_error(failure)
        if not isinstance(failure, KafkaError):
            return False
        client.needs_confirmation = True  # the next leader may know better, and many refusals are final
        self.error_code = expected_code(failure.code, client.request, client.version)
        for result in self._results:
            result.error_code = result.error_code or self.error_code
            if hasattr(result, "error_message"):
                result.error_message = failure.reason[:MAX_REASON] or None
        if failure.code is not Error.TOPIC_ALREADY_EXISTS:  # many programs create their topics at each start
            client.warn(failure.reason)
        return True
