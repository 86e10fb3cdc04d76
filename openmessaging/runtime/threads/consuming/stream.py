# Generated from openmessaging/runtime/aio/consuming/stream.py by scripts/unasync.py: change that file instead.
"""The streaming consumer: reads a partition in both directions. It has no group; the caller keeps the position.

Source: OMSI 0.3.1. `previous` after `next` gives the same message; `has_next` turns true when more arrive.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from openmessaging.model.arguments.conversion import converting
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.message import Message
from openmessaging.model.spi import Delivery
from openmessaging.runtime.positions import READ_MESSAGES, messages_of, split_position, split_stream
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.runtime.threads.lifecycle import Service
from openmessaging.runtime.threads.primitives import Driver

if TYPE_CHECKING:
    from openmessaging.runtime.threads.access_point import AccessPoint


@converting
class StreamingConsumer(Service):
    """A consumer that reads a queue forwards and backwards, without a group or acknowledgements.

    Create one with `AccessPoint.create_streaming_consumer`. Each partition of a queue is one stream.
    """

    _kind = "streaming consumer"

    def __init__(self, access_point: AccessPoint) -> None:
        super().__init__()
        self._access_point = access_point

    def list_streams(self, queue: str) -> list[str]:
        """List the streams of a queue. There is one for each partition and each priority partition.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        """
        self._require_started()
        return self._access_point.resource_manager().list_streams(queue)

    def seek(self, stream: str, position: str) -> StreamingIterator:
        """Return an iterator whose `next` returns the first message at or after a position.

        Args:
            stream: One of the names that `list_streams` returned.
            position: `offset:<n>`, or `ts:<ms>` for a time. A position outside the stream means its nearer end.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The stream or the position is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        kind, number = split_position(position)
        iterator, first, following = self._at_beginning(stream)
        if kind == "ts":
            driver = self._access_point.get_driver()
            number = driver.find_time(iterator.queue, iterator.partition, number)
        return iterator._placed_at(min(max(number, first), following))

    def seek_to_beginning(self, stream: str) -> StreamingIterator:
        """Return an iterator before the first message of a stream. It raises the same errors as `seek`."""
        iterator, first, _ = self._at_beginning(stream)
        return iterator._placed_at(first)

    def seek_to_end(self, stream: str) -> StreamingIterator:
        """Return an iterator after the last message of a stream. It raises the same errors as `seek`."""
        iterator, _, following = self._at_beginning(stream)
        return iterator._placed_at(following)

    def _at_beginning(self, stream: str) -> tuple[StreamingIterator, int, int]:
        self._require_started()
        driver = self._access_point.get_driver()
        queue, partition = split_stream(stream)
        info = driver.describe_queue(self._access_point.full(queue))
        if partition >= len(info.offsets):
            step = f"The queue has {len(info.offsets)} streams, numbered from 0"
            raise bad_argument(f"there is no stream {stream!r}", next_step=step, field="stream")
        first, following = info.offsets[partition]
        return StreamingIterator(driver, info.name, partition, first), first, following

    def _open(self) -> None:
        self._access_point.get_driver()
        self._access_point.attach(self)

    def _close(self) -> None:
        self._access_point.detach(self)


class StreamingIterator:
    """A position in one partition of a queue, from which you read messages forwards and backwards.

    A position becomes invalid if the queue is deleted and created again, or if the store is restored to an earlier
    state. On a directory or `oms serve`, reading then raises `OMSRuntimeException` with `ErrorKind.BAD_ARGUMENT`.
    """

    def __init__(self, driver: Driver, queue: str, partition: int, offset: int) -> None:
        self.queue = queue
        """The full name of the queue."""
        self.partition = partition
        """The partition being read."""
        self.offset = offset
        """The position: `next` reads at or after this offset, `previous` before it."""
        self._driver = driver
        self._reader = Reader(driver, queue, partition)
        self._near: list[Message] = []
        """Cache of consecutive messages around the position."""
        self._at = 0
        """Index of the position in the cache; valid while `offset` equals `_placed`."""
        self._placed = -1

    def has_next(self) -> bool:
        """Return whether there is a next message. The answer can change to True when more messages arrive."""
        return self._ahead() is not None

    def has_previous(self) -> bool:
        """Return whether there is a previous message."""
        return self._behind() is not None

    def next(self) -> Message:
        """Return the next message, and move past it.

        Raises:
            OMSRuntimeException: The iterator is at the end of the stream (`ErrorKind.NO_MESSAGE`).
        """
        message, self.offset = self._next()
        self._at += 1
        self._placed = self.offset
        return message

    def previous(self) -> Message:
        """Return the previous message, and move before it.

        Raises:
            OMSRuntimeException: The iterator is at the beginning of the stream (`ErrorKind.NO_MESSAGE`).
        """
        message, self.offset = self._previous()
        self._at -= 1
        self._placed = self.offset
        return message

    def next_position(self) -> str:
        """Return the position of the next message, in the form that `seek` takes.

        Raises:
            OMSRuntimeException: The iterator is at the end of the stream (`ErrorKind.NO_MESSAGE`).
        """
        return f"offset:{(self._next())[1] - 1}"

    def previous_position(self) -> str:
        """Return the position of the previous message, in the form that `seek` takes.

        Raises:
            OMSRuntimeException: The iterator is at the beginning of the stream (`ErrorKind.NO_MESSAGE`).
        """
        return f"offset:{(self._previous())[1]}"

    def _placed_at(self, offset: int) -> StreamingIterator:
        self.offset = offset
        self._reader.check(offset)
        return self

    def _next(self) -> tuple[Message, int]:
        message = self._ahead()
        if message is None:
            raise error(Code.NO_NEW_MESSAGE_FOUND, "the stream ends here", next_step="Call has_next() first")
        return message, _offset(message) + 1

    def _previous(self) -> tuple[Message, int]:
        message = self._behind()
        if message is None:
            raise error(Code.NO_NEW_MESSAGE_FOUND, "the stream begins here", next_step="Call has_previous() first")
        return message, _offset(message)

    def _ahead(self) -> Message | None:
        if self._placed != self.offset or self._at >= len(self._near):
            self._keep(self._reader.read(self.offset, READ_MESSAGES))
            self._at = sum([_offset(message) < self.offset for message in self._near])
        return self._near[self._at] if self._at < len(self._near) else None

    def _behind(self) -> Message | None:
        if self._placed != self.offset or self._at <= 0:
            delivery = self._driver.read_before(self.queue, self.partition, self.offset)
            self._reader.check(self.offset)
            self._keep([] if delivery is None else [delivery])
            self._near = [message for message in self._near if _offset(message) < self.offset]
            self._at = len(self._near)
        return self._near[self._at - 1] if self._at > 0 else None

    def _keep(self, deliveries: list[Delivery]) -> None:
        self._near = messages_of(deliveries)
        self._placed = self.offset


def _offset(message: Message) -> int:
    offset = message.offset
    assert offset is not None
    return offset
