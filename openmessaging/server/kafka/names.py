"""Which queue a topic is, and which group a group id is (`spec/mappings/kafka.md`)."""

from __future__ import annotations

import re
from collections.abc import Iterable
from urllib.parse import quote, unquote

from openmessaging.broker.queue import Queue
from openmessaging.broker.state import State
from openmessaging.drivers.naming import Naming
from openmessaging.model.destination import DEFAULT_NAMESPACE, MAX_NAME_BYTES, why_invalid
from openmessaging.model.kafka.errors import Error, KafkaError

_NAMING = Naming(".")
_is_topic = re.compile(r"(?!\.\.?\Z)[A-Za-z0-9._-]{1,249}").fullmatch
EVERY_QUEUE = f"{DEFAULT_NAMESPACE}://*"
"""The resource to authorize when a group's topics are unknown. Only a grant for all queues matches it."""
_ID_PREFIX = b"omstopic"
_ESCAPED = "%"
"""Ends the name of a group whose id is no valid name."""


def queue_name(state: State, topic: str) -> str:
    """The full name of a topic's queue, or of the one to create for it. Raises KafkaError for an invalid name."""
    if (known := state.topics.get(topic)) is not None:
        return known.name
    if not _is_topic(topic):
        reason = f"{topic[:300]!r} is not a valid topic name: use up to 249 letters, digits, '.', '_' and '-'"
        raise KafkaError(Error.INVALID_TOPIC_EXCEPTION, reason)
    literal = f"{DEFAULT_NAMESPACE}://{topic}"
    if literal in state.queues or "__" not in topic:
        return literal
    queue = state.queues.get(_NAMING.queue_of(topic) or "")
    if queue is not None and queue.topic is None and _spelled(queue) == topic:
        return queue.name
    namespace, _, name = topic.rpartition("__-")
    fits = namespace != DEFAULT_NAMESPACE and namespace in state.namespaces and _is_topic(name)
    return f"{namespace}://{name}" if fits else literal


def topic_name(state: State, queue: Queue) -> str | None:
    """A queue's name as a topic; None if Kafka's clients cannot use it."""
    if queue.topic is not None:
        return queue.topic.name
    topic = _spelled(queue)
    usable = not queue.priority_partitions and _is_topic(topic) and queue_name(state, topic) == queue.name
    return topic if usable else None


def _spelled(queue: Queue) -> str:
    return _NAMING.spellings(queue.name)[-1]


def topic_id(queue_id: int) -> bytes:
    """A topic's UUID. Queue ids are never reused, so a topic that is created again gets another."""
    return _ID_PREFIX + queue_id.to_bytes(8)


def queue_id(uuid: bytes) -> int:
    """The reverse of `topic_id`; 0 for a UUID that is none of ours."""
    return int.from_bytes(uuid.removeprefix(_ID_PREFIX)) if uuid.startswith(_ID_PREFIX) else 0


def by_topic_id(partitions: Iterable[tuple[int, int]]) -> dict[bytes, list[int]]:
    """Group pairs of a queue id and a partition number."""
    found: dict[bytes, list[int]] = {}
    for queue, number in sorted(partitions):
        found.setdefault(topic_id(queue), []).append(number)
    return found


def group_name(group_id: str) -> str:
    """The name of the group with a Kafka group id. Raises KafkaError if it is too long."""
    if not why_invalid(group_id) and not group_id.endswith(_ESCAPED):
        return group_id
    name = quote(group_id, safe="") + _ESCAPED
    if len(name) > MAX_NAME_BYTES:
        raise KafkaError(Error.INVALID_GROUP_ID, f"a group id has at most {MAX_NAME_BYTES} bytes, after escaping")
    return name


def group_id_of(name: str) -> str:
    """The reverse of `group_name`."""
    return unquote(name[:-1]) if name.endswith(_ESCAPED) else name
