"""Request and reply, as RabbitMQ's own clients do it: a request names a queue in `reply_to`, and its reply has the same
`correlation_id`. So either side can be another client.

queue    oms-mailbox.3f9a…         a mailbox: exclusive, so that it ends with its connection
exchange orders__services          reaches the mailboxes of all services of a queue
queue    orders__services          stays empty. Each service consumes from it, so that RabbitMQ counts them

A mailbox's address is the name of its first queue. If that stays on a dead node, the mailbox moves to a new queue,
whose name replaces the address in all that is sent from then on.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from openmessaging.drivers.rabbitmq import probes
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.codec import from_native, to_native
from openmessaging.drivers.rabbitmq.connection import Link, while_open
from openmessaging.drivers.rabbitmq.failures import is_rejection, translate_error
from openmessaging.drivers.rabbitmq.locks import CLASSIC
from openmessaging.drivers.rabbitmq.sender import Publication, Sender
from openmessaging.drivers.rabbitmq.settings import QUORUM
from openmessaging.drivers.rabbitmq.topology import DIRECT_REPLY, Layout
from openmessaging.drivers.rabbitmq.wire import Message
from openmessaging.model.driver.rpc import RpcKind, RpcMessage, ServiceInfo
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSSecurityException
from openmessaging.model.message import Record
from openmessaging.system.attempts import Attempts
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging")

MAILBOX = "oms-mailbox."
SERVICES = "__services"
_KIND, _SEQUENCE, _SOURCE, _GROUP, _EMPTY = "rpc.kind", "rpc.sequence", "rpc.source", "rpc.group", "rpc.empty"
_WHO, _NOTHING = 100, 101
"""Message kinds internal to this driver: a request that services identify themselves, and a ping of a mailbox."""
_TRUSTED = 1.0
"""Seconds for which the existence of a mailbox or a service is cached."""
_ROLL_CALL = 2.0
"""Seconds to wait for services to answer."""
_UNUSED_MS = 60_000
_REOPEN_WAIT = 10.0
"""Seconds that a request waits for its mailbox to open again."""
Take = Callable[[RpcMessage], object]


class Mailboxes:
    """The mailboxes of one driver."""

    def __init__(self, link: Link, sender: Sender) -> None:
        self._link = link
        self._sender = sender
        self._loop = asyncio.get_running_loop()
        self._open: dict[str, asyncio.Task[None]] = {}
        self._moved: dict[str, str] = {}
        """The queues of the mailboxes that have moved, by address."""
        self._reopening: set[asyncio.Future[None]] = set()
        """A future for each requester's mailbox that has lost its queue."""
        self._seen: dict[str, float] = {}
        """The mailboxes and served queues that are known to exist, each with the expiry of that cache entry."""

    async def open(self, take: Take, serves: tuple[Layout, str] | None = None) -> str:
        """Open a mailbox and return its address. A service without the permissions gets an empty address, and can only
        reply."""
        address = _new_name()

        async def answer(asker: str, group: str) -> None:
            with suppress(OMSRuntimeException):
                await self.post(asker, RpcMessage(RpcKind.ANSWER, "", 0, address, group))

        def arrive(channel: Channel, message: Message) -> None:
            found = _decoded(message)
            if found.kind == _WHO and serves is not None:
                channel.create_task(answer(found.source, serves[1]))  # it ends with the channel
            elif found.kind != _NOTHING:
                take(found)

        async def declare(channel: Channel) -> None:
            queue = self.queue_of(address)
            await channel.queue_declare(queue, exclusive=True, auto_delete=True, arguments=CLASSIC)
            await channel.consume(queue, partial(arrive, channel), no_ack=True)
            if serves is not None:
                shared = serves[0].name + SERVICES
                await channel.exchange_declare(shared, exchange_type="fanout", auto_delete=True, durable=True)
                await channel.queue_bind(queue, shared)
                await channel.queue_declare(shared, durable=True, arguments={**QUORUM, "x-expires": _UNUSED_MS})
                await channel.consume(shared, probes.ignore)

        try:
            channel = await self._attach(address, declare)
        except OMSSecurityException as refused:
            if serves is None:
                raise
            logger.warning("requests to %s cannot be cancelled or streamed: %s", serves[0].name, refused)
            return ""

        keep = partial(self._keep, address, channel, declare, serves is None)
        self._open[address] = supervise("rabbitmq-mailbox", keep)
        return address

    async def _attach(self, address: str, declare: probes.Act) -> Channel:
        channel = await self._link.channel()
        try:
            await while_open(channel, declare(channel))
        except BaseException as failure:
            self._link.end(channel)
            raise (translate_error(failure, address) if isinstance(failure, Exception) else failure) from None
        return channel

    async def _keep(self, address: str, channel: Channel, declare: probes.Act, requests: bool) -> None:
        """Open a mailbox again whenever its connection was lost. `requests`: it is a requester's."""
        try:
            while True:
                with suppress(ConnectionError):
                    await while_open(channel, asyncio.Event().wait())
                reopened = self._loop.create_future()
                if requests:
                    self._reopening.add(reopened)
                try:
                    channel = await self._reopen(address, declare)
                finally:
                    self._reopening.discard(reopened)
                    reopened.set_result(None)
        finally:
            self._moved.pop(address, None)
            await asyncio.wait([self._link.end(channel)])

    async def _reopen(self, address: str, declare: probes.Act) -> Channel:
        """Declare a mailbox's queue again, so that pending replies arrive, or a new one if it stays locked."""
        was_locked = False
        attempts = Attempts(first=0.75)  # time for RabbitMQ to drop the queue of the lost connection
        while True:
            try:
                return await self._attach(address, declare)
            except OMSRuntimeException as failure:
                logger.debug("the mailbox %s has not been reopened yet: %s", address, failure)
                is_locked = failure.kind == ErrorKind.LOCKED
            if is_locked and was_locked:
                self._moved[address] = _new_name()
            else:
                await attempts.pause()
            was_locked = is_locked

    def queue_of(self, address: str) -> str:
        """The name under which others reach a mailbox."""
        return self._moved.get(address, address)

    async def until_open(self) -> None:
        """Wait a while for requesters' mailboxes that are being opened again, whose names may change."""
        if self._reopening:
            await asyncio.wait(self._reopening, timeout=_REOPEN_WAIT)

    async def close(self, *addresses: str) -> None:
        """Close mailboxes; all if none is named."""
        tasks = [self._open.pop(address) for address in addresses or list(self._open) if address in self._open]
        await asyncio.sleep(0)  # a task that has not begun would not close its channel
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._seen.clear()

    async def post(self, address: str, message: RpcMessage) -> bool:
        """Send a message to a mailbox, or to another client's reply queue; returns whether that exists."""
        return await self._send("", address, message) is None

    async def _send(self, exchange: str, key: str, message: RpcMessage) -> OMSRuntimeException | None:
        """Publish a message. Returns the error if it found no queue or one rejected it, and raises any other."""
        record = _encoded(message, self.queue_of(message.source))
        properties = to_native(record, time.time_ns() // 1_000_000, self._link.user)
        properties.delivery_mode = 1
        properties.message_id = properties.message_id or secrets.token_hex(16)
        mandatory = not key.startswith(DIRECT_REPLY)  # before 4.2, such a reply is returned although it arrives
        (failure,) = await self._sender.publish([Publication(exchange, key, properties, record.data, mandatory)])
        if failure is not None and failure.code != Code.DESTINATION_NOT_FOUND and not is_rejection(failure):
            raise failure
        return failure

    async def exists(self, address: str) -> bool:
        """Whether a mailbox is open; True for another client's reply queue, and if RabbitMQ cannot tell now."""
        if not address.startswith(MAILBOX) or self._is_trusted(address):
            return True
        with suppress(OMSRuntimeException):
            return self._trust(address, await self.post(address, RpcMessage(_NOTHING, "")))
        return True

    async def is_served(self, layout: Layout) -> bool:
        """Whether a queue has a service of this library, or any consumer. True for an exchange alone."""
        if not layout.queues or self._is_trusted(layout.name):
            return True
        served = await self._consumers(layout.queues[0]) or await self._consumers(layout.name + SERVICES)
        return self._trust(layout.name, served > 0)

    async def services(self, name: str, layout: Layout) -> list[ServiceInfo]:
        """Ask the services of a queue for their groups and mailboxes."""
        count = await self._consumers(layout.name + SERVICES)
        if not count:
            return []
        answers: asyncio.Queue[RpcMessage] = asyncio.Queue()
        found: list[RpcMessage] = []
        address = await self.open(answers.put_nowait)
        try:
            failure = await self._send(layout.name + SERVICES, "", RpcMessage(_WHO, "", 0, address))
            if failure is None or is_rejection(failure):  # by a mailbox on a dead node; the others have it
                with suppress(TimeoutError):
                    async with asyncio.timeout(_ROLL_CALL):
                        while len(found) < count:
                            found.append(await answers.get())
        finally:
            if (keeping := self._open.get(address)) is not None:  # not awaited: the caller's timeout may have passed
                keeping.add_done_callback(lambda _: self._open.pop(address, None))
                self._loop.call_soon(keeping.cancel)
        return [ServiceInfo(name, each.group, each.source) for each in found]

    async def _consumers(self, native: str) -> int:
        with suppress(OMSSecurityException):
            return (await probes.counts(self._link, native) or probes.Counts(0, 0)).consumers
        return 0

    def _is_trusted(self, name: str) -> bool:
        return self._loop.time() < self._seen.get(name, 0.0)

    def _trust(self, name: str, seen: bool) -> bool:
        if seen:
            now = self._loop.time()
            self._seen = {other: until for other, until in self._seen.items() if until > now} | {name: now + _TRUSTED}
        return seen


def _new_name() -> str:
    return MAILBOX + secrets.token_hex(8)


def _encoded(message: RpcMessage, source: str) -> Record:
    record = message.record or Record(b"")
    own: dict[str, Any] = {
        _KIND: message.kind,
        _SEQUENCE: message.sequence,
        _SOURCE: source,
        _GROUP: message.group,
        _EMPTY: message.record is None,
    }
    properties = {**(record.properties or {}), **{name: value for name, value in own.items() if value}}
    headers = {"bornTimestamp": time.time_ns() // 1_000_000, **(record.headers or {})}
    return Record(record.data, record.message_key, properties, {**headers, "correlationId": message.correlation_id})


def _decoded(message: Message) -> RpcMessage:
    """Read a message of a mailbox. One from another client is an answer."""
    record = from_native(message.body, message.properties)
    properties, headers = record.properties or {}, record.headers or {}
    kind, sequence = properties.pop(_KIND, RpcKind.ANSWER), properties.pop(_SEQUENCE, 0)
    source, group = str(properties.pop(_SOURCE, "")), str(properties.pop(_GROUP, ""))
    call_id, empty = headers.pop("correlationId", ""), properties.pop(_EMPTY, False)
    inner = None if empty else Record(record.data, record.message_key, properties or None, headers or None)
    return RpcMessage(kind, call_id, sequence if isinstance(sequence, int) else 0, source, group, inner)
