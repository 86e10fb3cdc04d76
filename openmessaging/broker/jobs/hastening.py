"""Makes a job due before its time. `run_now` is called through `JobIndex.ask`, and stages at most one entry."""

from __future__ import annotations

import msgspec

from openmessaging.broker.draft import Draft, batches, original
from openmessaging.broker.entry import Lease, Leave, Retry
from openmessaging.broker.group import Cursor, Group
from openmessaging.broker.jobs.indexer import GroupIndex
from openmessaging.broker.jobs.states import QUEUED, IndexedJob
from openmessaging.broker.receiving.waiting import Span
from openmessaging.broker.runner import Runner
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.model.jobs.records import waiting_key

_read_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def run_now(runner: Runner, job_id: str, index: GroupIndex) -> bool:
    """Make a job due now, and return whether it has a message and waits."""
    found = index.find(job_id)
    if found is None:
        return False

    job, status = found
    message = status.anchor
    if status.state not in QUEUED or message not in job.messages:
        return False

    draft = Draft(runner.engine, runner.engine.limits, index.now_ms)
    _end_burst(draft, index, job)

    partition = runner.engine.partitions[message.partition_id]
    group = index.queues.group
    cursor = index.queues.cursor(partition)
    span = cursor.waiting.at(message.offset) if cursor else None

    if isinstance(partition, DelayedPartition):
        _fire(runner, draft, partition, message.offset)
    elif group and cursor and span and span.visible_ms > draft.now_ms:
        _end_back_off(runner, draft, group, cursor, span, message.offset)
    elif job.due_ms > draft.now_ms and job.newest_call:
        runner.stage_locked(draft.entry(), reserved=False)
    return True


def _end_burst(draft: Draft, index: GroupIndex, job: IndexedJob) -> None:
    """Make the newest call of a debounced job due, since its worker would otherwise give it back until then."""
    if job.newest_call is None or job.due_ms <= draft.now_ms:
        return

    if note := index.reader.get(job.newest_call.partition_id, job.newest_call.offset):
        call = msgspec.json.encode({**_read_fields(note.data), "due_ms": draft.now_ms})
        index.queues.put_note(draft, waiting_key(job.id), call, job.task)


def _fire(runner: Runner, draft: Draft, partition: DelayedPartition, offset: int) -> None:
    """Move a delayed message to its queue, as its timer would. All groups of the queue get it."""
    record = original(runner.contents, partition.id, offset)
    priority = (record.headers or {}).get("priority")
    for batch in batches([record], draft.now_ms):
        draft.place(partition.queue.name, partition.number, batch, priority)

    draft.operations.append(Leave(partition.id, [offset]))
    runner.stage_locked(draft.entry(), reserved=False)


def _end_back_off(runner: Runner, draft: Draft, group: Group, cursor: Cursor, span: Span, offset: int) -> None:
    """Lease a waiting message and release it at once, which every release can replay. That counts as no attempt."""
    lease_id = runner.engine.next_lease_id
    lease = Lease(lease_id, group.id, cursor.partition.id, offset, offset + 1, span.attempt + 1, draft.now_ms)
    draft.operations += [lease, Retry(lease_id, None, 0, counted=False)]

    if cursor.keys is not None:  # The key order has due times of its own, and is built again.
        group.forget_keys(cursor.partition.base)
    runner.stage_locked(draft.entry(), reserved=False)

    if group.limits is not None and group.limits.lanes is not None:
        group.limits.lanes.hasten(cursor, offset)
