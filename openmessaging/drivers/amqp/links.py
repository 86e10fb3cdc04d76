"""Sender and receiver link endpoints on Proton's engine."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from proton import Delivery, Event

from openmessaging.system.loops import shielded


class LinkEnded(ConnectionError):
    """A link or connection was closed by the peer, or lost. `condition`: the AMQP error condition, or empty."""

    def __init__(self, text: str, condition: str = "") -> None:
        super().__init__(text)
        self.condition = condition


class Endpoint:
    """The local endpoint of a link."""

    def __init__(self, link: Any, flush: Callable[[], None]) -> None:
        self._flush = flush
        self._link = link
        self.ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.close_reason: LinkEnded | None = None

    def on_event(self, event: Any) -> None:
        """Handle a link event."""
        if event.type is Event.LINK_REMOTE_OPEN:  # a refusing peer attaches without a terminus, then detaches
            terminus = event.link.remote_target if event.link.is_sender else event.link.remote_source
            if not self.ready.done() and terminus.type:
                self.ready.set_result(None)
        elif event.type is Event.LINK_FLOW:
            self.on_flow()
        else:
            self.on_delivery(event.delivery)

    def on_flow(self) -> None:
        """Handle a change of credit."""
        raise NotImplementedError

    def on_delivery(self, delivery: Delivery) -> None:
        """Handle a transfer or a disposition."""
        raise NotImplementedError

    def ended(self, close_reason: LinkEnded) -> None:
        """Handle the end of the link."""
        self.close_reason = close_reason
        fail(self.ready, close_reason)

    def close(self) -> None:
        """Close the link."""
        if self.close_reason is None:
            self._link.close()
            self._flush()


class SendingLink(Endpoint):
    """A sending link, limited by the peer's credit."""

    def __init__(self, link: Any, flush: Callable[[], None]) -> None:
        super().__init__(link, flush)
        self._waiting: deque[tuple[bytes, asyncio.Future[Any]]] = deque()
        self._sent: dict[str, asyncio.Future[Any]] = {}
        self._number = 0

    def send(self, message: bytes) -> asyncio.Future[Any]:
        """Send an encoded message. The future gives the `proton.Disposition` type and condition, or raises
        LinkEnded."""
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        if self.close_reason is not None:
            future.set_exception(self.close_reason)
            return future
        self._waiting.append((message, future))
        self._push()
        return future

    def _push(self) -> None:
        link = self._link
        credit = link.credit
        while self._waiting and credit > 0:
            message, future = self._waiting.popleft()
            self._number += 1
            tag = str(self._number)
            self._sent[tag] = future
            link.delivery(tag)
            link.stream(message)
            link.advance()
            credit -= 1
        self._flush()

    def on_flow(self) -> None:
        """Send waiting messages."""
        self._push()

    def on_delivery(self, delivery: Delivery) -> None:
        """Resolve a message's future with its disposition."""
        if delivery.remote_state or delivery.settled:
            future = self._sent.pop(delivery.tag, None)
            if future is not None and not future.done():
                future.set_result((delivery.remote_state, delivery.remote.condition))
            delivery.settle()

    def ended(self, close_reason: LinkEnded) -> None:
        """Fail all pending sends."""
        super().ended(close_reason)
        left = [*self._sent.values(), *(future for _, future in self._waiting)]
        self._sent.clear()
        self._waiting.clear()
        for future in left:
            fail(future, close_reason)


class Receiver(Endpoint):
    """A receiving link with explicit credit."""

    def __init__(
        self, link: Any, flush: Callable[[], None], take: Callable[[Delivery, bytes], None], gone: Callable[[], object]
    ) -> None:
        super().__init__(link, flush)
        self._take = take
        self._gone = gone
        self._parts: list[bytes] = []
        self._drained: asyncio.Future[None] | None = None

    @property
    def address(self) -> str:
        """The source address reported by the peer."""
        return str(self._link.remote_source.address)

    @property
    def credit(self) -> int:
        """The remaining credit, in messages."""
        return int(self._link.credit)

    def grant(self, more: int) -> None:
        """Grant credit for `more` messages."""
        self._link.flow(more)
        self._flush()

    async def drain(self) -> None:
        """Drain the credit. On return, the available messages have arrived and no more will. Raises LinkEnded."""
        if self._link.credit <= 0:
            return
        if self.close_reason is not None:
            raise self.close_reason
        if self._drained is None:
            self._drained = asyncio.get_running_loop().create_future()
            self._link.drain(0)
            self._flush()
        await shielded(self._drained)

    def on_delivery(self, delivery: Delivery) -> None:
        """Read a message, or a part of one."""
        if delivery.readable:
            self._parts.append(self._link.recv(delivery.pending) or b"")  # now, or large ones fill the window
            if not delivery.partial:
                data = b"".join(self._parts) if len(self._parts) > 1 else self._parts[0]
                self._parts.clear()
                self._link.advance()
                self._take(delivery, data)
                self.on_flow()

    def on_flow(self) -> None:
        """Finish a drain once the credit is used up."""
        if self._drained is not None and self._link.credit <= 0:
            drained, self._drained = self._drained, None
            self._link.drained()
            if not drained.done():
                drained.set_result(None)

    def accept(self, delivery: Delivery) -> None:
        """Accept a message. The peer does not reply."""
        delivery.update(Delivery.ACCEPTED)
        delivery.settle()
        self._flush()

    def nack(self, delivery: Delivery, failed: bool) -> None:
        """Release a message, or mark it as modified if the delivery `failed`."""
        if failed:
            delivery.local.failed = True
        delivery.update(Delivery.MODIFIED if failed else Delivery.RELEASED)
        delivery.settle()
        self._flush()

    def ended(self, close_reason: LinkEnded) -> None:
        """Fail a pending drain and notify the owner. The peer requeues unsettled messages."""
        super().ended(close_reason)
        if self._drained is not None:
            fail(self._drained, close_reason)
            self._drained = None
        self._gone()


def fail(future: asyncio.Future[Any], close_reason: LinkEnded) -> None:
    """Fail a future, without a warning if it is never awaited."""
    if not future.done():
        future.set_exception(close_reason)
        future.exception()


def close_reason_of(endpoint: Any, otherwise: str) -> LinkEnded:
    """The peer's reason for closing an endpoint."""
    condition = endpoint.remote_condition
    return (
        LinkEnded(str(condition.description or condition.name), condition.name) if condition else LinkEnded(otherwise)
    )
