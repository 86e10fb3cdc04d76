"""Consumer groups as native queues.

queue    orders                    the main queue, claimed by the first group that starts at `earliest`
exchange orders__earliest          the claim. It routes nothing: its alternate exchange is the name of that group
exchange orders__earliest-billing  the same, for accounts that may only ask whether an exchange exists
queue    orders__group-audit       one for each other group, per partition
exchange orders__group-audit__filling
                                   exists until that queue has got the messages that the stream kept
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from aiormq.exceptions import ChannelAccessRefused

from openmessaging.drivers.naming import in_use
from openmessaging.drivers.rabbitmq import probes
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.locks import Lock, Locks
from openmessaging.drivers.rabbitmq.reader import Reader
from openmessaging.drivers.rabbitmq.settings import QUORUM
from openmessaging.drivers.rabbitmq.topology import NAMES, Layout, binding_key, declare_bound
from openmessaging.model.destination import DEAD_LETTER_SUFFIX
from openmessaging.model.errors import (
    Code,
    OMSRuntimeException,
    OMSSecurityException,
    OMSUnsupportException,
    bad_argument,
)

logger = logging.getLogger("openmessaging")

CLAIM = "__earliest"
OWNER = "group-"
REDRIVE = "redrive"
"""The group that lists dead letters and sends them back. It reads the main queue without a claim."""
BROADCAST_MS = 60_000
"""How long the queue of a broadcast consumer outlives its connection."""
_FILLING = "__filling"
_BINDINGS = 'create a queue that is bound to the exchange: rabbitmq={"bindings": {EXCHANGE: KEY}}'


class Joined(NamedTuple):
    """The native queues of a group, one per partition, and any preparation that must finish before they are read."""

    queues: list[str]
    prepare: Callable[[], Coroutine[Any, Any, None]] | None = None


class Groups:
    """Finds, creates and deletes groups."""

    def __init__(self, link: Link, locks: Locks, reader: Reader) -> None:
        self._link = link
        self._locks = locks
        self._reader = reader

    async def own_queues(self, layout: Layout, group: str) -> list[str]:
        """The names of a group's own native queues, which it has unless it reads the main ones."""
        exists = lambda spelling: probes.has_queue(self._link, layout.group_queues(spelling)[0])  # noqa: E731
        return layout.group_queues(await in_use(NAMES.group_spellings(group), exists))

    async def find(self, layout: Layout, group: str) -> list[str] | None:
        """The native queues of a group; None if there is no such group."""
        if group == REDRIVE and layout.name.endswith(DEAD_LETTER_SUFFIX) and layout.queues:
            return layout.queues
        own = await self.own_queues(layout, group)
        if await probes.has_queue(self._link, own[0]):
            return own
        if not layout.queues:
            return None
        if await self.is_claimed(layout):
            return layout.queues if await self._claim(layout, group, sign=False) else None
        # If the account may not declare the claim, operators manage the topology, and any group reads the main queue.
        return None if await self._may_claim(layout) else layout.queues

    async def is_claimed(self, layout: Layout) -> bool:
        """Whether a group has claimed the main queue."""
        return await probes.has_exchange(self._link, layout.name + CLAIM)

    async def _may_claim(self, layout: Layout) -> bool:
        return probes.fits(layout.name + CLAIM) and await probes.may_configure(self._link, layout.name + CLAIM)

    async def join(self, layout: Layout, group: str, earliest: bool) -> Joined:
        """Find or create a group. Raises `Code.BAD_PARAMETER` if it would get no messages, `Code.FORBIDDEN`."""
        queues = await self.find(layout, group)
        if queues is None:
            if layout.queues and (earliest or not layout.is_whole) and await self._claim(layout, group):
                return Joined(layout.queues)
            if (refusal := no_new_group(layout, group)) is not None:
                raise refusal
            await self._check_unlimited(layout, group)
            queues = await self.own_queues(layout, group)
            if not (earliest and await self._reader.keeps(layout)):
                await self._create(layout, queues, await self._arguments(layout))
                return Joined(queues)
            await self._begin_to_fill(layout, queues)
        elif queues == layout.queues:
            if await self.is_claimed(layout) and not await probes.has_exchange(self._link, _sign(layout, group)):
                await self._claim(layout, group)  # 0.1.0 and 0.2.0 declared no `__earliest-GROUP` exchange
            return Joined(queues)
        if await probes.has_exchange(self._link, queues[0] + _FILLING):
            return Joined(queues, partial(self._fill, layout, queues))
        if layout.is_whole:  # its creator may have died before it was bound
            with suppress(OMSSecurityException):
                await self._link.call(f"group {group}", partial(self._complete, layout, queues))
        elif layout.queues:
            logger.warning("the group %s reads %s, which gets only what others have bound it to", group, queues[0])
        return Joined(queues)

    async def join_alone(self, layout: Layout, group: str) -> Joined:
        """Create the group of a broadcast consumer. Raises as `join`."""
        if (refusal := no_new_group(layout, "of a broadcast consumer")) is not None:
            raise refusal
        await self._check_unlimited(layout, "of a broadcast consumer")
        queues = await self.own_queues(layout, group)
        await self._create(layout, queues, {**QUORUM, "x-expires": BROADCAST_MS})
        return Joined(queues)

    async def limits(self, layout: Layout) -> dict[str, int]:
        """Return a queue's limits on its backlog, as far as the account can see them."""
        if len(layout.queues) == 1 and layout.is_whole:
            with suppress(OMSSecurityException):
                return (await probes.facts(self._link, layout.queues[0])).limits
        return {}

    async def _check_unlimited(self, layout: Layout, group: str) -> None:
        """Refuse a further native queue beside a limited one, since it would store the sends that fail."""
        if limits := await self.limits(layout):
            name = next(iter(limits))
            reason = f"{layout.name} has {name}, so on RabbitMQ it cannot have the further group {group}"
            step = "Use one group that starts at `earliest`, or a queue without limits"
            raise OMSUnsupportException(Code.BAD_REQUEST, reason, next_step=step, field=name)

    async def _arguments(self, layout: Layout) -> dict[str, Any]:
        """The arguments for a group's queues: quorum, or classic with priorities if the main queue has those."""
        with suppress(OMSSecurityException):
            facts = await probes.facts(self._link, layout.queues[0]) if layout.queues else None
            if facts and facts.kind == "classic" and (levels := facts.arguments.get("x-max-priority")):
                return {"x-queue-type": "classic", "x-max-priority": levels}
        return QUORUM

    async def _create(self, layout: Layout, queues: list[str], arguments: dict[str, Any]) -> None:
        if not layout.queues and layout.exchange == probes.UNKNOWN:
            logger.warning("%s is bound with the key #; from a direct exchange it gets nothing", queues[0])
        try:
            await self._link.call(f"a group of {layout.name}", lambda on: declare_bound(on, layout, queues, arguments))
        except OMSSecurityException:  # a queue that is not bound would let the next start wait for ever
            with suppress(OMSRuntimeException):
                await self._delete(queues)
            raise

    async def _complete(self, layout: Layout, queues: list[str], channel: Channel) -> None:
        for partition, queue in enumerate(queues):
            if partition and not await probes.has_queue(self._link, queue):
                await channel.queue_declare(queue, durable=True, arguments=await self._arguments(layout))
            await channel.queue_bind(queue, layout.name, routing_key=binding_key(layout, partition))

    async def _begin_to_fill(self, layout: Layout, queues: list[str]) -> None:
        arguments = await self._arguments(layout)

        async def declare(channel: Channel) -> None:
            await channel.exchange_declare(queues[0] + _FILLING, exchange_type="fanout", durable=True)
            for queue in reversed(queues):  # the group exists once the first one does
                await channel.queue_declare(queue, durable=True, arguments=arguments)

        async with Lock(self._locks, queues[0] + "__new").holding():
            if not await probes.has_queue(self._link, queues[0]):
                await self._link.call(f"a group of {layout.name}", declare)

    async def _fill(self, layout: Layout, queues: list[str]) -> None:
        marker = queues[0] + _FILLING
        async with Lock(self._locks, marker).holding():
            if await probes.has_exchange(self._link, marker):
                await self._reader.fill(layout, queues)
                await self._link.call(f"exchange {marker}", lambda channel: channel.exchange_delete(marker))

    async def _claim(self, layout: Layout, group: str, sign: bool = True) -> bool:
        """Claim the main queue for a group, unless another group has. The claim is an exchange with the group's name as
        an argument, which RabbitMQ refuses to redeclare differently."""
        declare = partial(Channel.exchange_declare, exchange_type="fanout", durable=True)
        arguments: dict[str, Any] = {"alternate-exchange": OWNER + NAMES.group(group)}
        name = _sign(layout, group)
        refused = await probes.refusal(self._link, lambda on: declare(on, layout.name + CLAIM, arguments=arguments))
        if isinstance(refused, ChannelAccessRefused):
            return await probes.has_exchange(self._link, name)
        if refused is None and sign and probes.fits(name):
            await probes.refusal(self._link, lambda channel: declare(channel, name))
        return refused is None

    async def delete(self, layout: Layout, group: str) -> bool:
        """Delete a group; returns False if it does not exist. The main queue stays for the next group, with its
        backlog, or refilled from the stream if there is one."""
        queues = await self.find(layout, group)
        if queues is None:
            return False
        if queues != layout.queues:
            await self._delete(queues)
            await self._delete_exchanges(queues[0] + _FILLING)
        elif group != REDRIVE or not layout.name.endswith(DEAD_LETTER_SUFFIX):
            if await self._reader.keeps(layout):
                await self._reader.fill(layout, queues)
            await self._delete_exchanges(_sign(layout, group), layout.name + CLAIM)
        return True

    async def drop_claim(self, layout: Layout, group: str | None) -> None:
        """Delete the claim exchanges of a deleted queue. `group` is the claim's owner, if known."""
        await self._delete_exchanges(*([_sign(layout, group)] if group else []), layout.name + CLAIM)

    async def owner(self, layout: Layout) -> str | None:
        """The group that has claimed the main queue, if the account can find it out."""
        if not await self.is_claimed(layout):
            return None
        claim = layout.name + CLAIM
        refused = await probes.refusal(
            self._link, lambda channel: channel.exchange_declare(claim, exchange_type="fanout", durable=True)
        )
        _, found, rest = str(refused).partition(f"current is the value '{OWNER}")
        return NAMES.group_of(rest.partition("'")[0]) if found and "'" in rest else None

    async def _delete(self, queues: list[str]) -> None:
        for queue in queues:
            await self._link.call(f"queue {queue}", partial(Channel.queue_delete, queue=queue))

    async def _delete_exchanges(self, *names: str) -> None:
        for name in names:
            if await probes.has_exchange(self._link, name):
                await self._link.call(f"exchange {name}", partial(Channel.exchange_delete, exchange=name))


def no_new_group(layout: Layout, group: str) -> OMSRuntimeException | None:
    """The error for a queue on which a group with native queues of its own would get nothing."""
    if layout.queues and not layout.is_whole:
        reason = f"{layout.name} is a plain queue of RabbitMQ, which has one group, so the group {group} gets nothing"
        step = f"Use its group, or `oms group delete` that one (messages stay), or {_BINDINGS}"
        return bad_argument(reason, next_step=step, field="group")
    if not layout.queues and layout.exchange not in ("fanout", "topic", "headers", probes.UNKNOWN):
        reason = f"{layout.name} is a {layout.exchange} exchange, which has no binding for all its messages"
        return bad_argument(reason, next_step=f"To name the routing keys, {_BINDINGS}", field="queue")
    return None


def _sign(layout: Layout, group: str) -> str:
    return f"{layout.name}{CLAIM}-{NAMES.group(group)}"
