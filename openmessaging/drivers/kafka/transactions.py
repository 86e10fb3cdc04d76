"""Kafka transactions: sends and the offsets of groups that take effect together.

A transaction takes five round trips, and brokers delay the next one until it has ended. So one runs at a time, in a
thread, and all commits requested meanwhile share the next.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
import time
from collections.abc import Mapping, Sequence
from queue import Empty, SimpleQueue
from typing import Any

import msgspec
from confluent_kafka import KafkaError, KafkaException, TopicPartition

from openmessaging.drivers.kafka.clients import Producer
from openmessaging.drivers.kafka.contact import log_replaced
from openmessaging.drivers.kafka.failures import IF_NO_TRANSACTIONS, REJOINING, is_passing, kafka_code, translate_error
from openmessaging.drivers.kafka.login import blame_login
from openmessaging.drivers.kafka.membership import Membership
from openmessaging.drivers.kafka.offsets import Commit, OffsetTracker
from openmessaging.drivers.kafka.sender import PendingBatch, Target, pending_batch, produce, refresh_metadata
from openmessaging.drivers.kafka.source import reassigned
from openmessaging.drivers.kafka.topics import Topic
from openmessaging.drivers.partial import unexpected
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import OutgoingBatch, Placement
from openmessaging.system.attempts import Attempts
from openmessaging.system.threads import in_thread, start

logger = logging.getLogger("openmessaging.driver.kafka")

TRANSACTIONAL_ID = "transactional.id"
LOG = "__transaction_state"
"""Kafka's internal topic for transaction state."""
_STEP_TIMEOUT = 30.0
"""The timeout of each transaction step, in seconds."""
_OFFSETS_TIMEOUT = 10.0
"""The timeout of adding offsets to a transaction, in seconds; short enough to leave time for a retry."""
_ABORT_TIMEOUT = 3.0
"""The timeout of an abort after a step has timed out, in seconds. The producer may have lost its brokers."""
_TIMEOUTS = frozenset((KafkaError._TIMED_OUT, KafkaError._TIMED_OUT_QUEUE, KafkaError._MSG_TIMED_OUT))
_OPEN_MS = 30_000
"""The transaction timeout. Until it ends, a dead producer's open transaction blocks readers."""
_POLL_TIMEOUT = 0.1
"""Seconds of one wait for delivery reports."""
_STALLED_AFTER = 10.0
"""Seconds after which a transaction that has not ended is logged."""
_EFFECTS = frozenset((KafkaError._STATE, KafkaError._PURGE_QUEUE, KafkaError._PURGE_INFLIGHT))
FENCED = frozenset((KafkaError._FENCED, KafkaError.PRODUCER_FENCED, KafkaError.INVALID_PRODUCER_EPOCH))
Addressed = tuple[Topic, Target, OutgoingBatch]
Settled = dict[Membership, dict[OffsetTracker, list[int]]]
Outcome = list[Placement] | OMSRuntimeException


class _Request(msgspec.Struct, eq=False):
    batches: Sequence[Addressed]
    settled: Settled
    answer: asyncio.Future[list[Placement]]


class _Aborted(Exception):
    """A transaction that certainly had no effect. `passing`: the error is transient, so a retry may succeed."""

    def __init__(self, failure: OMSRuntimeException, passing: bool = False) -> None:
        self.failure, self.passing = failure, passing


def transactional_settings(settings: Mapping[str, Any], name: str) -> dict[str, Any]:
    """Return the settings of a transactional producer whose id ends with `name`."""
    prefix = str(settings.get(TRANSACTIONAL_ID) or "oms-")
    open_ms = settings.get("transaction.timeout.ms", _OPEN_MS)
    own = {
        "retry.backoff.ms": 2,  # brokers refuse a transaction until the markers of the last one are written
        **settings,
        TRANSACTIONAL_ID: prefix + name,
        "transaction.timeout.ms": open_ms,
        "message.timeout.ms": open_ms,
    }
    own.pop("delivery.timeout.ms", None)
    return own


class Transactor:
    """A transactional producer. Its id is the `transactional.id` of its settings plus `name`, or a random suffix."""

    def __init__(self, settings: Mapping[str, Any], largest: int, name: str | None = None) -> None:
        self._settings = transactional_settings(settings, secrets.token_hex(8) if name is None else name)
        self._largest = largest
        self._sizes = (largest, largest)
        """The lowest and the highest `max.message.bytes` of the topics used so far."""
        self._counts: dict[str, int] = {}
        """The producer's topics, with their numbers of partitions."""
        self._producer: Producer | None = None
        self._waiting: list[_Request] = []
        self._running: asyncio.Task[None] | None = None
        self._has_committed = False
        self.unmarked: dict[tuple[str, int], int] = {}
        """The last transaction's first offset, by topic id and partition, until its commit marker is seen there."""

    def commit(self, batches: Sequence[Addressed], settled: Settled) -> asyncio.Future[list[Placement]]:
        """Store all batches and settle all offsets, or do none of it. Transactions take effect in this order."""
        answer: asyncio.Future[list[Placement]] = asyncio.get_running_loop().create_future()
        self._waiting.append(_Request(batches, settled, answer))
        if self._running is None:
            self._running = asyncio.ensure_future(self._run())
        return answer

    async def _run(self) -> None:
        try:
            while self._waiting:
                requests, self._waiting = self._waiting, []
                stalled = asyncio.get_running_loop().call_later(_STALLED_AFTER, _log_stalled, self._has_committed)
                try:
                    outcomes = await in_thread(self._serve, requests)
                except Exception as cause:
                    self._producer = None
                    outcomes = [unexpected(cause)] * len(requests)
                finally:
                    stalled.cancel()

                for request, outcome in zip(requests, outcomes, strict=True):
                    if request.answer.done():
                        continue
                    if isinstance(outcome, list):
                        self._has_committed = True
                        request.answer.set_result(outcome)
                    else:
                        request.answer.set_exception(outcome)
        finally:
            self._running = None

    def _serve(self, requests: Sequence[_Request]) -> list[Outcome]:
        """Run requests in one transaction. If one of them makes it fail, the others go on without it."""
        attempts = Attempts(_STEP_TIMEOUT, first=0.1, longest=0.2)
        while True:
            try:
                return list(self._transact(requests))
            except OMSRuntimeException as failure:
                return [failure] * len(requests)
            except _Aborted as aborted:
                if aborted.passing and attempts.pause_thread():
                    continue
                if aborted.passing or len(requests) == 1:
                    return [aborted.failure] * len(requests)
                break  # out of the `except` block; see `_abort`
        middle = len(requests) // 2
        return self._serve(requests[:middle]) + self._serve(requests[middle:])

    def _transact(self, requests: Sequence[_Request]) -> list[list[Placement]]:
        """Run the requests in one Kafka transaction, and return the placements of each request.

        Raises `_Aborted` if the transaction had no effect. Raises `OMSRuntimeException` if no transaction can begin, or
        if its outcome is unknown.
        """
        settled = _merge_settled(requests)
        producer = self._opened([topic for request in requests for topic, _, _ in request.batches])

        with contextlib.ExitStack() as held:
            for group in settled:
                held.enter_context(group.committing())
            identities = {group: group.identity for group in settled}
            commits = {
                each: _to_commit(group, each, also)
                for group, trackers in settled.items()
                for each, also in trackers.items()
            }

            failure: KafkaError | None
            try:
                producer.begin_transaction()
                for group, trackers in settled.items():
                    positions = [
                        TopicPartition(group.topic, each.partition, commits[each].offset, commits[each].metadata)
                        for each in trackers
                    ]
                    self._send_offsets(producer, positions, identities[group])
                pending = [[_produced(producer, *each) for each in request.batches] for request in requests]
                _flush(producer, [each for batches in pending for each in batches])
                placements = [list(map(_placement, each)) for each in pending]
            except KafkaException as cause:
                failure = cause.args[0]
            else:
                failure = self._end(producer, settled)

            if failure is not None:
                raise self._abort(producer, failure)

            self.unmarked = _first_offsets(requests, pending)
            _record_committed(settled, commits)
        return placements

    def _send_offsets(self, producer: Producer, positions: list[TopicPartition], identity: Any) -> None:
        """Add a group's offsets to the transaction. Raises KafkaException, or _Aborted if the producer hangs.

        The call ignores its timeout while it waits for a coordinator that has left the metadata
        (https://github.com/confluentinc/librdkafka/issues/5511), so it runs in a thread that can be left behind.
        """
        outcome: SimpleQueue[Exception | None] = SimpleQueue()

        def send() -> None:
            try:
                producer.send_offsets_to_transaction(positions, identity, _OFFSETS_TIMEOUT)
            except Exception as cause:
                outcome.put(cause)
            else:
                outcome.put(None)

        start(send)
        try:
            failure = outcome.get(timeout=_OFFSETS_TIMEOUT + _ABORT_TIMEOUT)
        except Empty:
            log_replaced("runs transactions")
            self._producer = None  # opening the next one aborts this transaction
            raise _Aborted(
                error(Code.SERVICE_NOT_AVAILABLE, "the group's coordinator did not answer"), passing=True
            ) from None
        if failure is not None:
            raise failure

    def _end(self, producer: Producer, settled: Settled) -> KafkaError | None:
        """Commit the transaction, or return the error for which it must be aborted. Raises `Code.REQUEST_TIMEOUT`."""
        try:
            producer.commit_transaction(_STEP_TIMEOUT)
        except KafkaException as cause:
            failure: KafkaError = cause.args[0]
            if failure.txn_requires_abort():
                return failure
            self._producer = None  # opening the next one ends this transaction
            for group, trackers in settled.items():
                group.doubt(trackers)
            step = "It may have been committed. If not, its received messages are delivered again"
            reason = f"the transaction did not end: {failure.str()}"
            raise error(Code.REQUEST_TIMEOUT, reason, next_step=step) from cause
        return None

    def _abort(self, producer: Producer, failure: KafkaError) -> _Aborted:
        """Abort the transaction. If that fails, opening the next producer aborts it.

        Not to be called in an `except` block: a call of the client that fails there keeps the handled exception
        forever, and with its frames the producer.
        """
        try:
            # Always fails, and reports the root cause, of which `failure` may be an effect.
            producer.begin_transaction()
        except KafkaException as cause:
            if cause.args[0].txn_requires_abort() and failure.code() in _EFFECTS:
                failure = cause.args[0]
        self._producer = None
        with contextlib.suppress(KafkaException):
            until = time.monotonic() + (_ABORT_TIMEOUT if failure.code() in _TIMEOUTS else _STEP_TIMEOUT)
            _drop_unsent(producer, until)
            producer.abort_transaction(max(until - time.monotonic(), _POLL_TIMEOUT))
            if failure.code() in REJOINING:  # after refused messages its sequence numbers have gaps
                self._producer = producer
        passing = is_passing(failure) or failure.fatal() or failure.code() == KafkaError._MSG_TIMED_OUT
        return _Aborted(translate_error(failure), passing)

    def _opened(self, topics: Sequence[Topic]) -> Producer:
        """Return the producer, replacing it if a topic has gained partitions or has a size limit outside its range."""
        sizes = self._sizes_with(topics)
        counts = {topic.native: topic.partitions for topic in topics}
        if sizes != self._sizes or any(self._counts.get(name, count) < count for name, count in counts.items()):
            self._producer = None
        self._sizes = sizes
        self._counts.update(counts)
        if self._producer is None:
            batch_size = min(sizes[0], int(self._settings.get("batch.size", sizes[0])))
            try:
                producer = Producer(
                    {**self._settings, "batch.size": batch_size, "message.max.bytes": min(sizes[1], 10**9)}
                )
                producer.list_topics(LOG, _STEP_TIMEOUT)  # without a connection the next call pauses for 0.5 s
                producer.init_transactions(_STEP_TIMEOUT)
            except KafkaException as cause:
                raise blame_login(translate_error(cause), self._settings) from cause
            self._producer = producer
        return self._producer

    def _sizes_with(self, topics: Sequence[Topic]) -> tuple[int, int]:
        limits = [*self._sizes, *(topic.max_bytes or self._largest for topic in topics)]
        return min(limits), max(limits)

    async def close(self) -> None:
        """Return when the last transaction has ended."""
        if self._running is not None:
            await asyncio.wait([self._running])
        if self._producer is not None:
            await in_thread(setattr, self, "_producer", None)  # destroying a client waits for its threads


class NamedTransactor(Transactor):
    """A producer with a fixed `transactional.id`. Opening it fences earlier producers with that id.

    Only `open` initializes it. If it did so again after a failure, it could fence its own successor and commit stale
    state. So the first transaction that fails is its last.
    """

    def __init__(self, settings: Mapping[str, Any], largest: int, name: str, former: NamedTransactor | None) -> None:
        super().__init__(settings, largest, name)
        self.epoch: int = 1 if former is None else former.epoch + 1
        """The number of times that this driver has opened the name."""
        self._name = name
        self._is_fenced = False
        if former is not None:
            self._sizes = former._sizes
        self._client_sizes = self._sizes
        """The size limits that the producer was made for. `_sizes` goes on to learn those for the next epoch."""

    async def open(self) -> None:
        """Fence the name's earlier producers, and return when their last transaction has ended."""
        await in_thread(super()._opened, ())

    def _serve(self, requests: Sequence[_Request]) -> list[Outcome]:
        """Run requests in one transaction, which is not retried."""
        try:
            return list(self._transact(requests))
        except OMSRuntimeException as raised:
            failure = raised
        except _Aborted as aborted:
            failure = aborted.failure
        self._producer = None
        if kafka_code(failure) in FENCED:
            self._is_fenced = True
            if not failure.indefinite:
                failure = fenced(self._name)
        elif failure.code == Code.MESSAGE_BODY_TOO_LARGE and self._sizes != self._client_sizes:
            failure = self._given_up("was opened with a size limit that does not fit one of the topics")
        return [failure] * len(requests)

    def _opened(self, topics: Sequence[Topic]) -> Producer:
        """Return the producer, which knows the topics' partitions.

        Raises `ErrorKind.FENCED` or `Code.SERVICE_NOT_AVAILABLE`.
        """
        producer = self._producer
        if producer is None:
            raise fenced(self._name) if self._is_fenced else self._given_up("has failed or is closed")
        self._sizes = self._sizes_with(topics)
        for topic in topics:
            if self._counts.setdefault(topic.native, topic.partitions) < topic.partitions:
                refresh_metadata(producer, topic)
                self._counts[topic.native] = topic.partitions
        return producer

    def _given_up(self, reason: str) -> OMSRuntimeException:
        return error(Code.SERVICE_NOT_AVAILABLE, f"the producer {self._name!r} {reason}", next_step="Open it again")


def fenced(name: str) -> OMSRuntimeException:
    """The error for a commit of a named producer's earlier epoch."""
    text = f"another producer has opened the name {name!r} and replaced this one, or its transaction has timed out"
    return error(
        Code.PRODUCER_ID_ALREADY_EXISTS,
        text,
        next_step="Stop this producer: only one can use a name at a time",
        field="name",
    )


def _log_stalled(has_committed: bool) -> None:
    text = "a transaction has waited %g s for Kafka, and delays atomic sends, results and the completion of jobs. %s"
    logger.warning(text, _STALLED_AFTER, "Check the brokers' health" if has_committed else IF_NO_TRANSACTIONS)


def _merge_settled(requests: Sequence[_Request]) -> Settled:
    """Combine the offsets that the requests settle, by group and partition."""
    settled: Settled = {}
    for request in requests:
        for group, trackers in request.settled.items():
            for tracker, offsets in trackers.items():
                settled.setdefault(group, {}).setdefault(tracker, []).extend(offsets)
    return settled


def _record_committed(settled: Settled, commits: Mapping[OffsetTracker, Commit]) -> None:
    """Settle the offsets of a committed transaction in their trackers, and record which version Kafka has stored."""
    for trackers in settled.values():
        for tracker, offsets in trackers.items():
            version = tracker.settle(offsets)
            nothing_else_changed = version == commits[tracker].version + 1
            tracker.stored = version if nothing_else_changed else commits[tracker].version
            tracker.is_cut_short = commits[tracker].is_cut_short


def _to_commit(group: Membership, tracker: OffsetTracker, offsets: list[int]) -> Commit:
    """Return what a transaction commits in order to settle offsets. Raises `_Aborted`."""
    try:
        commit = None if tracker.lost else group.overflow.to_commit(tracker, set(offsets))
    except KafkaException as cause:
        raise _Aborted(translate_error(cause), passing=True) from cause

    if commit is None:
        raise _Aborted(reassigned([tracker.partition]))

    # Results would be doubled if the next owner got their messages again. Only a job's record prevents that.
    if commit.is_whole or group.has_records:
        return commit

    reason = f"partition {tracker.partition} has more gaps of unsettled messages than Kafka can record"
    step = "Acknowledge fewer messages at a time"
    if group.overflow.obstacle is not None:
        step = f"Settle the older messages first. A side topic would lift this limit, but {group.overflow.obstacle}"
    raise _Aborted(error(Code.STORAGE_SERVICE_BUSY, reason, next_step=step))


def _produced(producer: Producer, topic: Topic, target: Target, outgoing: OutgoingBatch) -> PendingBatch:
    pending = pending_batch(outgoing.batch.count, target, topic.durability, lambda _: None)
    refused = produce(producer, topic, target, outgoing, pending)
    if refused is not None:
        raise KafkaException(refused[0])
    return pending


def _flush(producer: Producer, pending: Sequence[PendingBatch]) -> None:
    """Wait for delivery reports. After the first failure the client holds the other messages until the abort."""
    until = time.monotonic() + _STEP_TIMEOUT
    while producer.flush(_POLL_TIMEOUT) and time.monotonic() < until and all(each.failure is None for each in pending):
        pass
    if failure := next((each.failure for each in pending if each.failure is not None), None):
        raise KafkaException(failure)


def _drop_unsent(producer: Producer, until: float) -> None:
    """Purge a producer's queue until no message is in flight. An abort purges it only once, and then waits in vain for
    a message that was in flight behind a refused one: the client queues that again, and never sends it."""
    while len(producer) and time.monotonic() < until:
        producer.purge(in_flight=False)
        producer.flush(_POLL_TIMEOUT)


def _placement(pending: PendingBatch) -> Placement:
    if pending.placement is None:
        raise KafkaException(KafkaError(KafkaError._TIMED_OUT, "the broker did not answer"))
    return pending.placement


def _first_offsets(requests: Sequence[_Request], pending: list[list[PendingBatch]]) -> dict[tuple[str, int], int]:
    found: dict[tuple[str, int], int] = {}
    for request, batches in zip(requests, pending, strict=True):
        for (topic, _, _), batch in zip(request.batches, batches, strict=True):
            for partition, offset in batch.first_offsets().items():
                found.setdefault((topic.id, partition), offset)
    return found
