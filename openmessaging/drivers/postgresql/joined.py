"""Sends and enqueues that join an application's transaction. They use its connection, and need no open driver."""

from __future__ import annotations

import secrets
import time
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from openmessaging.drivers.partial import check_partition
from openmessaging.drivers.postgresql.admin import SETTINGS, check_partitions
from openmessaging.drivers.postgresql.codec import Batch, to_batch, to_json
from openmessaging.drivers.postgresql.coroutines import InTransaction, SqlCoroutine, Statement, is_schema_missing
from openmessaging.drivers.postgresql.guard import Guard
from openmessaging.drivers.postgresql.jobs.codec import to_conflict, to_enqueue
from openmessaging.drivers.postgresql.sender import checked_size
from openmessaging.drivers.queues import checked_settings, no_namespace, no_queue
from openmessaging.model.destination import split_name
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.table import Conflict, JobWrites
from openmessaging.model.spi import Capability, OutgoingBatch

Declaration = tuple[int, Mapping[str, Any]]
"""The partitions and settings with which an app declares a queue."""

_CACHED_FOR = 5.0
_MAX_CACHED = 10_000
_CALLS = """
    SELECT json_agg(ARRAY[queue, encode(newest_call, 'hex')] ORDER BY enqueued_ms, row_id)::text
    FROM "{schema}".job_calls WHERE task = $1 AND message_id IS NOT NULL AND state <> 'unknown'
"""


class Target(msgspec.Struct, frozen=True):
    """What a sender has to know of a queue."""

    partitions: int
    is_compacted: bool
    exists: bool = True


class JoinedDatabase:
    """The queues of one URL, as applications' connections reach them. Any thread may use it."""

    def __init__(
        self, guard: Guard, default_partitions: int | None, capabilities: frozenset[Capability], max_body_bytes: int
    ) -> None:
        self.capabilities = capabilities
        self.max_body_bytes = max_body_bytes
        self.guard = guard
        self._default_partitions = default_partitions
        self._targets: dict[str, tuple[float, Target]] = {}

    def provide(self, queue: str, declaration: Declaration | None) -> SqlCoroutine[Target]:
        """Look a queue up. A missing one is created by the commit.

        Raises `Code.DESTINATION_NOT_FOUND` and `Code.NAMESPACE_NOT_FOUND`.
        """
        expiry, target = self._targets.get(queue, (0.0, None))
        if target is not None and time.monotonic() < expiry:
            return target

        partitions, settings = declaration or (self._default_partitions, {})
        if partitions is not None:
            check_partitions(partitions)

        native = {name: value for name, value in settings.items() if name in SETTINGS}
        request = {"name": queue, "partitions": partitions, "config": checked_settings(native, SETTINGS)}
        found = yield from self._call("provide_in_transaction", to_json(request), is_occasional=True)
        if found is None and partitions is None:
            raise no_queue(queue)
        if found is None:
            raise no_namespace(split_name(queue)[0])

        target = msgspec.json.decode(found, type=Target)
        if len(self._targets) >= _MAX_CACHED:
            self._targets.clear()
        if target.exists:
            self._targets[queue] = time.monotonic() + _CACHED_FOR, target
        return target

    def send(self, batches: Sequence[OutgoingBatch], targets: Mapping[str, Target]) -> SqlCoroutine[None]:
        """Store batches in the queues that `provide` has described. Raises as `encode_batches`."""
        request = {"batches": encode_batches(batches, targets)}
        yield from self._call("send_in_transaction", to_json(request))

    def enqueue(
        self, queue: str, group: str, writes: JobWrites, conditions: JobConditions, sender_job: str
    ) -> SqlCoroutine[Conflict | None]:
        """Store jobs as `JobTable.enqueue` does. `sender_job` is the id of the job whose task calls this, if any."""
        in_transaction = False
        if conditions.unique_key:
            in_transaction = yield InTransaction()

        request = to_enqueue(queue, group, [writes], conditions, in_transaction=in_transaction, sender_job=sender_job)
        answer = yield from self._call("enqueue_in_transaction", request)
        return to_conflict(answer)

    def calls_of(self, task: str, namespace: str) -> SqlCoroutine[list[bytes]]:
        """Return the calls of all jobs of a task that the connection sees, the oldest first. This is for tests."""
        yield from self.guard.check()
        found = yield Statement(_CALLS.format(schema=self.guard.schema), task, is_occasional=True)

        jobs = msgspec.json.decode(found or "[]", type=list[tuple[str, str]])
        return [bytes.fromhex(call) for queue, call in jobs if split_name(queue)[0] == namespace]

    def _call(self, function: str, argument: str, *, is_occasional: bool = False) -> SqlCoroutine[Any]:
        try:
            return (yield Statement(f'SELECT "{self.guard.schema}".{function}($1)', argument, is_occasional))
        except Exception as failure:
            if is_schema_missing(failure):
                self.guard.forget()
                self._targets.clear()
            raise


def encode_batches(batches: Sequence[OutgoingBatch], targets: Mapping[str, Target]) -> list[Batch]:
    """Encode batches for `send_in_transaction`.

    Raises `Code.MESSAGE_BODY_TOO_LARGE` and `Code.BAD_PARAMETER`.

    They are checked here, because a refusal by the server would abort the transaction.
    """
    encoded = []
    for outgoing in batches:
        target = targets[outgoing.destination]
        batch = to_batch(outgoing)
        if batch.partition is None:
            batch.partition = secrets.randbelow(target.partitions)
        check_partition(batch.queue, batch.partition, target.partitions)

        if batch.once is not None:
            step = "Leave it out: the transaction commits only once"
            raise bad_argument("a send in your transaction cannot be deduplicated", next_step=step)
        if target.is_compacted and any(key is None for key, *_ in batch.messages):
            reason = f"{batch.queue} is compacted, so each message needs a key"
            raise bad_argument(reason, next_step="Give each message a key", field="key")
        encoded.append(batch)

    checked_size(encoded)
    return encoded
