"""The requests of a consumer. They block, and need no event loop, so a poll can clean up after its loop has ended."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import msgspec

from openmessaging.drivers.consuming import Prefetched, Received
from openmessaging.drivers.sqs import limits
from openmessaging.drivers.sqs.catalog import Queue
from openmessaging.drivers.sqs.client import raise_first
from openmessaging.drivers.sqs.codec import Decoded, copy_of, decode, encode
from openmessaging.drivers.sqs.fan_out import fan_out, refresh_groups, topic_of
from openmessaging.drivers.sqs.groups import REDRIVE_GROUP, reads_dead_letters
from openmessaging.drivers.sqs.names import Names
from openmessaging.model import dead_letter
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.spi import SubscriptionSpec

logger = logging.getLogger("openmessaging")

PROVISIONAL_LEASE = 5
"""Seconds for which a long poll hides messages at first. SQS may still serve the poll of a process that has ended."""
_TRANSIT = 0.1
"""Seconds that the response to a poll is assumed to have been on its way."""
_REMEMBERED = 20_000


class Receipt(msgspec.Struct):
    """A message as SQS has delivered it. Times are those of `time.monotonic`."""

    message: dict[str, Any]
    decoded: Decoded
    requested_at: float
    hidden_until: float


class RecentCounts:
    """A thread-safe counter that forgets its oldest keys."""

    def __init__(self) -> None:
        self._counts: OrderedDict[str, int] = OrderedDict()
        self._lock = threading.Lock()

    def get(self, key: str) -> int:
        """Return a key's count."""
        with self._lock:
            return self._counts.get(key, 0)

    def add(self, key: str) -> None:
        """Add one to a key's count."""
        with self._lock:
            self._counts[key] = self._counts.pop(key, 0) + 1
            if len(self._counts) > _REMEMBERED:
                self._counts.popitem(last=False)


class Receiver:
    """Receives and settles the messages of one SQS queue. `releases` counts the receives that were no attempts."""

    def __init__(self, queue: Queue, spec: SubscriptionSpec, names: Names, releases: RecentCounts) -> None:
        self.queue = queue
        self.lease = spec.config.invisible_time
        self.is_passing_by = spec.group == REDRIVE_GROUP
        """Whether it only looks through dead letters. A long poll would outlive it, and hide them from the next."""
        self._names = names
        self._releases = releases
        self._forwarded = RecentCounts()
        self._reads_dead_letters = reads_dead_letters(spec.destination, spec.group)
        self._may_change_visibility = True

    def receive(self, maximum: int, wait: int) -> list[Prefetched]:
        """Receive up to `maximum` messages in one request, which waits up to `wait` seconds for the first."""
        visibility = math.ceil(self.lease)
        has_usual_rights = self.queue.shows_tags and self._may_change_visibility
        if wait == limits.MAX_WAIT and has_usual_rights:
            visibility = min(visibility, PROVISIONAL_LEASE)

        # A batch from a FIFO queue holds several messages of a key. Each failure of the first would count for all.
        is_ordered = self.queue.is_fifo and not self._reads_dead_letters
        requested_at = time.monotonic()
        response = self.queue.call(
            "receive_message",
            MaxNumberOfMessages=1 if is_ordered else min(maximum, limits.BATCH_ENTRIES),
            WaitTimeSeconds=wait,
            VisibilityTimeout=visibility,
            AttributeNames=["All"],
            MessageAttributeNames=["All"],
        )

        hidden_until = max(requested_at, time.monotonic() - _TRANSIT) + visibility
        receipts = [Receipt(each, decode(each), requested_at, hidden_until) for each in response.get("Messages", ())]
        messages = [self._to_message(receipt) for receipt in receipts]
        try:
            if visibility < self.lease:
                self.hide(messages, self.lease)
            self._forward([receipt.decoded for receipt in receipts])
        except OMSRuntimeException:
            self._discount(messages)
            raise
        return messages

    def delete(self, messages: Sequence[Received]) -> None:
        """Delete messages from the queue."""
        entries = [{"ReceiptHandle": each.receipt.message["ReceiptHandle"]} for each in messages]
        raise_first(self.queue.call_batches("delete_message_batch", entries))

    def hide(self, messages: Sequence[Received], seconds: float) -> None:
        """Keep messages invisible for `seconds` from now, rounded up, but not beyond 12 hours after their receipt."""
        if not messages:
            return

        now = time.monotonic()
        held = now - min(each.receipt.requested_at for each in messages)
        visibility = min(math.ceil(seconds), max(limits.MAX_LEASE - math.ceil(held) - 1, 0))
        if visibility < seconds:
            text = "messages of %s return in %d s instead of %d s: SQS hides them for 12 hours at most"
            logger.warning(text, self.queue.native, visibility, seconds)

        handles = [each.receipt.message["ReceiptHandle"] for each in messages]
        entries = [{"ReceiptHandle": handle, "VisibilityTimeout": visibility} for handle in handles]
        failures = self.queue.call_batches("change_message_visibility_batch", entries)
        self._may_change_visibility = not any(failure and failure.code == Code.FORBIDDEN for failure in failures)
        raise_first(failures)

        for message in messages:
            message.receipt.hidden_until = now + visibility

    def retry_after(self, messages: Sequence[Received], delay: float) -> None:
        """Have messages delivered again after `delay` seconds or, without the right to that, when their lease ends."""
        was_allowed = self._may_change_visibility
        try:
            self.hide(messages, delay)
        except OMSRuntimeException as failure:
            if failure.code != Code.FORBIDDEN:
                raise
            if was_allowed:
                logger.warning("messages return when their lease ends, without back-off: %s", failure)

    def release(self, messages: Sequence[Received]) -> None:
        """Return messages to the queue without counting the attempt.

        SQS counts every receive. So a message is replaced by a copy where that is harmless; elsewhere only this driver
        knows to subtract the receive.
        """
        now = time.monotonic()
        self._discount(messages)
        held = [each for each in messages if each.receipt.hidden_until > now]

        if self.queue.is_ours and not self.queue.is_fifo and not self._reads_dead_letters:
            copied = self._copy(held)
            self.delete(copied)
            held = [each for each in held if each not in copied]
        self.retry_after(held, 0)

    def release_quietly(self, messages: Sequence[Received]) -> None:
        """Release messages that nobody has asked for. If that fails, they return when their lease ends."""
        with suppress(OMSRuntimeException):
            self.release(messages)

    def _copy(self, messages: Sequence[Received]) -> list[Received]:
        """Send copies that know their earlier attempts, and return the messages for which that worked."""
        copies = {}
        for message in messages:
            origin = msgspec.structs.replace(message.receipt.decoded.origin, attempts=message.attempt - 1)
            if entry := copy_of(message.receipt.message, origin):
                copies[message] = entry

        failures = self.queue.call_batches("send_message_batch", list(copies.values()))
        return [message for message, failure in zip(copies, failures, strict=True) if failure is None]

    def _discount(self, messages: Sequence[Received]) -> None:
        for message in messages:
            self._releases.add(message.receipt.message["MessageId"])

    def _to_message(self, receipt: Receipt) -> Prefetched:
        system = receipt.message["Attributes"]
        record = receipt.decoded.record
        if source_arn := system.get("DeadLetterQueueSourceArn"):
            record.properties = {
                **(record.properties or {}),
                f"{dead_letter.PREFIX}queue": self._names.of_arn(source_arn),
                f"{dead_letter.PREFIX}reason": "moved by the queue's redrive policy",
            }

        receives = int(system["ApproximateReceiveCount"]) - self._releases.get(receipt.message["MessageId"])
        return Prefetched(record, receipt, receipt.decoded.origin.attempts + max(receives, 1))

    def _forward(self, messages: list[Decoded]) -> None:
        """Give the further groups those messages whose senders have not."""
        unrouted = [each for each in messages if not each.is_routed and not self._forwarded.get(each.origin.id)]
        if not unrouted:
            return

        refresh_groups(self.queue)
        topic = topic_of(self.queue)
        if topic is None:
            return

        records = [each.record for each in unrouted if each.origin.sent >= topic.since_ms]
        fan_out(self.queue, [encode(record, is_fifo=self.queue.is_fifo, is_routed=True) for record in records])
        for message in unrouted:
            self._forwarded.add(message.origin.id)
