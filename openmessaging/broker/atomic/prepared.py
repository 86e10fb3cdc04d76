"""Prepared messages: invisible until the producer commits, rolls back, or times out.

Each is a batch in the hidden prepared partition. One entry removes it from there and, on commit, copies its bytes to
the queue. Transaction checks are logged too, so their count and times survive a restart.

Source: runtime interface 1.0.0, "prepare" and "transaction state check listener"; times, limit and memory are ours.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.broker import entry as ops
from openmessaging.broker.atomic.prepared_partition import Prepared
from openmessaging.broker.draft import Draft
from openmessaging.broker.entry import Entry
from openmessaging.model.batch import Batch, opened
from openmessaging.model.driver.transaction import Preparation
from openmessaging.model.errors import Code, bad_argument, error, transaction_error
from openmessaging.model.limits import READ_BYTES
from openmessaging.model.spi import OutgoingBatch

if TYPE_CHECKING:
    from openmessaging.broker.engine import Engine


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
        if done is not commit:
            text = f"the transaction {transaction_id} was {'committed' if done else 'rolled back'}"
            raise transaction_error(text, next_step="That cannot be undone")
        return None
    draft = Draft(engine, engine.limits, now_ms)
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
