"""The messages that RabbitMQ has delivered on a channel, until they are settled."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import msgspec
from pamqp.commands import Basic

from openmessaging.drivers.consuming import Received
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.wire import Message


class Consumer:
    """A RabbitMQ consumer on a native queue, with its prefetch count and its number of unacked messages."""

    def __init__(self, queue: str, prefetch: int) -> None:
        self.tag = ""
        self.queue = queue
        self.prefetch = prefetch
        self.held = 0
        self.was_ended = False
        """Whether RabbitMQ has cancelled it, and has taken its messages back or deleted them."""

    @property
    def is_full(self) -> bool:
        """Whether the prefetch window is full, so that no message is in transit."""
        return self.held >= self.prefetch


class Deliveries:
    """The unsettled messages of one channel. RabbitMQ takes all of them back when that closes."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.unsettled: dict[int, Received] = {}
        """By delivery tag, in ascending order."""
        self.postponed: dict[int, asyncio.TimerHandle] = {}
        """The timers of the unsettled messages that wait here for their retry."""
        self.confirming = 0
        """The number of settlements that wait for RabbitMQ's answer."""
        self._oldest_tag = 0
        self._oldest_since = 0.0

    @property
    def is_empty(self) -> bool:
        """Whether the channel can be closed without any effect."""
        return not self.unsettled and not self.confirming

    def age(self, now: float) -> float:
        """Return the seconds since the first call that found the oldest message; 0 if there is none."""
        tag = next(iter(self.unsettled), 0)
        if tag != self._oldest_tag or not tag:
            self._oldest_tag, self._oldest_since = tag, now
        return now - self._oldest_since

    def write_acks(self, receipts: Iterable[Receipt]) -> None:
        """Acknowledge messages that were removed from `unsettled`, with one frame for those before all others."""
        tags = sorted(receipt.tag for receipt in receipts)
        lowest_left = next(iter(self.unsettled), 1 << 64)
        upto = max((tag for tag in tags if tag < lowest_left), default=0)
        self.channel.write_methods(Basic.Ack(tag, multiple=tag == upto) for tag in tags if tag >= upto)

    def write_rejects(self, receipts: Iterable[Receipt]) -> None:
        """Hand messages to their queue's dead-letter exchange."""
        self.channel.write_methods(Basic.Reject(receipt.tag, requeue=False) for receipt in receipts)

    def write_requeues(self, receipts: Iterable[Receipt]) -> None:
        """Put messages back into their queue."""
        self.channel.write_methods(Basic.Nack(receipt.tag, requeue=True) for receipt in receipts)


class Receipt(msgspec.Struct, eq=False):
    """The data needed to settle a message."""

    deliveries: Deliveries
    tag: int
    message: Message
    consumer: Consumer


def is_held(message: Received) -> bool:
    """Return whether a message can still be settled."""
    receipt: Receipt = message.receipt
    return receipt.deliveries.unsettled.get(receipt.tag) is message


def by_channel(messages: Iterable[Received]) -> dict[Deliveries, list[Received]]:
    """Group the messages that can still be settled by their channel."""
    groups: dict[Deliveries, list[Received]] = {}
    for message in filter(is_held, messages):
        groups.setdefault(message.receipt.deliveries, []).append(message)
    return groups
