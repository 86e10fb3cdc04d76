# Generated from openmessaging/runtime/aio/consuming/message.py by scripts/unasync.py: change that file instead.
"""Received messages, and the steps that must be durable before the application sees them.

An at-most-once message is acknowledged before it is delivered. Source: specification 1.0.0, `qos` 1.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, cast

from openmessaging.model.batch import AT_MOST_ONCE, ATTRIBUTES_AT, is_at_most_once
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.message import Message, Origin, Record
from openmessaging.model.spi import Delivery
from openmessaging.model.timing import Seconds
from openmessaging.model.timing import seconds as length
from openmessaging.runtime.lease import DeliveryOrigin, Lease, MessageReceipt, Settler, leased
from openmessaging.runtime.threads.primitives import Subscription


class ReceivedMessage(Message, eq=False, gc=False):
    """A message delivered to a consumer. Acknowledge it, or it is redelivered when its lease expires."""

    # Repeated without their defaults, so that all fields can be given by position, which is faster.
    origin: Origin | None
    position: int
    lease: Lease
    leased_offset: int
    """The offset it was received at, which stays the same if the message is sent on."""
    arrival: DeliveryOrigin

    @property
    def receipt(self) -> MessageReceipt:
        """A handle for this delivery. Its text form stays valid across a restart."""
        arrival = self.arrival
        delivery = arrival.delivery
        return MessageReceipt(
            arrival.header("messageId", self.leased_offset - delivery.base_offset),
            delivery.destination,
            delivery.partition,
            self.leased_offset,
            delivery.attempt,
            self.lease.id,
        )

    def ack(self) -> None:
        """Acknowledge the message, so that it is not delivered again. Acknowledging twice is allowed.

        Takes effect at once and is durable after the next sync; `consumer.flush` waits for that.

        Raises OMSRuntimeException 1418 if the lease has expired, or the message was nacked or rejected.
        """
        self.lease.ack_one(self.leased_offset)

    def nack(self, delay: Seconds | None = None, reason: str = "") -> None:
        """Report a failure: the message is redelivered after `delay` seconds (None: the group's back-off).

        After its last allowed delivery it moves to the dead-letter queue with `reason` instead.

        Raises OMSRuntimeException 1418 if the lease has expired or the message is already settled.
        """
        self.lease.nack((self.leased_offset,), None if delay is None else length(delay, "delay"), reason)

    def reject(self, reason: str = "") -> None:
        """Move the message to the dead-letter queue now, with `reason`. Raises as `nack`."""
        self.lease.reject((self.leased_offset,), reason)

    def extend(self, seconds: Seconds) -> None:
        """Extend the lease to `seconds` from now, also for other messages of the same fetch. Raises as `nack`."""
        self.lease.extend(self.leased_offset, length(seconds, "seconds"))

    def set_header(self, name: str, value: Any) -> None:
        """Set a header field, as `Message.set_header` does."""
        Message.set_header(self, name, value)
        self.arrival.has_new_delay |= name == "delayTime"

    def _delay_source(self) -> str | None:
        return None if self.arrival.has_new_delay else self.arrival.delivery.destination

    def _own(self) -> Record:
        self.record = self.arrival.own(self.record, self.position)
        return self.record


def received(settler: Settler, deliveries: Sequence[Delivery]) -> list[ReceivedMessage]:
    """Decode all deliveries of one fetch. Raises OMSRuntimeException 1501 for damaged bytes."""
    return [each for lease, delivery in leased(settler, deliveries) for each in lease.decode(delivery, ReceivedMessage)]


def by_lease(messages: Sequence[ReceivedMessage]) -> Iterable[tuple[Lease, list[int]]]:
    """Group the offsets of messages by lease."""
    lease = messages[0].lease
    if len(messages) == 1:
        return ((lease, [messages[0].leased_offset]),)
    offsets = [message.leased_offset for message in messages if message.lease is lease]
    if len(offsets) == len(messages):
        return ((lease, offsets),)
    groups: dict[Lease, list[int]] = {}
    for message in messages:
        groups.setdefault(message.lease, []).append(message.leased_offset)
    return groups.items()


def release(messages: Sequence[ReceivedMessage]) -> None:
    """Release messages to the group without counting the delivery."""
    if messages:
        for lease, offsets in by_lease(messages):
            lease.release(offsets)


def settle_first(messages: Sequence[ReceivedMessage]) -> list[ReceivedMessage]:
    """Durably acknowledge the qos 1 messages and return the messages that may be delivered.

    A qos 1 message whose lease has expired is dropped, because another consumer may have it. On failure nothing is
    delivered and the other messages are released.

    Raises OMSRuntimeException 1501 if the flush fails, 1418 if it reveals an expired lease.
    """
    once = [message for message in messages if is_at_most_once(message.record)]
    lost: set[Lease] = set()
    settlers: dict[Settler, None] = {}
    try:
        for lease, offsets in by_lease(once) if once else ():
            try:
                lease.ack(offsets)
                settlers[lease.settler] = None
            except OMSRuntimeException as failure:
                if failure.code not in (Code.DESTINATION_NOT_FOUND, Code.BAD_PARAMETER):
                    raise
                lost.add(lease)
        for settler in settlers:
            cast("Subscription", settler).flush()
    except BaseException:
        release(messages)
        raise
    return [message for message in messages if message.lease not in lost or not is_at_most_once(message.record)]


def begin(messages: Sequence[ReceivedMessage]) -> None:
    """Mark messages as in flight, so that the delivery counts even if the process crashes right afterwards. If this is
    cancelled, they are released."""
    settlers: dict[Settler, None] = {}
    try:
        for lease, offsets in by_lease(messages):
            lease.begin(offsets[-1] + 1)
            settlers[lease.settler] = None
        for settler in settlers:
            if settler.reported is not None:
                settler.reported()
    except BaseException:
        release(messages)
        raise


def settle_deliveries(subscription: Subscription, deliveries: Sequence[Delivery]) -> None:
    """Like `settle_first`, for callers that forward encoded deliveries.

    Raises OMSRuntimeException 1418 for an expired lease, 1501.
    """
    if any(delivery.data[ATTRIBUTES_AT] & AT_MOST_ONCE for delivery in deliveries):
        messages = received(subscription, deliveries)
        if len(settle_first(messages)) < len(messages):
            raise error(
                Code.BAD_PARAMETER,
                "a lease ended before its messages could be settled",
                next_step="Receive again",
                kind=ErrorKind.LEASE_EXPIRED,
            )


def flush_and_close(subscription: Subscription) -> None:
    """Flush and close a subscription. Late acknowledgements (1418) have been logged and are not raised."""
    try:
        subscription.flush()
    except OMSRuntimeException as failure:
        if failure.code != Code.BAD_PARAMETER:
            raise
    finally:
        subscription.close()
