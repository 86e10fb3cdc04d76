"""Pipelined publishing over one anonymous link, on which each message carries its address.

Unconfirmed messages are resent after a lost connection. The broker does not deduplicate, so they may be stored twice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from proton import Delivery, Message

from openmessaging.drivers.amqp.connection import Link
from openmessaging.drivers.amqp.failures import translate_error
from openmessaging.drivers.amqp.links import LinkEnded, SendingLink
from openmessaging.model.errors import Code, OMSRuntimeException, error

MAX_ATTEMPTS = 20
"""The number of lost connections after which a message fails."""
_NO_ADDRESS = "AMQ119002"
_FENCE = bytes(Message().encode())
"""A message without an address. Artemis syncs its journal before rejecting it, which it skips for a wrong address."""
_OUTCOMES = {
    Delivery.REJECTED: "rejected it",
    Delivery.RELEASED: "released it",
    Delivery.MODIFIED: "failed to store it",
}


class Sender:
    """An anonymous sending link. `timeout`: how long to wait for an outcome, in seconds."""

    def __init__(self, link: Link, timeout: float) -> None:
        self._link = link
        self._timeout = timeout
        self._sending: SendingLink | None = None
        self._opening = asyncio.Lock()

    async def _open(self) -> SendingLink:
        if self._sending is not None and self._sending.close_reason is None:
            return self._sending
        async with self._opening:
            while self._sending is None or self._sending.close_reason is not None:
                wire = await self._link.wire()
                try:
                    self._sending = await wire.sender(None)
                except LinkEnded as ended:
                    if ended.condition:
                        raise translate_error(ended, "the sending link") from ended
            return self._sending

    def _give_up(self, sender: SendingLink) -> None:
        """Close a stalled link. A full broker may withhold its credit for all queues, so later sends get a new link."""
        if self._sending is sender:
            self._sending = None
        sender.close()

    def _unanswered(self) -> OMSRuntimeException:
        step = "Check whether the broker's disk or the queue is full; it may have been stored anyway"
        return error(Code.REQUEST_TIMEOUT, f"the broker did not answer within {self._timeout:g} s", next_step=step)

    async def fence(self) -> bool:
        """Wait until earlier acknowledgements are on disk; False on a timeout. The broker does not reply to them."""
        await asyncio.sleep(0)  # lets the wire write them: within one write, Proton puts messages ahead of settlements
        (failure,) = await self.publish([_FENCE])
        return failure is None or failure.code != Code.REQUEST_TIMEOUT

    async def publish(self, messages: Sequence[bytes]) -> list[OMSRuntimeException | None]:
        """Send messages in order and return each one's error, or None if accepted."""
        failures: dict[int, OMSRuntimeException] = {}
        left = list(range(len(messages)))
        tried = False
        for _ in range(MAX_ATTEMPTS):
            if not left:
                break
            try:
                sender = await self._open()
            except OMSRuntimeException as failure:
                failures.update((at, _in_doubt(failure) if tried else failure) for at in left)
                return [failures.get(at) for at in range(len(messages))]
            tried = True
            answers = [sender.send(messages[at]) for at in left]
            again = []
            _, late = await asyncio.wait(answers, timeout=self._timeout)
            for at, answer in zip(left, answers, strict=True):
                if not answer.done():
                    failures[at] = self._unanswered()
                elif answer.exception() is not None:
                    again.append(at)
                elif answer.result()[0] != Delivery.ACCEPTED:
                    failures[at] = refused(*answer.result())
            if late:
                self._give_up(sender)
            left = again
        failures.update(
            (at, error(Code.REQUEST_TIMEOUT, f"the connection was lost {MAX_ATTEMPTS} times")) for at in left
        )
        return [failures.get(at) for at in range(len(messages))]


def refused(state: int, condition: object) -> OMSRuntimeException:
    """The error for a message that a broker did not accept."""
    text = getattr(condition, "description", None) or f"the broker {_OUTCOMES.get(state, f'answers {state}')}"
    if _NO_ADDRESS in text:
        return error(Code.DESTINATION_NOT_FOUND, text, next_step="Create the queue, or leave auto_create on")
    return translate_error(LinkEnded(text, getattr(condition, "name", "") or "not accepted"), "a message")


def _in_doubt(failure: OMSRuntimeException) -> OMSRuntimeException:
    """The error for a message that was sent before the connection was lost, and may be stored."""
    step = "It may have been stored anyway; resend it if a duplicate is acceptable"
    reason = f"the connection was lost before the broker answered: {failure.reason}"
    return error(Code.REQUEST_TIMEOUT, reason, next_step=step)
