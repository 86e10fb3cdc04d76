"""Consumer group membership: partition assignment and offset commits.

A thread handles both, because they block on the coordinator. Its client fetches no messages; `feed.py` does.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
import zlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, KafkaError, KafkaException, TopicPartition

from openmessaging.drivers.kafka.census import MARK
from openmessaging.drivers.kafka.clients import Consumer
from openmessaging.drivers.kafka.contact import CHECK_EVERY, is_cut_off, log_replaced
from openmessaging.drivers.kafka.failures import is_passing, is_retriable, translate_error
from openmessaging.drivers.kafka.feed import Feed, Signal, promise
from openmessaging.drivers.kafka.groups import committed
from openmessaging.drivers.kafka.offsets import Commit, OffsetTracker
from openmessaging.drivers.kafka.overflow import Overflow
from openmessaging.drivers.kafka.progress import Progress, decode_metadata
from openmessaging.drivers.partial import unexpected
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.attempts import Attempts
from openmessaging.system.supervisor import SupervisedThread

logger = logging.getLogger("openmessaging.driver.kafka")
STRATEGY = "partition.assignment.strategy"
INSTANCE = "group.instance.id"
_LONGEST_INSTANCE = 249
GROUP_SETTINGS = ("group.protocol", "group.remote.assignor", INSTANCE)
"""The client settings that only a member of a group may have."""
_STRATEGIES = ("cooperative-sticky", "range,roundrobin")
"""Tried in turn, because librdkafka cannot offer cooperative and eager ones together. The second is its default."""
_SESSION = (6.0, 45.0)
"""The range of the session timeout in seconds; brokers allow 6 to 1800."""
_REBALANCE = (60.0, 300.0)
"""The limits of the default `max.poll.interval.ms`, in seconds. A rebalance waits that long for a member to rejoin.

The session timeout does not always end that wait. A member whose thread hangs still sends heartbeats. And Kafka 4.3 can
serve a group that it is still loading after a restart, and then never expires the members that it loads afterwards.
The lower end allows for the wait for a killed worker's transaction.
"""
_HAND_OVER = 10.0
"""The longest wait for in-flight messages to be settled when their partition is revoked, in seconds."""
_REST, _SOON = 0.05, 0.005
"""Seconds between polls for rebalances: normally, and while joining."""
_REJOINING = KafkaError(KafkaError._WAIT_COORD, "the consumer is rejoining its group")
_COMMIT_EVERY = 1.0
_JOINING = 5.0
"""How long a seek or a close waits for a new consumer's first assignment, in seconds."""
_DELAYED = 10.0
"""Seconds allowed for joining, on top of the session timeout for which a dead member can delay the rebalance."""
_NO_PARTITION = (1 << 31) - 1
"""The partition whose offset a probe asks for. The answer for a real one would wait for open transactions."""
_NO_ANSWER = (
    KafkaError._TIMED_OUT,
    KafkaError._TIMED_OUT_QUEUE,
    KafkaError._TRANSPORT,
    KafkaError._WAIT_COORD,
    KafkaError._DESTROY_BROKER,
)


def member_settings(settings: Mapping[str, Any], invisible_time: float) -> list[dict[str, Any]]:
    """The client settings to try in turn when joining a group, in case the group refuses an assignment strategy."""
    settings = {**settings, "client.id": f"{settings.get('client.id', '')}{MARK}"}
    if settings.get("group.protocol") == "consumer":  # the brokers decide on assignment and times
        return [dict(settings)]

    session = int(settings.get("session.timeout.ms") or _milliseconds_within(invisible_time, _SESSION))
    classic = {
        "session.timeout.ms": session,
        "heartbeat.interval.ms": min(session // 3, 3_000),
        "max.poll.interval.ms": max(session, _milliseconds_within(invisible_time, _REBALANCE)),
        **settings,
    }
    return [classic] if STRATEGY in settings else [{**classic, STRATEGY: each} for each in _STRATEGIES]


def _milliseconds_within(seconds: float, limits: tuple[float, float]) -> int:
    shortest, longest = limits
    return int(min(max(seconds, shortest), longest) * 1000)


def instance_id(given: str, topic: str, order: str) -> str:
    """The id of a static member. A process has a member per topic and order, and two with one id fence each other."""
    whole = f"{given}-{topic}{'.by-key' if order == 'key' else ''}"
    return (
        whole
        if len(whole) <= _LONGEST_INSTANCE
        else f"{whole[: _LONGEST_INSTANCE - 8]}{zlib.crc32(whole.encode()):08x}"
    )


class _NoFeed:
    """The feed of a member that was replaced, so that its thread cannot touch the partitions of the next."""

    def __init__(self) -> None:
        self.trackers: dict[int, OffsetTracker] = {}

    def begin(self, partition: int, offset: int, before: Progress | None = None) -> None:
        """Do nothing."""

    def end(self, partitions: Sequence[int]) -> None:
        """Do nothing."""


class Membership:
    """A group member's coordinator thread. `starts`: the offsets for partitions without a commit."""

    def __init__(
        self,
        settings: Mapping[str, Any],
        topic: str,
        starts: dict[int, int],
        feed: Feed,
        signal: Signal,
        invisible_time: float,
        overflow: Overflow,
    ) -> None:
        self._successor = partial(Membership, settings, topic, starts, feed, signal, invisible_time, overflow)
        self.overflow = overflow
        self.has_records = feed.counts_fetched
        """Whether the messages are jobs with records, from which a worker learns that a redelivered one has ended."""
        self._choices = member_settings(settings, invisible_time)
        self._consumer = Consumer(self._choices[0])
        self._refusals = 0
        """How often in a row the group has refused this member's assignment strategy."""
        self.topic = topic
        self._starts = starts
        self._feed: Feed | _NoFeed = feed
        self._signal = signal
        self._hand_over_time = min(invisible_time, _HAND_OVER)
        self._session = int(self._choices[0].get("session.timeout.ms", _SESSION[1] * 1000)) / 1000
        self.joins_within = self._session + _DELAYED
        """The seconds that joining may take."""
        self.joined = False
        self.is_rejoining = False
        """Whether partitions were revoked from this member, and it is still waiting for its next assignment."""
        self.failure: OMSRuntimeException | None = None
        """The error that stopped the thread, if any."""
        self._committing = threading.Lock()
        """Held from a snapshot of the trackers until it is committed, also by transactions, because with overlapping
        commits the older one could win. Partitions are revoked under it too."""
        self.identity: Any = None
        """The consumer group metadata (group, member id, generation), with which Kafka fences a former member's
        transactions."""
        self._mutex = threading.Condition()
        self._moves: deque[tuple[dict[int, int], Future[None]]] = deque()
        self._wanted: list[Future[KafkaError | None]] = []
        """Futures waiting for the next commit."""
        self._probes: list[Future[KafkaError | None]] = []
        self._unanswered: set[Future[Any]] = set()
        self._silent_checks = 0
        """The checks since the thread last found its client connected."""
        self._is_check_due = self._in_transaction = False
        self._in_doubt: list[OffsetTracker] = []
        self._commit_at = self._identify_at = 0.0
        self._joins_until = time.monotonic() + _JOINING
        self._ended = False
        self._has_crashed = False
        self._gone: Future[None] = promise()
        self._closing = False
        SupervisedThread("kafka-group", self._run, on_failure=self._on_failure).start()

    def commit(self) -> Future[KafkaError | None]:
        """Request a commit; the future gives its error or None."""
        return self._ask(lambda answer: self._wanted.append(answer))  # the list is replaced

    def probe(self) -> Future[KafkaError | None]:
        """Request an answer from the group's coordinator; the future gives the error or None."""
        return self._ask(lambda answer: self._probes.append(answer))

    def seek(self, positions: dict[int, int]) -> Future[None]:
        """Seek the assigned partitions; the future resolves when that is done."""
        return self._ask(lambda answer: self._moves.append((positions, answer)))

    def doubt(self, trackers: Iterable[OffsetTracker]) -> None:
        """Read partitions again from their committed offsets, after a transaction whose outcome is unknown."""
        for tracker in trackers:
            tracker.lost = True
            self._in_doubt.append(tracker)
        self._signal(True, None)

    @contextlib.contextmanager
    def committing(self) -> Iterator[None]:
        """Keep the thread from committing and from revoking partitions, for a transaction.

        A member that was replaced may hang in its commit. Its trackers are lost, so there is nothing to wait for.
        """
        while not (is_held := self._committing.acquire(timeout=_REST)) and not self._ended:
            pass
        self._in_transaction = True
        try:
            yield
        finally:
            self._in_transaction = False
            if is_held:
                self._committing.release()

    def checked(self) -> Membership:
        """Return this member, or a new one if this has crashed or been cut off for longer than its session.

        The thread cannot decide that, because a commit that was under way never returns.
        """
        if self._has_crashed and self._gone.done() and not self._in_transaction:
            return self._replace()
        if self._ended or self._in_transaction:
            return self
        if self._silent_checks * CHECK_EVERY <= self._session:
            self._silent_checks, self._is_check_due = self._silent_checks + 1, True
            return self
        log_replaced(f"is in the group of {self.topic}")
        return self._replace()

    def _replace(self) -> Membership:
        feed, self._feed = self._feed, _NoFeed()
        self.close()
        feed.end(list(feed.trackers))
        self._signal(True, None)
        self._answer_all(_REJOINING)
        return self._successor()

    def _check(self) -> None:
        if self._is_check_due:
            self._is_check_due = False
            if not is_cut_off(self._consumer, self.topic):
                self._silent_checks = 0

    def _check_in_callback(self) -> None:
        """`_check` for the rebalance callbacks, where `is_cut_off` is not allowed. Asks the coordinator instead."""
        if self._is_check_due:
            self._is_check_due = False
            failure = self._ask_coordinator()
            if failure is None or failure.code() not in _NO_ANSWER:
                self._silent_checks = 0

    def _ask(self, ask: Callable[[Future[Any]], object]) -> Future[Any]:
        answer = promise()
        with self._mutex:
            if self._ended:
                answer.set_result(self._final_result())
            else:
                self._unanswered.add(answer)
                ask(answer)
                self._mutex.notify()
        return answer

    def _answer(self, answers: Iterable[Future[Any]], result: KafkaError | None) -> None:
        with self._mutex:
            waiting = self._unanswered.intersection(answers)
            self._unanswered -= waiting
        for answer in waiting:
            answer.set_result(result)

    def _answer_all(self, result: KafkaError | None) -> None:
        with self._mutex:
            self._ended = True
        self._answer(self._unanswered, result)

    def _final_result(self) -> KafkaError | None:
        """The result of a commit after the thread has stopped. It committed everything on exit, unless it failed."""
        if self._has_crashed:
            return _REJOINING
        return None if self.failure is None else KafkaError(KafkaError._STATE, "the consumer has left its group")

    def close(self) -> Future[None]:
        """Commit, leave the group and stop the thread; the future resolves when that is done."""
        with self._mutex:
            self._closing = True
            self._mutex.notify()
        return self._gone

    def _run(self) -> None:
        try:
            self._subscribe()
            while not self._closing:
                while self._moves and (self._feed.trackers or time.monotonic() > self._joins_until):
                    self._move(*self._moves.popleft())
                while self._in_doubt:
                    tracker = self._in_doubt.pop()
                    if self._feed.trackers.get(tracker.partition) is tracker:
                        self._begin([TopicPartition(self.topic, tracker.partition)])
                self._poll()
                self._serve_commits()
                self._serve_probes()
                self._check()
                joins = not self._feed.trackers and time.monotonic() < self._joins_until
                self._rest(_SOON if joins else _REST)
            # A client that closes while it joins does not leave, and stays a member until its session ends.
            while not self.joined and time.monotonic() < self._joins_until:
                self._consumer.poll(_SOON)
        except KafkaException as cause:
            self.failure = translate_error(cause, self.topic)

        self._end()

    def _on_failure(self, failure: BaseException) -> None:
        """Leave the group, because a commit or a rebalance may have been cut short. `checked` joins it again."""
        self._has_crashed = True
        self._signal(False, unexpected(failure))
        self._end()

    def _subscribe(self) -> None:
        callbacks: dict[str, Any] = {
            "on_assign": self._on_assign,
            "on_revoke": self._on_revoke,
            "on_lost": self._on_lost,
        }
        self._consumer.subscribe([self.topic], **callbacks)

    def _poll(self) -> None:
        message = self._consumer.poll(0.0)
        failure = message.error() if message is not None else None
        if failure is None or is_retriable(failure):
            return
        if failure.code() == KafkaError._MAX_POLL_EXCEEDED:  # The client has logged it, and joins again.
            return

        if failure.code() == KafkaError.INCONSISTENT_GROUP_PROTOCOL and self._refusals + 1 < len(self._choices):
            self._refusals += 1
            self._consumer.close()
            self._choices.append(self._choices.pop(0))
            self._consumer = Consumer(self._choices[0])
            self._subscribe()
        elif failure.fatal() or failure.code() == KafkaError._FATAL:
            raise KafkaException(failure)
        else:
            self._signal(False, translate_error(failure, self.topic))

    def _rest(self, seconds: float) -> None:
        with self._mutex:
            if not self._closing and not self._wanted:
                self._mutex.wait(seconds)

    def _serve_commits(self) -> None:
        """Commit if a commit was requested or the commit interval has passed."""
        now = time.monotonic()
        if now >= self._identify_at:  # the generation can change without a rebalance callback
            self.identity, self._identify_at = self._consumer.consumer_group_metadata(), now + _REST
        if self._wanted or now >= self._commit_at:
            self._commit_at = now + _COMMIT_EVERY
            with self._mutex:
                answers, self._wanted = self._wanted, []
            with self._committing:
                failure = self._commit(self._feed.trackers.values())
            self._answer(answers, failure)

    def _serve_probes(self) -> None:
        if not self._probes:
            return
        count, failure = len(self._probes), self._ask_coordinator()
        self._answer([self._probes.pop(0) for _ in range(count)], failure)

    def _ask_coordinator(self) -> KafkaError | None:
        try:
            committed(self._consumer, [TopicPartition(self.topic, _NO_PARTITION)])
        except KafkaException as cause:
            return cause.args[0]  # type: ignore[no-any-return] # always a KafkaError
        return None

    def _commit(self, trackers: Iterable[OffsetTracker], *, is_last: bool = False) -> KafkaError | None:
        """Commit the offsets of the trackers that have changed. Called under `_committing`.

        With `is_last`, the partitions are about to go to another member.
        """
        try:
            found = {each: commit for each in trackers if (commit := self._to_commit(each, is_last)) is not None}
            if not found:
                return None

            places = [TopicPartition(self.topic, each.partition, at.offset, at.metadata) for each, at in found.items()]
            answers = self._consumer.commit(offsets=places, asynchronous=False) or ()
        except KafkaException as cause:
            return cause.args[0]  # type: ignore[no-any-return] # always a KafkaError

        failures = {each.partition: each.error for each in answers if each.error is not None}
        for tracker, commit in found.items():
            if tracker.partition not in failures:
                tracker.stored = commit.version
                tracker.is_cut_short = commit.is_cut_short
        return next(iter(failures.values()), None)

    def _to_commit(self, tracker: OffsetTracker, is_last: bool) -> Commit | None:
        if tracker.lost or not tracker.version:
            return None

        has_changed = tracker.version > tracker.stored
        if is_last and (has_changed or tracker.is_cut_short or tracker.has_snapshot):
            return self.overflow.to_hand_over(tracker)
        if has_changed or self.overflow.wants_commit(tracker):
            return self.overflow.to_commit(tracker)
        return None

    def _move(self, positions: dict[int, int], answer: Future[None]) -> None:
        with self._committing:
            for at, offset in positions.items():
                if at in self._feed.trackers:
                    self._feed.begin(at, offset)
            self._signal(True, None)
            self._commit(self._feed.trackers.values())
        self._answer([answer], None)

    @property
    def _is_eager(self) -> bool:
        """Whether each rebalance revokes all partitions first."""
        return "cooperative" not in self._choices[0].get(STRATEGY, "cooperative")

    def _on_assign(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self.identity = consumer.consumer_group_metadata()
        self.overflow.census.note_rebalance()
        self._begin(partitions)
        self.joined, self.is_rejoining, self._refusals = True, False, 0
        consumer.assign([]) if self._is_eager else consumer.incremental_assign([])  # this client reads nothing

    def _begin(self, partitions: list[TopicPartition]) -> None:
        for each, progress in self._committed_of(partitions) if partitions else ():
            if each.offset >= 0:
                self._feed.begin(each.partition, each.offset, progress)
            else:
                self._feed.begin(each.partition, self._starts.get(each.partition, OFFSET_BEGINNING))

    def _committed_of(self, partitions: list[TopicPartition]) -> list[tuple[TopicPartition, Progress]]:
        """Fetch the committed offsets and the state beyond them, retrying until closed: consuming cannot start without
        them, and a broker may be down for minutes."""
        has_told, attempts = False, Attempts(longest=0.1)
        while not self._closing:
            places: list[TopicPartition] = []
            try:
                places = committed(self._consumer, partitions)
                return [(each, self.overflow.complete(decode_metadata(each.offset, each.metadata))) for each in places]
            except KafkaException as cause:
                if not is_retriable(cause.args[0]):
                    raise
            if not places and not has_told and (has_told := self._ask_coordinator() is None):
                text = "a consumer of %s waits for an open transaction that has its group's offsets. "
                text += "The transaction of a killed worker ends after its transaction.timeout.ms"
                logger.warning(text, self.topic)
            self._check_in_callback()  # in the `except` block, a failed client call would keep this frame forever
            with self._mutex:
                attempts.pause_thread(self._mutex.wait)
        return []

    def _on_revoke(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        """Handle a revocation: stop delivering the partitions' messages, wait for those in flight, and commit."""
        trackers = [self._feed.trackers[at] for each in partitions if (at := each.partition) in self._feed.trackers]
        for tracker in trackers:
            tracker.leave()
        self._signal(True, None)
        until = time.monotonic() + self._hand_over_time
        while not all(each.is_idle or each.lost for each in trackers) and not self._closing:
            if time.monotonic() > until:
                text = "messages of %s were not settled within %g s of a rebalance, and are delivered again"
                logger.warning(text, self.topic, self._hand_over_time)
                break
            self._serve_commits()
            self._serve_probes()
            self._check_in_callback()
            self._rest(_SOON)
        with self._committing:
            self._commit_patiently(trackers)
            self._give_up(consumer, partitions)

    def _commit_patiently(self, trackers: Sequence[OffsetTracker]) -> None:
        attempts = Attempts(_COMMIT_EVERY, longest=_REST)
        while (failure := self._commit(trackers, is_last=True)) is not None and is_passing(failure):
            if not attempts.pause_thread():
                return

    def _on_lost(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        with self._committing:
            self._give_up(consumer, partitions)

    def _give_up(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self.is_rejoining = True
        self._feed.end([each.partition for each in partitions])
        consumer.unassign() if self._is_eager else consumer.incremental_unassign([])
        self._signal(True, None)

    def _end(self) -> None:
        self._closing = True
        with contextlib.suppress(KafkaException, RuntimeError):
            with self._committing:
                self._commit(self._feed.trackers.values(), is_last=True)

            # Without partitions, a client that closes does not leave. The whole group would wait for its session's end.
            if not self._feed.trackers:
                self._consumer.unsubscribe()
            self._consumer.close()
        self._answer_all(self._final_result())
        self._gone.set_result(None)
        self._signal(False, None)


class Broadcast:
    """A stand-in for `Membership` that reads all partitions and commits nothing."""

    failure = None
    joined = True
    is_rejoining = False
    joins_within = _DELAYED

    def __init__(self, partitions: int, starts: dict[int, int], feed: Feed, signal: Signal) -> None:
        self._feed = feed
        self._signal = signal
        for at in range(partitions):
            feed.begin(at, starts.get(at, OFFSET_BEGINNING))

    def resize(self, partitions: int) -> None:
        """Read added partitions from their beginning."""
        for at in range(len(self._feed.trackers), partitions):
            self._feed.begin(at, OFFSET_BEGINNING)
        self._signal(False, None)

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
