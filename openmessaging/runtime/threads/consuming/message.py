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
    """A message that was delivered to a consumer.

    The consumer holds it under a lease of `invisible_time` seconds. Call `ack`, `nack` or `reject` before the lease
    expires, or the message is delivered again.

    ```python
    for message in mq.receive("orders"):
        cook(message.json())
        message.ack()
    ```
    """

    # Repeated without their defaults, so that all fields can be given by position, which is faster.
    origin: Origin | None
    position: int
    lease: Lease
    leased_offset: int
    """The offset at which the message was received. It stays the same if you forward the message."""
    arrival: DeliveryOrigin

    @property
    def receipt(self) -> MessageReceipt:
        """The receipt of this delivery. As a string, `str(message.receipt)`, it stays valid across a restart."""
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
        """Acknowledge the message, so that it is not delivered again. A second call does nothing.

        The acknowledgement takes effect at once, and is durable after the next sync. To wait for that, call the
        consumer's `flush`.

        Raises:
            OMSRuntimeException: The lease has expired (`ErrorKind.LEASE_EXPIRED`).
            OMSRuntimeException: The message was already nacked or rejected (`ErrorKind.BAD_ARGUMENT`).
        """
        self.lease.ack_one(self.leased_offset)

    def nack(self, delay: Seconds | None = None, reason: str = "") -> None:
        """Report that handling the message failed, so that it is delivered again.

        After its last allowed delivery, the message moves to the dead-letter queue instead.

        Args:
            delay: Seconds until the next delivery. Default: the group's back-off.
            reason: What went wrong. It is stored with the message if that becomes a dead letter. Default: empty.

        Raises:
            OMSRuntimeException: The lease has expired (`ErrorKind.LEASE_EXPIRED`).
            OMSRuntimeException: The message was already acknowledged, nacked or rejected (`ErrorKind.BAD_ARGUMENT`).
        """
        self.lease.nack((self.leased_offset,), None if delay is None else length(delay, "delay"), reason)

    def reject(self, reason: str = "") -> None:
        """Move the message to the dead-letter queue at once, without further deliveries.

        Args:
            reason: What went wrong. It is stored with the dead letter. Default: empty.

        Raises:
            OMSRuntimeException: The lease has expired (`ErrorKind.LEASE_EXPIRED`).
            OMSRuntimeException: The message was already acknowledged, nacked or rejected (`ErrorKind.BAD_ARGUMENT`).
        """
        self.lease.reject((self.leased_offset,), reason)

    def extend(self, seconds: Seconds) -> None:
        """Extend the lease, for a message that needs more time. This also covers other messages of the same fetch.

        Args:
            seconds: The lease expires this many seconds from now.

        Raises:
            OMSRuntimeException: The lease has expired (`ErrorKind.LEASE_EXPIRED`).
            OMSRuntimeException: The message was already acknowledged, nacked or rejected (`ErrorKind.BAD_ARGUMENT`).
        """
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
    """Decode all deliveries of one fetch. Raises `Code.STORAGE_SERVICE_ERROR` for damaged bytes."""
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

    Raises `Code.STORAGE_SERVICE_ERROR` if the flush fails, `Code.BAD_PARAMETER` if it reveals an expired lease.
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
            lease.begin_only(offsets)
            settlers[lease.settler] = None
        for settler in settlers:
            if settler.reported is not None:
                settler.reported()
    except BaseException:
        release(messages)
        raise


def settle_deliveries(subscription: Subscription, deliveries: Sequence[Delivery]) -> None:
    """Like `settle_first`, for callers that forward encoded deliveries. Raises for any expired lease."""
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
    """Flush and close a subscription. Late acknowledgements have already been logged, so they raise no error."""
    try:
        subscription.flush()
    except OMSRuntimeException as failure:
        if failure.code != Code.BAD_PARAMETER:
            raise
    finally:
        subscription.close()
