"""Atomic commits: batches for several queues and acks, in one entry.

The producer buffers a transaction and submits it in one call, so there is nothing to undo, and nothing is visible
before the entry is durable.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from openmessaging.broker.atomic.idempotent import Place
from openmessaging.broker.backlog import Gauge
from openmessaging.broker.draft import Draft
from openmessaging.broker.entry import Entry, OpenProducer, RecordDeduplication, Settle
from openmessaging.broker.group import held_ranges
from openmessaging.broker.routes.state import passed
from openmessaging.broker.state import State
from openmessaging.model.batch import PRODUCER_BITS, parse_header
from openmessaging.model.driver.routing import RouteResult
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.formats import window_checkpoint
from openmessaging.model.spi import OutgoingBatch

if TYPE_CHECKING:
    from openmessaging.broker.engine import Engine

MAX_METADATA = 256
_FORGOTTEN_AT_ONCE = 1_000
"""How many more of a queue's deduplication keys an entry may forget than it adds."""


class Settled(NamedTuple):
    """Messages of a lease of a group; `offsets` None: all that is left of it. `passage`: see `Settlement`."""

    group_id: int
    lease_id: int
    offsets: Sequence[int] | None
    passage: RouteResult | None = None


class Decision(NamedTuple):
    """A commit's entry and, per batch, the location of an earlier duplicate or None."""

    entry: Entry
    known: list[Place | None]


def commit(
    draft: Draft,
    engine: Engine,
    batches: Sequence[OutgoingBatch],
    settled: Sequence[Settled],
) -> Decision:
    """Place the batches and settle the messages, ignoring duplicates of either.

    A full queue never keeps a consumer in its own namespace from settling. A route or a window job has to wait for
    room, and so does a consumer that sends to another namespace, for which its messages are new work.

    Raises as `Engine.decide_send` and `passed`; `Code.BAD_PARAMETER` as `Engine.decide_ack`, and for a lease past its
    deadline even before a tick has ended it: a commit must guarantee that no other consumer got the message.
    """
    known = [_send(draft, engine, outgoing) for outgoing in batches]
    if engine.gauges:
        _check_room(engine, [each for each, place in zip(batches, known, strict=True) if place is None], settled)
    _limit_forgetting(draft, engine)

    wanted: dict[tuple[int, int], list[int] | None] = {}
    for group_id, lease_id, offsets, passage in settled:
        if passage is not None:
            draft.operations.append(passed(engine, group_id, passage))
        so_far = wanted.setdefault((group_id, lease_id), [])
        if offsets is None or so_far is None:
            wanted[group_id, lease_id] = None
        else:
            so_far.extend(offsets)
    for (group_id, lease_id), each in wanted.items():
        lease = engine.held(group_id, lease_id)
        if lease.deadline_ms <= draft.now_ms:
            text = f"the receipt (lease {lease_id}) expired {draft.now_ms - lease.deadline_ms} ms ago"
            step = "Nothing was done: handle the message when it comes again, or ask for a longer invisible time"
            raise error(Code.BAD_PARAMETER, text, next_step=step, field="receipt")
        draft.operations.append(Settle(lease_id, None if each is None else held_ranges(lease, each)))
    return Decision(draft.entry(), known)


def _check_room(engine: Engine, batches: Sequence[OutgoingBatch], settled: Sequence[Settled]) -> None:
    groups = [engine.groups[each.group_id] for each in settled if each.group_id in engine.groups]
    draining = {group.queue.namespace for group in groups if not group.is_route}
    routed = [gauge for group in groups if group.is_route for gauge in group.queue.gauges]
    exempt = routed or _released_by_checkpoint(engine, batches)

    for outgoing in batches:
        if outgoing.destination.partition("://")[0] not in draining:
            engine.check_room(outgoing.destination, outgoing.batch.count, exempt)


def _released_by_checkpoint(engine: Engine, batches: Sequence[OutgoingBatch]) -> list[Gauge]:
    """Return the backlog limits that a transaction may exceed because it saves the progress of a window job.

    The job's input counts towards its namespace until that progress is saved, so the namespace's limit does not apply.
    """
    if not batches:
        return []

    namespace, _, queue = batches[-1].destination.partition("://")
    is_checkpoint = queue.startswith(window_checkpoint.PREFIX)
    return [engine.gauges[namespace]] if is_checkpoint and namespace in engine.gauges else []


def open_producer(state: State, now_ms: int, name: str, drawn: float) -> Entry:
    """Open a named producer with the next epoch; `drawn` is a random number from 0 to 1."""
    if (named := state.once.producers.get(name)) is not None:
        return Entry(now_ms, (OpenProducer(name, named.producer_id, named.epoch + 1),))
    return Entry(now_ms, (*state.once.spared(), OpenProducer(name, int(drawn * (1 << PRODUCER_BITS)), 1)))


def _send(draft: Draft, state: State, outgoing: OutgoingBatch) -> Place | None:
    """Add a batch to the draft, or return its earlier location if it is a duplicate."""
    unique = outgoing.unique
    if unique is None:
        draft.send(outgoing)
        return None
    if len(unique.metadata) > MAX_METADATA:
        raise bad_argument(f"metadata has more than {MAX_METADATA} characters", field="metadata")
    draft.require_queue(outgoing.destination)
    batch, window_ms = outgoing.batch, 0
    if unique.key is not None:
        window_ms = _window_ms(draft, outgoing)
    place = state.once.find(outgoing.destination, unique, batch.count, draft.now_ms, window_ms)
    place = place or draft.remembered(outgoing.destination, unique)
    if place is not None:
        return place
    draft.send(outgoing)
    number, offset = draft.last_place()
    header = parse_header(batch.head + batch.payload)
    original = header.born_ms, header.producer_id, header.first_sequence
    facts = (outgoing.destination, number, offset, batch.count, original)
    draft.operations.append(
        RecordDeduplication(*facts, unique.producer, unique.sequence, unique.key, window_ms, unique.metadata)
    )
    return None


def _limit_forgetting(draft: Draft, state: State) -> None:
    """Keep the first send after a pause from forgetting all of its queue's keys at once.

    A logged window only says which keys to forget, so it is widened. Every release replays that alike.
    """
    limit = _FORGOTTEN_AT_ONCE + len(draft.operations)
    kept_since: dict[str, int] = {}
    for at, operation in enumerate(draft.operations):
        if not isinstance(operation, RecordDeduplication) or operation.key is None:
            continue

        queue = operation.queue
        if queue not in kept_since:
            kept_since[queue] = state.once.kept_since(queue, draft.now_ms - operation.window_ms, limit)
        draft.operations[at] = replace(operation, window_ms=draft.now_ms - kept_since[queue])


def _window_ms(draft: Draft, outgoing: OutgoingBatch) -> int:
    window = draft.config(outgoing.destination).get("deduplication_window")
    if window is None:
        text = f"{outgoing.destination} has no deduplication window, so a key cannot make a message unique"
        step = f"Set one: oms queue update {outgoing.destination} --deduplication-window 600"
        raise bad_argument(text, next_step=step, field="key")
    if outgoing.batch.count != 1:
        raise bad_argument("a batch with a deduplication key must hold exactly one message", field="key")
    return int(window * 1000)
