"""The keyword arguments that several calls share, declared so that type checkers flag a wrong name or type.

A `TypedDict` may not repeat a named parameter of its function, which is why the fields of a message come in four steps.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Any, Literal, TypeAlias, TypedDict

from openmessaging.model.arguments.conversion import as_given, convert
from openmessaging.model.driver.settings import NATIVE_SETTINGS, Backoff
from openmessaging.model.key_value import PropertyValue
from openmessaging.model.timing import Seconds

Properties: TypeAlias = Annotated[Mapping[str, PropertyValue], as_given]
"""The sender's own fields of a message. `KeyValue` checks them."""


class ScheduleHeaders(TypedDict, total=False):
    """The header fields that any message may have, including those that a schedule sends."""

    compression: str | None
    """The standard's header field that names a compression. To have messages compressed, pass `compression` to
    `create_producer` instead. Default: not set.
    """
    correlation_id: str | None
    """An id of your choice that links related messages, such as a reply to its request. Default: not set."""
    priority: int | None
    """Messages with a higher priority are delivered first, from 1 to 10. A value outside this range is ignored, with a
    warning. Default: 5.
    """
    trace_id: str | None
    """An id for tracing the message across services. Default: not set."""
    transaction_id: str | None
    """The id of the transaction that the message belongs to. `Producer.prepare` sets it, and a new message that sets it
    is refused. Default: not set.
    """


class MessageHeaders(ScheduleHeaders, total=False):
    """The header fields and times that `Producer.create_message` does not name."""

    delay: Seconds | None
    """Deliver the message this many seconds after it is sent. Default: no delay."""
    deliver_at: datetime | float | None
    """Deliver the message at this time, instead of after a `delay`. It is a datetime (local time if naive) or seconds
    since the epoch. Default: at once.
    """
    expire_time: int | None
    """The standard's form of `ttl`: the time at which the message expires, in milliseconds since the epoch. Default:
    never.
    """
    partition: int | None
    """The partition to store the message in, numbered from 0. Default: the key decides, or else the driver."""
    qos: int | None
    """The delivery guarantee: 0 is at least once, 1 is at most once, and 2 is exactly once. 2 needs a named producer or
    `send_once`. Default: 0.
    """
    ttl: Seconds | None
    """The message expires if it has not been delivered after this many seconds. For a delayed message, the time counts
    from when it is due. Default: never.
    """


class SendHeaders(MessageHeaders, total=False):
    """All fields that a sender may set, except `key` and `properties`."""

    delay_time: int | None
    """The standard's form of `delay`, in milliseconds. Default: no delay."""
    message_key: str | None
    """The standard's name for `key`. Default: no key."""


class MessageFields(SendHeaders, total=False):
    """All fields that a sender may set."""

    key: str | None
    """Messages with the same key go to the same partition and stay in order. Default: no key."""
    properties: Properties | None
    """Your own fields, as a mapping from names to strings, bytes, booleans or numbers. Default: none."""


class QueueSettings(TypedDict, total=False):
    """The settings of a queue, as keyword arguments. `QueueConfig` is their stored form.

    The settings that are named after a system hold that system's own settings, which its guide lists. All other systems
    ignore them.
    """

    retention: Literal["consumed", "keep"]
    """When messages may be deleted. With `consumed`, that is once every group has acknowledged them. With `keep`, only
    `retention_age` and `retention_bytes` delete messages. Default: `consumed`.
    """
    retention_age: Seconds | None
    """A message may be deleted after this many seconds, even if it was not consumed. Default: no limit."""
    retention_bytes: int | None
    """When a partition exceeds this size, its oldest messages may be deleted, even if they were not consumed. Default:
    no limit.
    """
    compact: bool
    """Keep only the newest message for each key, so that the queue is a table. Every message then needs a key. Default:
    False.
    """
    tombstone_age: Seconds
    """Seconds for which a compacted queue keeps a tombstone, the empty message that deletes a key. Default: 86,400 (one
    day).
    """
    deduplication_window: Seconds | None
    """Seconds for which the queue remembers the keys of `send_once`. Default: None, which refuses sends with such a
    key.
    """
    expired_queue: str | None
    """A queue that gets a copy of each message that expires before a group has received it. Default: none."""
    filter: str | None
    """An SQL condition that messages must match to be delivered to any group. Default: no filter."""
    max_backlog: int | None
    """Refuse new messages while the queue has this many that are waiting, delayed or in flight. Default: no limit."""
    max_backlog_bytes: int | None
    """Refuse new messages while those that are waiting, delayed or in flight take this many bytes. Default: no limit.
    """
    kafka: Mapping[str, Any]
    """Kafka's own settings for the queue. Other systems ignore them. Default: none."""
    nats: Mapping[str, Any]
    """NATS's own settings for the queue. Other systems ignore them. Default: none."""
    pulsar: Mapping[str, Any]
    """Pulsar's own settings for the queue. Other systems ignore them. Default: none."""
    rabbitmq: Mapping[str, Any]
    """RabbitMQ's own settings for the queue. Other systems ignore them. Default: none."""
    redis: Mapping[str, Any]
    """Redis's own settings for the queue. Other systems ignore them. Default: none."""
    rocketmq: Mapping[str, Any]
    """RocketMQ's own settings for the queue. Other systems ignore them. Default: none."""


class NamespaceSettings(TypedDict, total=False):
    """The settings of a namespace, as keyword arguments. `NamespaceConfig` is their stored form."""

    max_backlog: int | None
    """Refuse new messages while its queues together have this many that are waiting, delayed or in flight. Default: no
    limit.
    """
    max_backlog_bytes: int | None
    """Refuse new messages while those that are waiting, delayed or in flight in its queues take this many bytes.
    Default: no limit.
    """


class ReceiveOptions(TypedDict, total=False):
    """The options of `AccessPoint.create_pull_consumer` that `AccessPoint.receive` does not name."""

    order: Literal["none", "key"]
    """With `key`, the group handles one message per key at a time, and different keys in parallel. Default: `none`."""
    start: str
    """Where a new group starts: `earliest`, `latest`, `offset:<n>` or `ts:<ms>`. Default: `earliest`."""
    invisible_time: Seconds
    """The visibility timeout, or lease. A received message is hidden from the rest of its group for this many seconds.
    Default: 30.
    """
    retry: Backoff | None
    """The delays between deliveries of a failed message, and the number of deliveries before it moves to the
    dead-letter queue. Default: `Backoff()`, which allows 16 deliveries.
    """
    backoff: Backoff | None
    """An alias of `retry`."""
    broadcast: bool
    """Receive every message, through a private group that is deleted when the consumer stops. Default: False."""
    update: bool
    """Replace the settings of an existing group with these. Default: False."""
    filter: str | None
    """An SQL condition that messages must match, such as `color = 'red' AND weight > 5`. Default: the group keeps its
    filter.
    """


class ScheduleSettings(ScheduleHeaders, total=False):
    """The options of `ResourceManager.create_schedule`, except `replace`."""

    cron: str | None
    """A cron expression with five fields (minute, hour, day of month, month, day of week), or with six fields that
    start with seconds. It needs the extra `openmessaging[cron]`. Give either this or `every`.
    """
    every: Seconds | None
    """The interval in seconds, from 0.1 to a century. Give either this or `cron`."""
    growth: float | None
    """The interval is multiplied by this factor after each message, until it reaches a day. The factor is from 1.1 to
    1,000. Default: the interval is constant.
    """
    zone: str
    """The time zone of `cron`, such as `Europe/Berlin`. Default: `UTC`."""
    start: datetime | float | None
    """With `every`, the time of the first message. With `cron`, no message is sent before this time. It is a datetime
    (local time if naive) or seconds since the epoch. Default: `every` starts one interval from now, and `cron` at its
    next match.
    """
    end: datetime | float | None
    """No message is scheduled after this time. Default: no end."""
    count: int | None
    """The schedule ends after this many messages. Default: no limit."""
    catch_up: int
    """How many missed messages are sent after downtime. The newest are sent, up to 10,000. With 1, all missed messages
    collapse into one. Default: 1,000.
    """
    key: str | None
    """The key of each message. Default: no key."""
    message_key: str | None
    """The standard's name for `key`. Default: no key."""
    properties: Properties | None
    """The properties of each message. Default: none."""


def settings_for(system: str, config: Mapping[str, Any]) -> dict[str, Any]:
    """Check a queue's settings, and leave out those for other systems. Raises `Code.BAD_PARAMETER`."""
    settings = convert(config, QueueSettings, "config")
    return {name: value for name, value in settings.items() if name == system or name not in NATIVE_SETTINGS}
