"""Pipelined publishing with publisher confirms.

Unconfirmed messages are republished after a lost connection. RabbitMQ does not deduplicate, so they may be stored
twice.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from collections.abc import Sequence
from itertools import takewhile
from typing import Any, cast

import msgspec
from aiormq.exceptions import AMQPError, ChannelClosed, ChannelPreconditionFailed

from openmessaging.drivers.partial import stored_in_part
from openmessaging.drivers.rabbitmq.alarms import Alarm
from openmessaging.drivers.rabbitmq.client import Channel, Connection
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.failures import LOST, Rejected, Returned, missing_name, translate_error
from openmessaging.drivers.rabbitmq.wire import (
    Edited,
    Message,
    Properties,
    content_frames,
    publish_method,
    read_properties,
)
from openmessaging.model.errors import Code, OMSRuntimeException, error

WINDOW = 300
"""The limit of unconfirmed messages on one channel. RabbitMQ stops reading from the whole connection
once a channel has sent 400 that their queue has not accepted."""
CHANNELS = 100
"""The limit of concurrent publish calls."""

MAX_ATTEMPTS = 20
"""The number of lost connections or channels after which a message fails."""


class Publication(msgspec.Struct, eq=False):
    """A message to be published once, and its outcome."""

    exchange: str
    routing_key: str
    properties: Properties | Edited
    body: bytes
    mandatory: bool = True
    tried: bool = False
    """Whether it was sent on a connection that was lost, and so may be stored."""
    attempts: int = 0
    failure: OMSRuntimeException | None = None


class _Window:
    """A confirm channel and its unconfirmed messages."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.unconfirmed: dict[int, Publication] = {}
        """By delivery tag, in ascending order."""
        self.close_reason: BaseException | None = None
        self._tag = 0
        self._waiter: asyncio.Future[None] | None = None
        self._wake_at = 0
        channel.listener = self
        channel.closing.add_done_callback(self._on_closed)

    async def send(self, waiting: deque[Publication], timeout: float, outlast: Alarm | None) -> bool:
        """Take and publish messages, refilling the window whenever it is half empty, and wait for their confirms.
        Returns False if the channel closes first, or one of these waits takes `timeout` seconds. The time of the alarm
        `outlast` does not count."""
        loop = self.channel.loop
        while waiting or self.unconfirmed:
            if self.close_reason is not None:
                return False
            if self.channel.is_writable:
                self._fill(waiting)
                if not self.unconfirmed:
                    break
                self._wake_at = WINDOW // 2 if waiting else 0
            else:
                self._wake_at = -1  # its `close_reason` is about to come
            self._waiter, began = loop.create_future(), loop.time()
            timer = loop.call_later(timeout, self._wake)
            try:
                await self._waiter
            finally:
                timer.cancel()
            was_blocked = outlast is not None and (outlast.is_on or outlast.changed_at > began)
            if len(self.unconfirmed) > self._wake_at and not was_blocked:
                return False
        return True

    def _fill(self, waiting: deque[Publication]) -> None:
        number, max_bytes = self.channel.number, self.channel.max_content_size
        frames: list[bytes] = []
        while waiting and len(self.unconfirmed) < WINDOW:
            each = waiting.popleft()
            try:
                properties = each.properties.marshal()
                frames.append(publish_method(number, each.exchange, each.routing_key, each.mandatory))
            except (TypeError, ValueError, OverflowError, struct.error) as cause:
                each.failure = final_error(each, cause)
                continue
            frames += content_frames(number, properties, each.body, max_bytes)
            self._tag += 1
            self.unconfirmed[self._tag] = each
        self.channel.write(frames)

    def on_confirm(self, tag: int, multiple: bool, stored: bool) -> None:
        for each in list(takewhile((tag or self._tag).__ge__, self.unconfirmed)) if multiple else (tag,):
            publication = self.unconfirmed.pop(each, None)
            if not stored and publication is not None:
                publication.failure = final_error(publication, Rejected("basic.nack"))
        if len(self.unconfirmed) <= self._wake_at:
            self._wake()

    def on_return(self, message: Message) -> None:
        """Fail the message that came back. A return has no tag, ids can repeat, and RabbitMQ may have added or removed
        headers: so it is the first that is equal, or else the most similar."""
        others = []
        for each in self.unconfirmed.values():
            if each.failure is None and each.routing_key == message.routing_key and each.exchange == message.exchange:
                if each.body == message.body and each.properties.marshal() == message.raw:
                    break
                others.append(each)
        else:
            if not others:  # its call has given up
                return
            each = max(others, key=lambda other: _similarity(other, message))
        each.failure = final_error(each, Returned("NO_ROUTE"))

    def _on_closed(self, closing: asyncio.Future[Any]) -> None:
        cause = None if closing.cancelled() else closing.exception()
        self.close_reason = cause if isinstance(cause, AMQPError) else ConnectionError("the connection was lost")
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


def _similarity(publication: Publication, message: Message) -> tuple[bool, bool, int]:
    if publication.body != message.body:
        return False, False, 0
    sent, headers = read_properties(publication.properties.marshal()), message.properties.headers or {}
    equal = sum(1 if headers.get(name) == value else -1 for name, value in (sent.headers or {}).items())
    return True, sent.message_id == message.properties.message_id, equal


class Sender:
    """A pool of confirm channels, one per publish call, so that an unresponsive queue blocks only its own channel.
    `timeout`: the confirm timeout in seconds."""

    def __init__(self, link: Link, timeout: float) -> None:
        self._link = link
        self._timeout = timeout
        self.alarm = Alarm()
        self._free: list[_Window] = []
        self._slots = asyncio.Semaphore(CHANNELS)

    async def publish(
        self, publications: Sequence[Publication], *, for_consumer: bool = False
    ) -> list[OMSRuntimeException | None]:
        """Publish messages in order and return each one's error, or None if confirmed. After a confirm timeout, the
        remaining messages are not sent.

        Messages `for_consumer` fail at once with `Blocked` during an alarm. Those that are written when it begins wait
        for its end, however long that takes, because RabbitMQ then stores them.
        """
        waiting = deque(publications)
        alarm = self.alarm
        async with self._slots:
            while waiting:
                if alarm.is_on and not for_consumer:
                    await alarm.wait_for_end(self._timeout)
                if alarm.is_on:
                    self._refuse(waiting, alarm.blocked() if for_consumer else alarm.timed_out())
                    break
                try:
                    window = self._free.pop() if self._free else await self._open_window()
                except OMSRuntimeException as failure:
                    self._refuse(waiting, failure)
                    break
                try:
                    answered = await window.send(waiting, self._timeout, alarm if for_consumer else None)
                except BaseException:
                    self._abandon(window)
                    raise
                if answered:
                    self._free.append(window)
                else:
                    waiting = self._recover(window, waiting)
        return [each.failure for each in publications]

    async def _open_window(self) -> _Window:
        channel = await self._link.channel(confirms=True)
        self.alarm.watch(cast("Connection", channel.connection))
        return _Window(channel)

    def _refuse(self, unsent: deque[Publication], failure: OMSRuntimeException) -> None:
        for each in unsent:
            each.failure = _unreachable(each, failure)

    def _abandon(self, window: _Window) -> list[Publication]:
        """Close a channel, so that no other call waits for its late confirms. Returns the unanswered messages."""
        self._link.end(window.channel)
        unconfirmed, window.unconfirmed = window.unconfirmed, {}
        return [each for each in unconfirmed.values() if each.failure is None]

    def _recover(self, window: _Window, unsent: deque[Publication]) -> deque[Publication]:
        """Fail the messages that a timeout or a closed channel ends, and return the others in their order."""
        unanswered, cause = self._abandon(window), window.close_reason
        if cause is None:
            failure = self._timed_out()
            for each in (*unanswered, *unsent):
                each.failure = failure
            return deque()
        for each in reversed(unanswered):
            each.attempts += 1
            each.failure = final_error(each, cause)
            if each.failure is not None and each.failure.code == Code.BAD_PARAMETER and len(unanswered) > 1:
                each.failure = stored_in_part(each.failure)  # RabbitMQ does not say which one it has refused
            if each.failure is None and each.attempts >= MAX_ATTEMPTS:
                each.failure = _unreachable(each, translate_error(cause, f"{MAX_ATTEMPTS} times"))
            if each.failure is None:
                unsent.appendleft(each)
        return unsent

    def _timed_out(self) -> OMSRuntimeException:
        step = (
            "Check for an alarm (rabbitmq-diagnostics alarms), and whether the queue has a leader "
            "(rabbitmq-queues quorum_status); it may have been stored anyway"
        )
        return error(Code.REQUEST_TIMEOUT, f"RabbitMQ did not confirm it within {self._timeout:g} s", next_step=step)


def final_error(publication: Publication, failure: BaseException) -> OMSRuntimeException | None:
    """Return the error that a message fails with, or None to retry it: the connection was lost, or another message
    closed the channel."""
    native = missing_name(failure)
    what = f"to {publication.exchange or publication.routing_key}"
    if isinstance(failure, Returned) and publication.exchange:
        what += f" with the routing key {publication.routing_key!r}"
    if native is not None:
        return translate_error(failure, what) if native == publication.exchange else None
    if isinstance(failure, ChannelPreconditionFailed):
        if f"message size {len(publication.body)} " in str(failure):
            step = "Send less, or raise max_message_size of RabbitMQ"
            return error(Code.MESSAGE_BODY_TOO_LARGE, f"{what}: {failure}", next_step=step, field="data")
        return None if "message size" in str(failure) else translate_error(failure, what)
    if isinstance(failure, ChannelClosed):
        return translate_error(failure, what)
    if isinstance(failure, LOST):
        publication.tried = True
        return None
    return translate_error(failure, what)


def _unreachable(publication: Publication, failure: OMSRuntimeException) -> OMSRuntimeException:
    """The error for an unreachable broker: `Code.REQUEST_TIMEOUT` if the message was already sent and may be stored."""
    if not publication.tried:
        return failure
    step = "It may have been stored anyway; resend it if a duplicate is acceptable"
    reason = f"the connection was lost before RabbitMQ confirmed: {failure.reason}"
    return error(Code.REQUEST_TIMEOUT, reason, next_step=step)
