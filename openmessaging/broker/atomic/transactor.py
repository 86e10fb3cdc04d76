"""The driver's entry points for transactions on a running store.

The decisions are in `openmessaging.broker.atomic.transactions` and `openmessaging.broker.atomic.prepared`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from openmessaging.broker.atomic import prepared
from openmessaging.broker.atomic.idempotent import Place
from openmessaging.broker.atomic.prepared_partition import Prepared
from openmessaging.broker.atomic.transactions import Settled
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Checked, Entry
from openmessaging.broker.runner import Runner
from openmessaging.model.driver.transaction import InDoubt, Preparation
from openmessaging.model.limits import READ_BYTES
from openmessaging.model.spi import OutgoingBatch, Placement, ProducerEpoch


class Transactor:
    """Runs transactions; each call returns once it is as durable as a send. Thread-safe."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner

    def commit(self, batches: Sequence[OutgoingBatch], settled: Sequence[Settled]) -> list[Placement]:
        """Store batches and settle messages in one entry.

        Raises as `Engine.decide_commit`, `Code.STORAGE_SERVICE_ERROR`, `Code.SERVICE_NOT_AVAILABLE`.
        """
        return self._runner.submit(lambda: self.stage_commit_locked(batches, settled)) or []

    def stage_commit_locked(self, batches: Sequence[OutgoingBatch], settled: Sequence[Settled]) -> list[Placement]:
        """Append a commit to the log without waiting."""
        known: list[Place | None] = []

        def decide(engine: Engine, now_ms: int) -> Entry:
            decision = engine.decide_commit(now_ms, batches, settled)
            known.extend(decision.known)
            return decision.entry

        placements = self._stage_locked(decide)
        if not any(known):
            return placements
        fresh, durability = iter(placements), self._runner.durability
        return [
            next(fresh)
            if place is None
            else Placement(place.partition, place.offset, place.store_ms, durability, place.original)
            for place in known
        ]

    def open_producer(self, name: str) -> ProducerEpoch:
        """Open a named producer; returns once that is durable."""

        def describe(engine: Engine) -> ProducerEpoch:
            named = engine.once.producers[name]
            sequences = {queue: recent.last for queue, recent in named.queues.items()}
            metadata = {queue: recent.metadata for queue, recent in named.queues.items() if recent.metadata}
            return ProducerEpoch(name, named.producer_id, named.epoch, sequences, metadata)

        self._runner.change(lambda engine, now_ms: engine.decide_open_producer(now_ms, name))
        return self._runner.read(describe)

    def prepare(self, preparation: Preparation) -> None:
        """Store a prepared message.

        Raises as `prepared.decide_prepare`, `Code.STORAGE_SERVICE_ERROR`, `Code.SERVICE_NOT_AVAILABLE`.
        """
        self._runner.submit(
            lambda: self._stage_locked(lambda engine, now_ms: prepared.decide_prepare(engine, now_ms, preparation))
        )

    def end(self, transaction_id: str, commit: bool) -> Placement | None:
        """Commit or roll back a prepared message.

        Raises as `prepared.decide_end`, `Code.STORAGE_SERVICE_ERROR`, `Code.SERVICE_NOT_AVAILABLE`.
        """
        placements = self._runner.submit(
            lambda: self._stage_locked(
                lambda engine, now_ms: (
                    prepared.decide_end(engine, now_ms, transaction_id, commit) or Entry(now_ms)  # done before
                )
            )
        )
        return placements[0] if commit and placements else None

    def checks(
        self, producer: str, max_messages: int, asker: str | None = None, held: Sequence[str] = ()
    ) -> list[InDoubt]:
        """Renew a producer's holds, and return the transaction checks that are due for it.

        The arguments are those of `Driver.poll_checks`. Without an `asker`, this is `Driver.check_transactions`.
        Counted checks become durable with the next sync.
        """
        runner = self._runner
        with runner.lock:
            now_ms = runner.tick_locked()
            engine = runner.engine
            if asker is not None:
                newest = held[-engine.limits.max_prepared :]  # A longer list would only keep the lock for longer.
                engine.prepared.hold(producer, asker, newest, now_ms)

            found = self._count_checks_locked(now_ms, producer, max_messages)
            counted = bool(found)
            if asker is not None and not counted:
                found = prepared.uncounted_checks(engine, now_ms, producer, asker, max_messages)
            if not found:
                return []

            for each in found:
                engine.prepared.note_shown(each, asker, now_ms, counted=counted)
            due = [self._in_doubt(each) for each in found]

        runner.confirm_leadership()
        return due

    def _count_checks_locked(self, now_ms: int, producer: str, max_messages: int) -> list[Prepared]:
        """Return the prepared messages that a producer id must now be asked about.

        Each of these checks is written to the store's log, and counts towards its message's limit of checks.
        """
        runner = self._runner
        entry = prepared.decide_checks(runner.engine, now_ms, producer, max_messages)
        if entry.operations:
            runner.stage_locked(entry)

        waiting = runner.engine.prepared.waiting
        return [waiting[each.transaction_id] for each in entry.operations if type(each) is Checked]

    def in_doubt(self) -> list[InDoubt]:
        """Undecided messages, oldest first, as many as fit one response."""
        runner = self._runner
        waiting = runner.read(lambda engine: engine.prepared.waiting)

        found: list[InDoubt] = []
        room = READ_BYTES
        for transaction_id, each in waiting.copy().items():
            with runner.lock:  # one message at a time, to keep other callers running
                if runner.closed:
                    raise runner.closed
                if transaction_id not in runner.engine.prepared.waiting:
                    continue
                described = self._in_doubt(each)

            found.append(described)
            room -= len(described.data)
            if room <= 0:
                break

        runner.confirm_leadership()
        return found

    def _in_doubt(self, waiting: Prepared) -> InDoubt:
        batch = prepared.stored_batch(self._runner.engine, waiting)
        return InDoubt(
            waiting.transaction_id,
            waiting.queue,
            waiting.partition,
            waiting.producer,
            waiting.prepared_ms,
            waiting.checks,
            waiting.next_ms,
            batch.head + batch.payload,
        )

    def _stage_locked(self, decide: Callable[[Engine, int], Entry]) -> list[Placement]:
        runner = self._runner
        if runner.failure is not None:
            raise runner.failure
        runner.tick_locked()  # apply earlier acks and end expired leases
        return runner.stage_sent_locked(decide)
