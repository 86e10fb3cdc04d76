"""Consumer group membership: partition assignment and offset commits.

A thread handles both, because a rebalance can block on the coordinator. Its client fetches no messages; `feed.py` does.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition

from openmessaging.drivers.kafka.failures import is_retriable, translate_error
from openmessaging.drivers.kafka.feed import Feed, Signal, promise
from openmessaging.drivers.kafka.groups import committed
from openmessaging.drivers.kafka.offsets import OffsetTracker
from openmessaging.model.errors import OMSRuntimeException, error

_REST, _SOON = 0.05, 0.005
"""Seconds between polls for rebalances: normally, and while joining."""
_COMMIT_POLL = 0.002
"""The poll timeout while a commit is pending, in seconds."""
_COMMIT_EVERY = 1.0
_COMMIT_TIMEOUT = 20.0
"""The commit timeout in seconds."""
_JOINING = 5.0
"""How long a seek or a close waits for a new consumer's first assignment, in seconds."""


class Membership:
    """A group member's coordinator thread. `starts`: the offsets for partitions without a commit."""

    def __init__(
        self, settings: dict[str, Any], topic: str, starts: dict[int, int], feed: Feed, signal: Signal
    ) -> None:
        self._consumer = Consumer({**settings, "on_commit": self._on_commit})
        self._eager = "cooperative" not in str(settings.get("partition.assignment.strategy"))
        """Whether the group uses eager rebalancing, as older clients do, which revokes all partitions first."""
        self._topic = topic
        self._starts = starts
        self._feed = feed
        self._signal = signal
        self.failure: OMSRuntimeException | None = None
        """The error that stopped the thread, if any."""
        self._mutex = threading.Condition()
        self._moves: deque[tuple[dict[int, int], Future[None]]] = deque()
        self._wanted: list[Future[KafkaError | None]] = []
        """Futures waiting for the next commit."""
        self._committing: list[Future[KafkaError | None]] | None = None
        """Futures waiting for the running commit."""
        self._commit_at = self._answer_by = 0.0
        self._joins_until = time.monotonic() + _JOINING
        self._joined = False
        self._ended = False
        self._gone: Future[None] = promise()
        self._closing = False
        threading.Thread(target=self._run, name="oms-kafka-group", daemon=True).start()

    def commit(self) -> Future[KafkaError | None]:
        """Request a commit; the future gives its error or None."""
        return self._ask(self._wanted.append)

    def seek(self, positions: dict[int, int]) -> Future[None]:
        """Seek the assigned partitions; the future resolves when that is done."""
        return self._ask(lambda answer: self._moves.append((positions, answer)))

    def _ask(self, ask: Callable[[Future[Any]], object]) -> Future[Any]:
        answer = promise()
        with self._mutex:
            if self._ended:
                answer.set_result(self._final_result())
            else:
                ask(answer)
                self._mutex.notify()
        return answer

    def _final_result(self) -> KafkaError | None:
        """The result of a commit after the thread has stopped. It committed everything on exit, unless it failed."""
        return None if self.failure is None else KafkaError(KafkaError._STATE, "the consumer has left its group")

    def close(self) -> Future[None]:
        """Commit, leave the group and stop the thread; the future resolves when that is done."""
        with self._mutex:
            self._closing = True
            self._mutex.notify()
        return self._gone

    def _run(self) -> None:
        try:
            self._consumer.subscribe(
                [self._topic], on_assign=self._on_assign, on_revoke=self._on_revoke, on_lost=self._on_lost
            )
            while not self._closing:
                while self._moves and (self._feed.trackers or time.monotonic() > self._joins_until):
                    self._move(*self._moves.popleft())
                message = self._consumer.poll(0.0 if self._committing is None else _COMMIT_POLL)
                failure = message.error() if message is not None else None
                if failure is not None and not is_retriable(failure):
                    self._signal(False, translate_error(failure, self._topic))
                self._commit_changed()
                self._rest()
            # A client that closes while it joins does not leave, and stays a member until its session ends.
            while not self._joined and time.monotonic() < self._joins_until:
                self._consumer.poll(_SOON)
        except KafkaException as cause:
            self.failure = translate_error(cause, self._topic)
        except Exception as cause:
            self.failure = error(1500, f"{type(cause).__name__}: {cause}", next_step="Check the broker's log")
            self.failure.__cause__ = cause
        finally:
            self._end()
            self._signal(False, None)

    def _rest(self) -> None:
        with self._mutex:
            if not self._closing and not self._wanted and self._committing is None:
                joins = not self._feed.trackers and time.monotonic() < self._joins_until
                self._mutex.wait(_SOON if joins else _REST)

    def _commit_changed(self) -> None:
        """Commit asynchronously, one request at a time; `_on_commit` gets the result."""
        now = time.monotonic()
        if self._committing is not None:
            if now < self._answer_by:
                return
            self._on_commit(KafkaError(KafkaError._TIMED_OUT, "the broker did not answer"), ())
        if not self._wanted and now < self._commit_at:
            return
        with self._mutex:
            self._committing, self._wanted = self._wanted, []
        self._commit_at, self._answer_by = now + _COMMIT_EVERY, now + _COMMIT_TIMEOUT
        positions = self._positions([tracker for tracker in self._feed.trackers.values() if tracker.changed])
        if not positions:
            self._committed(None)
            return
        try:
            self._consumer.commit(offsets=positions, asynchronous=True)
        except KafkaException as cause:
            self._on_commit(cause.args[0], positions)

    def _on_commit(self, failure: KafkaError | None, positions: Sequence[TopicPartition]) -> None:
        if failure is not None:  # the next commit must include these offsets again
            for tracker in self._feed.trackers.values():
                tracker.changed = True
        self._committed(failure or next((each.error for each in positions if each.error is not None), None))

    def _committed(self, failure: KafkaError | None) -> None:
        answers, self._committing = self._committing or [], None
        for answer in answers:
            answer.set_result(failure)

    def _commit_now(self, trackers: Iterable[OffsetTracker]) -> None:
        """Commit and wait for it."""
        positions = self._positions(trackers)
        if positions:
            with contextlib.suppress(KafkaException):
                self._consumer.commit(offsets=positions, asynchronous=False)

    def _positions(self, trackers: Iterable[OffsetTracker]) -> list[TopicPartition]:
        kept = [(tracker.partition, tracker.to_commit()) for tracker in trackers]
        return [TopicPartition(self._topic, at, *found) for at, found in kept if found is not None]

    def _move(self, positions: dict[int, int], answer: Future[None]) -> None:
        mine = {at: offset for at, offset in positions.items() if at in self._feed.trackers}
        for at, offset in mine.items():
            self._feed.begin(at, offset)
        self._signal(True, None)
        if mine:
            moved = [TopicPartition(self._topic, at, offset) for at, offset in mine.items()]
            with contextlib.suppress(KafkaException):
                self._consumer.commit(offsets=moved, asynchronous=False)
        answer.set_result(None)

    def _on_assign(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self._joined = True
        for each in self._committed_of(partitions) if partitions else ():
            known = each.offset >= 0
            offset = each.offset if known else self._starts.get(each.partition, OFFSET_BEGINNING)
            self._feed.begin(each.partition, offset, each.metadata if known else None)
        consumer.assign([]) if self._eager else consumer.incremental_assign([])  # this client reads nothing

    def _committed_of(self, partitions: list[TopicPartition]) -> list[TopicPartition]:
        """Fetch the committed offsets, retrying until closed: consuming cannot start without them, and a broker may be
        down for minutes."""
        while not self._closing:
            try:
                return committed(self._consumer, partitions)
            except KafkaException as cause:
                if not is_retriable(cause.args[0]):
                    raise
                with self._mutex:
                    self._mutex.wait(_REST)
        return []

    def _on_revoke(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self._commit_now(
            [self._feed.trackers[each.partition] for each in partitions if each.partition in self._feed.trackers]
        )
        self._on_lost(consumer, partitions)

    def _on_lost(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self._feed.end([each.partition for each in partitions])
        consumer.unassign() if self._eager else consumer.incremental_unassign([])
        self._signal(True, None)

    def _end(self) -> None:
        with contextlib.suppress(KafkaException, RuntimeError):
            self._commit_now(self._feed.trackers.values())
            self._consumer.close()
        with self._mutex:
            self._ended = True
            left: list[Future[Any]] = [*(self._committing or []), *self._wanted, *[answer for _, answer in self._moves]]
        for answer in left:
            answer.set_result(self._final_result())
        self._gone.set_result(None)


class Broadcast:
    """A stand-in for `Membership` that reads all partitions and commits nothing."""

    failure = None

    def __init__(self, partitions: int, starts: dict[int, int], feed: Feed, signal: Signal) -> None:
        self._feed = feed
        self._signal = signal
        for at in range(partitions):
            feed.begin(at, starts.get(at, OFFSET_BEGINNING))

    def commit(self) -> Future[KafkaError | None]:
        """Do nothing."""
        return self.close()

    def seek(self, positions: dict[int, int]) -> Future[None]:
        """Seek partitions."""
        for at, offset in positions.items():
            self._feed.begin(at, offset)
        self._signal(True, None)
        return self.close()

    def close(self) -> Future[Any]:
        """Do nothing."""
        answer = promise()
        answer.set_result(None)
        return answer
