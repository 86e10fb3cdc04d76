"""ConsumerGroupHeartbeat: joins, leaves or stays in a group, and gives the member its partitions (KIP-848).

The request's `member_epoch` says what the member wants. `JOIN` joins the group, and `LEAVE` leaves it. `AWAY` is sent
by a static member that leaves but means to return. Any other epoch is an ordinary heartbeat.

A null field in the request means that its value has not changed. The subscribed topics are looked up at every
heartbeat, so that new topics and partitions are found.
"""

from __future__ import annotations

import secrets
from contextlib import suppress

from openmessaging.broker.kafka.membership.assignors import ASSIGNORS
from openmessaging.broker.kafka.membership.consumer import (
    AWAY,
    JOIN,
    LEAVE,
    ConsumerGroup,
    Member,
    ShareGroup,
    Subscription,
)
from openmessaging.broker.queue import Queue
from openmessaging.endpoint.security.grants import Action
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import group_settings, names, sharing
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client


async def handle(client: Client, request: m.ConsumerGroupHeartbeatRequest) -> m.ConsumerGroupHeartbeatResponse:
    """Answer the heartbeat of a consumer group's member."""
    return beat(client, request, ConsumerGroup)


def beat(
    client: Client, request: m.ConsumerGroupHeartbeatRequest, kind: type[ConsumerGroup]
) -> m.ConsumerGroupHeartbeatResponse:
    """Answer a member of a consumer group or a share group."""
    response = m.ConsumerGroupHeartbeatResponse()
    with client.reporting(response):
        _check(request)
        coordinator, group_id = client.coordinator, request.group_id
        overrides = client.topics.engine.group_settings.get(group_id, {})
        response.heartbeat_interval_ms, timeout_ms = group_settings.heartbeats(overrides, kind.kind)

        if request.member_epoch in (LEAVE, AWAY):
            with client.changing_group(group_id, kind) as group:
                member = group.member(request.member_id, request.instance_id)
                client.need_group(Action.RECEIVE, group_id, member.queues)
                group.leave(coordinator.now(), member.id, None, returns=request.member_epoch == AWAY)
            response.member_id, response.member_epoch = member.id, request.member_epoch
            return response

        session_timeout = timeout_ms / 1000
        if request.member_epoch == JOIN:
            member = _join(client, request, kind, session_timeout)
            assignment_changed = True
        else:
            member, assignment_changed = _stay(client, request, kind, session_timeout)
        client.joined = [(queue, names.group_name(group_id)) for queue in sorted(member.queues)]
        response.member_id, response.member_epoch = member.id, member.epoch

        # A client that has missed a response sends all fields again. A timeout of -1 means "unchanged".
        may_have_missed_response = request.rebalance_timeout_ms != -1 or request.subscribed_topic_names is not None
        if assignment_changed or may_have_missed_response:
            topics = names.by_topic_id(member.assigned).items()
            response.assignment = m.Assignment([m.ConsumerGroupHeartbeatResponseTopicPartitions(*x) for x in topics])
    return response


def _check(request: m.ConsumerGroupHeartbeatRequest) -> None:
    """Raise KafkaError if the request is malformed or names an unknown assignor."""
    if not request.group_id or request.member_epoch < AWAY or request.instance_id == "":
        raise KafkaError(Error.INVALID_REQUEST, "a heartbeat has an empty group id or instance id, or no valid epoch")
    if request.server_assignor not in (None, *ASSIGNORS):
        raise KafkaError(Error.UNSUPPORTED_ASSIGNOR, f"group.remote.assignor must be {' or '.join(ASSIGNORS)}")


def _join(
    client: Client, request: m.ConsumerGroupHeartbeatRequest, kind: type[ConsumerGroup], session_timeout: float
) -> Member:
    """Add a new member to the group, and return it."""
    member_id = request.member_id or secrets.token_urlsafe(16)
    member = Member(member_id, request.instance_id, request.rack_id, client.id, client.credentials.peer)

    with client.changing_group(request.group_id, kind) as group:
        client.need_group(Action.RECEIVE, request.group_id, client.coordinator.subscribed(request.group_id))
        defaults = Subscription(rebalance_timeout=session_timeout)
        member.subscription = _subscription(client, request, kind, session_timeout, defaults)
        group.join(client.coordinator.now(), member)
    return member


def _stay(
    client: Client, request: m.ConsumerGroupHeartbeatRequest, kind: type[ConsumerGroup], session_timeout: float
) -> tuple[Member, bool]:
    """Renew a member's session. Return the member, and whether its partitions have changed."""
    group = client.coordinator.typed(request.group_id, kind)
    now = client.coordinator.now()
    member = group.member(request.member_id, request.instance_id)
    client.need_group(Action.RECEIVE, request.group_id, member.queues)

    owned = None
    if request.topic_partitions is not None:
        owned = {(names.queue_id(x.topic_id), number) for x in request.topic_partitions for number in x.partitions}
    group.check_epoch(member, request.member_epoch, owned)

    assigned_before = member.assigned
    subscription = _subscription(client, request, kind, session_timeout, member.subscription)
    is_up_to_date = group.keep_alive(now, member, subscription)
    if not is_up_to_date:
        with client.changing_group(request.group_id, kind):
            group.update(now, member, subscription, owned)
    return member, member.assigned != assigned_before


def _subscription(
    client: Client,
    request: m.ConsumerGroupHeartbeatRequest,
    kind: type[ConsumerGroup],
    session_timeout: float,
    before: Subscription,
) -> Subscription:
    """Return the member's new subscription. Fields that the request leaves out keep their values from `before`."""
    topics = before.topics if request.subscribed_topic_names is None else sorted(set(request.subscribed_topic_names))
    pattern = before.pattern if request.subscribed_topic_regex is None else request.subscribed_topic_regex

    queues = _queues(client, request.group_id, topics, pattern)
    for topic, queue in queues.items():
        if kind is ShareGroup:
            sharing.group_of(client, request.group_id, topic)
        elif queue.name not in before.queues:
            client.coordinator.check_may_commit(queue.name, request.group_id, Error.INVALID_REQUEST)

    rebalance_ms = request.rebalance_timeout_ms
    return Subscription(
        topics=topics,
        pattern=pattern,
        assignor=request.server_assignor or before.assignor,
        session_timeout=session_timeout,
        rebalance_timeout=rebalance_ms / 1000 if rebalance_ms > 0 else before.rebalance_timeout,
        queues=frozenset(queue.name for queue in queues.values()),
        partitions={queue.id: queue.count for queue in queues.values()},
    )


def _queues(client: Client, group_id: str, topics: list[str], pattern: str) -> dict[str, Queue]:
    """Return the existing queues of a subscription, by topic. A pattern skips those the user may not receive from."""
    queue_names = {}
    for topic in topics:
        with suppress(KafkaError):  # the response to a Metadata request reports an invalid name
            queue_names[topic] = client.topics.queue_name(topic)
    client.need_group(Action.RECEIVE, group_id, queue_names.values())

    if pattern:
        for topic in client.topics.matching(pattern):
            name = client.topics.queue_name(topic)
            if client.may(Action.RECEIVE, f"{name}/{names.group_name(group_id)}"):
                queue_names[topic] = name

    found = {topic: client.topics.engine.queues.get(name) for topic, name in queue_names.items()}
    return {topic: queue for topic, queue in found.items() if queue is not None and not queue.priority_partitions}
