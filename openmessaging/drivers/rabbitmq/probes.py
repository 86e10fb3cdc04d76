"""Read-only probes of exchanges, queues and permissions. They change nothing.

AMQP 0-9-1 can only ask whether something exists. The rest is parsed from channel errors: RabbitMQ checks permissions
first, and its error for an inequivalent declaration names the differing argument. It also logs each such error.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import msgspec
from aiormq.exceptions import (
    ChannelAccessRefused,
    ChannelLockedResource,
    ChannelNotFoundEntity,
    ChannelPreconditionFailed,
)

from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.failures import missing_name
from openmessaging.drivers.rabbitmq.settings import LIMIT_ARGUMENTS, LIMITED
from openmessaging.drivers.rabbitmq.wire import MAX_SHORT_BYTES
from openmessaging.model.arguments.url_options import typed
from openmessaging.model.errors import OMSSecurityException

UNKNOWN = ""
"""The type of an exchange that the account may not configure."""
_DIFFERENCE = re.compile(
    r"inequivalent arg '([^']+)'.* but current is (?:none|(?:the value )?'(.*?)'(?: of type '(\w+)')?)\Z", re.DOTALL
)
_QUEUE_TYPE = re.compile(r"rabbit_(classic|quorum)_queue")
_MAX_ARGUMENTS = 20
_NO_NAME = "oms-probe"
Act = Callable[[Channel], Coroutine[Any, Any, Any]]


class Counts(NamedTuple):
    """The counts of a native queue. Unacked messages are not `ready`."""

    ready: int
    consumers: int


class Facts(msgspec.Struct):
    """The declaration of a native queue, as far as the account can find it out."""

    kind: str
    """`classic`, `quorum` or `stream`."""
    configurable: bool = False
    durable: bool = True
    auto_delete: bool = False
    arguments: dict[str, Any] = {}
    may_have_limit: bool = False
    """Whether a policy that the account cannot see may limit deliveries."""

    @property
    def delivery_limit(self) -> int | None:
        """The quorum queue's `x-delivery-limit`, if it has one."""
        limit = self.arguments.get("x-delivery-limit")
        return limit if self.kind == "quorum" and isinstance(limit, int) and limit >= 0 else None

    @property
    def refuses_when_full(self) -> bool:
        """Whether the queue has a length limit at which it rejects new messages."""
        return str(self.arguments.get("x-overflow")).startswith("reject-publish")

    @property
    def limits(self) -> dict[str, int]:
        """The queue's `max_backlog` and `max_backlog_bytes`, as far as it was created with them."""
        if not LIMITED.items() <= self.arguments.items():
            return {}
        return {name: self.arguments[native] for name, native in LIMIT_ARGUMENTS.items() if native in self.arguments}

    @property
    def minds_consumers(self) -> bool:
        """Whether cancelling a consumer may delete the queue, or make another consumer the active one."""
        return self.auto_delete or any(map(self.arguments.get, ("x-expires", "x-single-active-consumer")))


def fits(native: str) -> bool:
    """Whether a name is short enough for RabbitMQ."""
    return len(native.encode()) <= MAX_SHORT_BYTES


async def counts_on(channel: Channel, native: str) -> Counts:
    """Ask for the state of a queue. If it is missing, the channel closes."""
    found = await channel.queue_declare(native, passive=True)
    return Counts(found.message_count or 0, found.consumer_count or 0)


async def counts(link: Link, native: str) -> Counts | None:
    """The counts of a native queue; None if it is missing. From RabbitMQ 4.2.6, raises `Code.FORBIDDEN` without any
    permission on the name.
    """

    async def ask(channel: Channel) -> Counts | None:
        try:
            return await counts_on(channel, native)
        except ChannelLockedResource:  # another connection's exclusive queue, which can be sent to
            return Counts(0, 1)
        except ChannelNotFoundEntity as failure:
            if missing_name(failure) is None:
                raise
            return None

    return await link.call(f"queue {native}", ask) if fits(native) else None


async def has_queue(link: Link, native: str) -> bool:
    """Whether there is a native queue that the account may see."""
    with suppress(OMSSecurityException):
        return await counts(link, native) is not None
    return False


async def has_exchange(link: Link, name: str) -> bool:
    """Whether there is an exchange that the account may see."""
    return fits(name) and await refusal(link, lambda channel: channel.exchange_declare(name, passive=True)) is None


async def exchange_type(link: Link, name: str) -> str | None:
    """The type of an exchange, or `UNKNOWN`; None if it is missing."""
    if not await has_exchange(link, name):
        return None
    refused = await refusal(link, lambda channel: channel.exchange_declare(name, exchange_type="fanout", durable=True))
    if refused is None:
        return "fanout"
    found = _DIFFERENCE.search(str(refused))
    if found is None:
        return UNKNOWN
    return found[2] if found[1] == "type" else "fanout"  # the type is compared first


async def queue_type(link: Link, native: str) -> str:
    """The type of an existing native queue. Raises `Code.FORBIDDEN` without the read permission."""

    async def ask(channel: Channel) -> str:
        await channel.basic_qos(prefetch_count=1)
        try:
            await channel.consume(native, ignore, arguments={"x-stream-offset": "next"})
        except ChannelPreconditionFailed as refused:
            found = _QUEUE_TYPE.search(str(refused))
            return found[1] if found else "quorum"
        return "stream"

    return await link.call(f"queue {native}", ask)


async def facts(link: Link, native: str) -> Facts:
    """Discover a native queue's arguments by redeclaring it, and parsing one inequivalent argument from each error.
    Raises as `queue_type`."""
    found = Facts(await queue_type(link, native))
    arguments: dict[str, Any] = {} if found.kind == "classic" else {"x-queue-type": found.kind}

    async def declare(channel: Channel) -> None:
        await channel.queue_declare(native, durable=found.durable, auto_delete=found.auto_delete, arguments=arguments)

    for _ in range(_MAX_ARGUMENTS):
        refused = await refusal(link, declare)
        found.configurable = not isinstance(refused, ChannelAccessRefused)
        difference = _DIFFERENCE.search(str(refused))
        if difference is None or difference[2] is None:
            break
        name, text, kind = difference.groups()
        if name in ("durable", "auto_delete"):
            setattr(found, name, text == "true")
        else:
            arguments[name] = text if kind == "longstr" else typed(text)
    found.arguments = arguments
    return found


async def is_transient(link: Link, native: str) -> bool:
    """Whether a native queue is known not to outlast a restart, which takes the permission to configure it."""
    refused = await refusal(link, partial(_declare_invalid, native))
    difference = _DIFFERENCE.search(str(refused))
    return isinstance(refused, ChannelLockedResource) or (difference is not None and difference[1] == "durable")


async def may_configure(link: Link, name: str) -> bool:
    """Whether the account may declare a queue or an exchange of this name."""
    return not isinstance(await refusal(link, partial(_declare_invalid, name)), ChannelAccessRefused)


async def _declare_invalid(native: str, channel: Channel) -> None:
    """Declare a durable queue with an argument that RabbitMQ refuses, so that none is created."""
    await channel.queue_declare(native, durable=True, arguments={"x-expires": 0})


async def may_write(link: Link, exchange: str) -> bool:
    """Whether the account may publish to an exchange. Tested by removing a binding that does not exist."""
    name = exchange or "amq.default"
    refused = await refusal(link, lambda channel: channel.exchange_unbind(name, _NO_NAME, _NO_NAME))
    return not isinstance(refused, ChannelAccessRefused) or f"'{_NO_NAME}'" in str(refused)


async def refusal(link: Link, act: Act) -> Exception | None:
    """Run `act`, and return RabbitMQ's refusal of it, or None. Raises as `Link.call` for other failures."""
    return await link.call("RabbitMQ", partial(_refusal, act))


async def _refusal(act: Act, channel: Channel) -> Exception | None:
    try:
        await act(channel)
    except (ChannelAccessRefused, ChannelLockedResource, ChannelNotFoundEntity, ChannelPreconditionFailed) as refused:
        return refused
    return None


def ignore(_: object) -> None:
    """Drop a delivery."""
