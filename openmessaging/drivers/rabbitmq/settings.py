"""Translation of a queue's settings into RabbitMQ's exchanges, queue arguments and bindings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from openmessaging.model.driver.settings import BACKLOG_LIMITS, checked_limit
from openmessaging.model.errors import Code, OMSRuntimeException, OMSUnsupportException, bad_argument, unsupported
from openmessaging.model.spi import QueueConfig

QUORUM: dict[str, Any] = {"x-queue-type": "quorum"}
LONGEST_MS = (1 << 32) - 1
"""RabbitMQ's longest TTL, 49 days."""
LIMIT_ARGUMENTS = {"max_backlog": "x-max-length", "max_backlog_bytes": "x-max-length-bytes"}
LIMITED: dict[str, Any] = {"x-overflow": "reject-publish", "x-delivery-limit": 1_999_999_999}
"""The further arguments of a queue with such a limit. While it is full, messages can only be requeued, and from 4.0 on
RabbitMQ would drop one after 20 returns. The odd number also tells the queue from those that others have limited."""
_SUPPORTED = frozenset(("retention", "retention_age", "retention_bytes", "rabbitmq", *BACKLOG_LIMITS))
_EXCHANGE_TYPES = ("topic", "direct", "fanout", "headers")
_SMALLEST_SEGMENT, _LARGEST_SEGMENT = 100_000, 20_000_000
"""The range of a stream's segment size in bytes. Retention drops only whole segments, and only when a new one begins.
RabbitMQ's default is 500 MB."""


class Binding(NamedTuple):
    """A subscription to an exchange, by a routing key or pattern, or by headers."""

    exchange: str
    key: str
    headers: dict[str, Any]


class Plan(msgspec.Struct):
    """The parts of a queue that is to be created."""

    partitions: int
    arguments: dict[str, Any]
    """The arguments of the main queues."""
    stream: dict[str, Any] | None = None
    """The arguments of the streams that keep the messages; None for no streams."""
    bindings: list[Binding] = []
    exchange: str | None = None
    """The exchange type, if the destination is only an exchange."""


def plan_of(partitions: int, config: Mapping[str, Any], streams: bool) -> Plan:
    """Translate a queue's settings. `streams`: whether it gets streams even without `retention="keep"`.

    Raises OMSUnsupportException for a setting that RabbitMQ lacks, `Code.BAD_PARAMETER` for a wrong one.
    """
    for name, value in config.items():
        if name not in _SUPPORTED and value != getattr(QueueConfig(), name, None):
            step = 'RabbitMQ lacks it. Leave it out, or allow the available emulations with emulate="all"'
            raise unsupported(f"the setting {name}", next_step=step)
    if partitions < 1:
        raise bad_argument(f"partitions: {partitions} is less than 1", next_step="Use 1 or more", field="partitions")
    plan = Plan(partitions, dict(QUORUM))
    age, size = config.get("retention_age"), config.get("retention_bytes")
    stream: dict[str, Any] = {"x-queue-type": "stream"}
    if age is not None:
        stream["x-max-age"] = f"{max(round(age), 1)}s"
        if age * 1000 <= LONGEST_MS:
            plan.arguments["x-message-ttl"] = max(round(age * 1000), 1)
    if size is not None:
        stream["x-max-length-bytes"] = plan.arguments["x-max-length-bytes"] = size
    if len(stream) > 1:
        segment = _LARGEST_SEGMENT if size is None else max(size // 4, _SMALLEST_SEGMENT)
        stream["x-stream-max-segment-size-bytes"] = min(segment, _LARGEST_SEGMENT)
    _add_own(plan, config.get("rabbitmq") or {})
    if plan.exchange and (partitions > 1 or plan.arguments != QUORUM or config.get("retention") == "keep"):
        raise _wrong("an exchange holds no messages", "Leave out partitions, retention and x-… arguments")
    if plan.bindings and partitions > 1:
        raise _wrong("a queue with bindings must have one partition", "Leave out `partitions`")
    if not plan.exchange and (streams or config.get("retention") == "keep"):
        plan.stream = stream
    _add_limits(plan, config)
    return plan


def _add_limits(plan: Plan, config: Mapping[str, Any]) -> None:
    """Add the limits on the backlog. They belong to one native queue, which must therefore be the only one."""
    limits = {name: checked_limit(name, config[name]) for name in BACKLOG_LIMITS if config.get(name) is not None}
    if not limits:
        return

    obstacles = {
        "several partitions": plan.partitions > 1,
        'retention="keep" or the attribute `streams`': plan.stream is not None,
        "retention_bytes": config.get("retention_bytes") is not None,
        "an exchange or a classic queue": bool(plan.exchange) or plan.arguments["x-queue-type"] != "quorum",
    }
    name = next(iter(limits))
    for obstacle, is_there in obstacles.items():
        if is_there:
            reason = f"{name} is not supported with {obstacle} on RabbitMQ, where it limits a single quorum queue"
            raise OMSUnsupportException(Code.BAD_REQUEST, reason, next_step="Leave one of them out", field=name)

    plan.arguments |= LIMITED | {LIMIT_ARGUMENTS[name]: limit for name, limit in limits.items()}


def _add_own(plan: Plan, given: object) -> None:
    if not isinstance(given, Mapping):
        raise _wrong(f"{given!r} is not a dictionary", 'Write rabbitmq={"x-max-length": 1000}')
    for name, value in given.items():
        if name == "bindings":
            plan.bindings = _bindings(value)
        elif name == "exchange":
            if value not in _EXCHANGE_TYPES:
                raise _wrong(f"exchange: {value!r}", f"Choose from: {', '.join(_EXCHANGE_TYPES)}")
            plan.exchange = value
        elif str(name).startswith("x-") and isinstance(value, str | int):
            plan.arguments[name] = value
        else:
            raise _wrong(
                f"{name}={value!r}", "Use `bindings`, `exchange`, or an x-… argument with a string or a whole number"
            )
    kind = plan.arguments["x-queue-type"]
    if kind not in ("quorum", "classic"):
        raise _wrong(f"x-queue-type: {kind!r}", 'Use quorum or classic; retention="keep" adds a stream')
    if "x-max-priority" in plan.arguments and kind != "classic":
        raise _wrong("a quorum queue has no x-max-priority", 'Add "x-queue-type": "classic", which is not replicated')


def _bindings(given: object) -> list[Binding]:
    wrong = _wrong(f"bindings: {given!r}", 'Write {"events": ["order.*", "user.#"]}, or a dictionary for headers')
    if not isinstance(given, Mapping):
        raise wrong
    found = []
    for exchange, some in given.items():
        for each in some if isinstance(some, list | tuple) else [some]:
            if not isinstance(exchange, str) or not isinstance(each, str | Mapping):
                raise wrong
            found.append(Binding(exchange, each, {}) if isinstance(each, str) else Binding(exchange, "", dict(each)))
    return found


def _wrong(reason: str, step: str) -> OMSRuntimeException:
    return bad_argument(f"the setting rabbitmq: {reason}", next_step=step, field="rabbitmq")
