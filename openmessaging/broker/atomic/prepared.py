"""Prepared messages: invisible until the producer commits or rolls back, or until they are given up.

Each is a batch in the hidden prepared partition. One entry removes it from there and, on commit, copies its bytes to
the queue. Transaction checks are logged too, so their count and times survive a restart.

A message that is still undecided when its checks or its time run out is *given up*. One entry then stores it as a dead
letter and rolls it back.

Source: runtime interface 1.0.0, "prepare" and "transaction state check listener"; times, limit and memory are ours.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from itertools import islice
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.broker import entry as ops
from openmessaging.broker.atomic.prepared_partition import Prepared
from openmessaging.broker.draft import Draft, batches, original
from openmessaging.broker.entry import Entry
from openmessaging.model import dead_letter
from openmessaging.model.batch import Batch, opened
from openmessaging.model.driver.transaction import SHARED_PRODUCER_ID, Preparation
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error, transaction_error
from openmessaging.model.limits import READ_BYTES
from openmessaging.model.spi import OutgoingBatch
from openmessaging.model.timing import unpack_times

if TYPE_CHECKING:
    from openmessaging.broker.engine import Engine

_LOG = logging.getLogger("openmessaging.store")
_NO_ROOM_RETRY_MS = 10_000
"""The time until a message is given up again if the entry with its dead letter is refused, as on a full disk."""
_FAILURE_RETRY_MS = 600_000
"""The time until the next attempt if a dead letter cannot be built. It is long, since an operator has to step in."""


def decide_prepare(engine: Engine, now_ms: int, preparation: Preparation) -> Entry:
    """Store a message in the prepared partition. Creates its queue if missing, so that a commit finds it.

    Raises as `Engine.decide_send`; `Code.BAD_PARAMETER` for a transaction id that is taken, `Code.STORAGE_SERVICE_BUSY`
    when too many wait.
    """
    state, transaction_id, outgoing = engine.prepared, preparation.transaction_id, preparation.batch
    if transaction_id in state.waiting or transaction_id in state.decided:
        raise bad_argument(f"the transaction {transaction_id} already exists", field="transactionId")
    if len(state.waiting) >= engine.limits.max_prepared:
        text = f"{len(state.waiting):,} prepared messages are waiting for a commit or rollback, which is the limit"
        raise error(Code.STORAGE_SERVICE_BUSY, text, next_step="Commit or roll back some: see `oms transaction list`")
    engine.check_room(outgoing.destination, outgoing.batch.count)
    draft = Draft(engine, engine.limits, now_ms)
    draft.admit(outgoing)
    draft.check_partition(outgoing.destination, outgoing.partition)
    prepared_id, end = draft.create_prepared_partition()
    check = preparation.check
    draft.operations.append(
        ops.Prepare(
            transaction_id,
            end,
            outgoing.destination,
            outgoing.partition,
            preparation.producer,
            now_ms + int(check.first * 1000),
            int(check.interval * 1000),
            check.limit,
            now_ms + int(check.expire * 1000),
            _directions(outgoing),
        )
    )
    draft.put(prepared_id, outgoing.batch)
    return draft.entry()


def decide_end(engine: Engine, now_ms: int, transaction_id: str, commit: bool) -> Entry | None:
    """Commit or roll back a prepared message; None if that was already done.

    Raises OMSTransactionException for an unknown transaction or one with the opposite outcome; as `Engine.decide_send`
    if its queue was deleted and cannot be recreated.
    """
    state = engine.prepared
    prepared = state.waiting.get(transaction_id)
    if prepared is None:
        done = state.decided.get(transaction_id)
        if done is None:
            raise transaction_error(
                f"the transaction {transaction_id} is not known",
                next_step="It was never prepared here, or was decided long ago",
            )
        if done is commit:
            return None
        if done:
            raise transaction_error(
                f"the transaction {transaction_id} was committed", next_step="That cannot be undone"
            )
        raise transaction_error(
            f"the transaction {transaction_id} was rolled back, or given up",
            next_step="If it was given up, redrive its message: see `oms dead-letter list QUEUE prepared`",
        )

    draft = Draft(engine, engine.limits, now_ms)
    state.giving_up.pop(transaction_id, None)  # An attempt to give the message up may have been refused.

    # An unrelated program may roll back a message only because it does not know it, so the message is kept.
    may_be_a_guess = not commit and transaction_id in state.checked_anonymously
    has_namespace = prepared.queue.partition("://")[0] in engine.namespaces
    if may_be_a_guess and has_namespace:
        _give_up(engine, draft, prepared, "it was rolled back after a check by a producer without a producer id")
        return draft.entry()

    draft.operations.append(ops.Decide(transaction_id, commit))
    if commit:
        batch = stored_batch(engine, prepared)
        draft.require_queue(prepared.queue)
        number = prepared.partition
        if number is not None and number >= draft.partitions(prepared.queue):
            number = None  # the queue was recreated with fewer partitions
        draft.send(OutgoingBatch(prepared.queue, number, batch, **_directed(prepared)))
    return draft.entry()


def decide_checks(engine: Engine, now_ms: int, producer: str, count: int) -> Entry:
    """Issue up to `count` due checks, of about `READ_BYTES` in all; no operations if none is due."""
    due = _within(engine, engine.prepared.due(producer, now_ms, count))
    return Entry(now_ms, [ops.Checked(each.transaction_id, now_ms + each.interval_ms) for each in due])


def uncounted_checks(engine: Engine, now_ms: int, producer: str, asker: str, count: int) -> list[Prepared]:
    """Return up to `count` messages for a producer's uncounted checks, of about `READ_BYTES` in all."""
    due = engine.prepared.uncounted(producer, asker, now_ms, count)
    return _within(engine, islice(due, max(count, 0)))


def give_up_overdue(engine: Engine, now_ms: int) -> Entry | None:
    """Return the entry that gives up the messages whose checks or time have run out, or None if there are none.

    A message whose dead letter cannot be stored stays undecided, and is tried again later.
    """
    state = engine.prepared
    state.release_lapsed(now_ms)

    draft = Draft(engine, engine.limits, now_ms)
    for prepared in state.overdue(now_ms):
        transaction_id = prepared.transaction_id
        try:
            _give_up(engine, draft, prepared, _why_overdue(prepared))
        except OMSRuntimeException as failure:  # The message is damaged, or its namespace was deleted.
            _LOG.error("the transaction %s stays undecided, since it cannot be given up: %s", transaction_id, failure)
            state.postpone_end(transaction_id, now_ms + _FAILURE_RETRY_MS)
            continue

        # This matters only if the entry is refused. Without it, every tick would build the same entry again.
        state.postpone_end(transaction_id, now_ms + _NO_ROOM_RETRY_MS)
        if draft.room <= 0:
            break
    return draft.entry() if draft.operations else None


def _why_overdue(prepared: Prepared) -> str:
    """Return the reason that the dead letter of an overdue message gives."""
    if prepared.checks < prepared.limit:
        reason = f"its time ran out without a decision, after {prepared.checks} checks"
    else:
        reason = f"{prepared.checks} checks brought no decision"

    if prepared.checks and prepared.producer == SHARED_PRODUCER_ID:
        reason += " (without a producer id, a listener's rollback does not count)"
    return reason


def _give_up(engine: Engine, draft: Draft, prepared: Prepared, reason: str) -> None:
    """Add a message's dead letter and its rollback to a draft. If this raises, the draft is unchanged."""
    prepared_partition = engine.prepared.prepared_partition
    assert prepared_partition is not None
    record = original(engine.contents, prepared_partition.id, prepared.offset)

    facts = dead_letter.gained_undecided(
        reason, prepared.queue, prepared.partition, prepared.transaction_id, prepared.producer, draft.now_ms
    )
    timing = _directed(prepared).get("timing")
    if timing is not None and timing.dues is not None:
        facts[dead_letter.DUE] = unpack_times(timing.dues, 1)[0]

    record.properties = {**(record.properties or {}), **facts}
    if record.headers:
        record.headers.pop("expireTime", None)  # Otherwise the dead letter would expire with the message.
    (batch,) = batches([record], draft.now_ms)

    name = dead_letter.queue_of(prepared.queue, dead_letter.PREPARED_GROUP)
    if not draft.has_queue(name):
        draft.create_queue(name, 1, {}, limited=False)

    draft.place(name, 0, batch)
    draft.operations.append(ops.Decide(prepared.transaction_id, False))
    engine.prepared.giving_up[prepared.transaction_id] = reason


def _within(engine: Engine, waiting: Iterable[Prepared]) -> list[Prepared]:
    """The leading prepared messages that fit one response, about `READ_BYTES`."""
    found: list[Prepared] = []
    room = READ_BYTES
    for each in waiting:
        if room <= 0:
            break
        room -= stored_batch(engine, each).size
        found.append(each)
    return found


def _directions(outgoing: OutgoingBatch) -> dict[str, Any]:
    found = {name: getattr(outgoing, name) for name in ops.DIRECTIONS}
    return {
        name: msgspec.to_builtins(value, builtin_types=(bytes,)) for name, value in found.items() if value is not None
    }


def _directed(prepared: Prepared) -> dict[str, Any]:
    return {
        name: msgspec.convert(value, ops.DIRECTIONS[name], builtin_types=(bytes,))
        for name, value in prepared.directions.items()
    }


def stored_batch(engine: Engine, prepared: Prepared) -> Batch:
    """The batch as it was sent. Raises `Code.STORAGE_SERVICE_ERROR` when it is damaged."""
    prepared_partition = engine.prepared.prepared_partition
    assert prepared_partition is not None
    return opened(engine.contents.stored(prepared_partition.id, prepared.offset)).batch  # verifies the CRC
