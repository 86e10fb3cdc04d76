"""The operations of the protocol that are plain calls: arguments in, result out.

The network driver sends them as CALL frames and the embedded driver forwards them to the store. Their types are read
from the driver interface's annotations, so client, server and interface cannot disagree, and
`spec/operations.json` pins them. Permissions depend on server state, and are in
`openmessaging/endpoint/security/operations.py` under the same names.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Awaitable, Container
from functools import cache
from typing import Any, Protocol

import msgspec

from openmessaging.model import spi
from openmessaging.model.driver import rpc, transaction
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.replay import Refused
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.jobs.keys import KeyedReads
from openmessaging.model.jobs.operations import JobOperations
from openmessaging.wire.cluster import ClusterStatus
from openmessaging.wire.connections import ConnectionHolder
from openmessaging.wire.frames import ProtocolError
from openmessaging.wire.jobs import EnqueuedTask, JobStatus, NewTaskJob, TaskRoute


class Operation(msgspec.Struct, frozen=True):
    """The properties of one operation. The defaults describe a quick read."""

    writes: bool = False
    """Whether it makes a lasting change."""
    blocks: bool = False
    """Whether the embedded store may take long over it, so that it must not run in an event loop."""
    idempotent: bool = False
    """For a write: whether repeating it has no further effect."""
    done_before: tuple[int, str | None] | None = None
    """For a write without a result: the error code and field with which a repeat is refused."""
    errors: tuple[int, ...] = ()
    """The codes with which it may fail, beside `COMMON_ERRORS`."""

    @property
    def repeatable(self) -> bool:
        """Whether it can be retried after a lost connection."""
        return not self.writes or self.idempotent or self.done_before is not None


COMMON_ERRORS = (1400, 1401, 1403, 1410, 1413, 1418, 1500, 1501, 1502, 1503, 1504)
"""The codes with which any operation may fail."""

OPERATIONS = {
    "partition_count": Operation(errors=(1404, 1405, 1416)),
    "create_namespace": Operation(
        writes=True, blocks=True, done_before=(Code.NAMESPACE_ALREADY_EXISTS, None), errors=(1407, 1417)
    ),
    "update_namespace": Operation(writes=True, blocks=True, idempotent=True, errors=(1405,)),
    "describe_namespace": Operation(errors=(1405,)),
    "delete_namespace": Operation(
        writes=True, blocks=True, done_before=(Code.NAMESPACE_NOT_FOUND, None), errors=(1405,)
    ),
    "list_namespaces": Operation(),
    "create_queue": Operation(
        writes=True, blocks=True, done_before=(Code.DESTINATION_ALREADY_EXISTS, None), errors=(1405, 1406, 1416)
    ),
    "update_queue": Operation(writes=True, blocks=True, idempotent=True, errors=(1404,)),
    "delete_queue": Operation(writes=True, blocks=True, done_before=(Code.DESTINATION_NOT_FOUND, None), errors=(1404,)),
    "purge_queue": Operation(writes=True, blocks=True, errors=(1404,)),
    "list_queues": Operation(errors=(1405,)),
    "describe_queue": Operation(errors=(1404,)),
    "describe_queues": Operation(blocks=True, errors=(1405,)),
    "list_groups": Operation(errors=(1404,)),
    "describe_group": Operation(errors=(1404,)),
    "delete_group": Operation(writes=True, blocks=True, done_before=(Code.DESTINATION_NOT_FOUND, None), errors=(1404,)),
    "read": Operation(errors=(1404,)),
    "read_page": Operation(errors=(1404,)),
    "read_before": Operation(blocks=True, errors=(1404,)),
    "find_time": Operation(errors=(1404,)),
    "seek_group": Operation(writes=True, blocks=True, idempotent=True, errors=(1404,)),
    "pause_group": Operation(writes=True, blocks=True, idempotent=True, errors=(1404,)),
    "limit_group": Operation(writes=True, blocks=True, idempotent=True, errors=(1404,)),
    "open_producer": Operation(writes=True, blocks=True, idempotent=True),
    "prepare": Operation(
        writes=True, blocks=True, done_before=(Code.BAD_PARAMETER, "transactionId"), errors=(1404, 1405, 1416)
    ),
    "end_transaction": Operation(writes=True, blocks=True, idempotent=True, errors=(1404,)),
    "check_transactions": Operation(),
    "poll_checks": Operation(),
    "list_transactions": Operation(blocks=True),
    "cancel_delayed": Operation(writes=True, blocks=True, errors=(1404,)),
    "reschedule_delayed": Operation(writes=True, blocks=True, idempotent=True, errors=(1404,)),
    "list_delayed": Operation(blocks=True, errors=(1404,)),
    "find_delayed": Operation(blocks=True, errors=(1404,)),
    "peek": Operation(blocks=True, errors=(1404,)),
    "begin_copy": Operation(writes=True, blocks=True, idempotent=True, errors=(1404, 1405, 1416)),
    "advance_copy": Operation(writes=True, blocks=True, idempotent=True, errors=(1404,)),
    "list_copies": Operation(),
    "end_copy": Operation(writes=True, blocks=True, done_before=(Code.DESTINATION_NOT_FOUND, None), errors=(1404,)),
    "open_view": Operation(writes=True, idempotent=True, errors=(1404,)),
    "renew_view": Operation(),
    "close_view": Operation(writes=True, idempotent=True),
    "create_route": Operation(
        writes=True, blocks=True, done_before=(Code.DESTINATION_ALREADY_EXISTS, None), errors=(1404, 1405, 1406, 1416)
    ),
    "delete_route": Operation(writes=True, blocks=True, done_before=(Code.DESTINATION_NOT_FOUND, None), errors=(1404,)),
    "pause_route": Operation(writes=True, blocks=True, idempotent=True, errors=(1404,)),
    "seen_by_route": Operation(errors=(1404,)),
    "list_routes": Operation(errors=(1405,)),
    "describe_route": Operation(errors=(1404,)),
    "explain_route": Operation(blocks=True, errors=(1404,)),
    "create_schedule": Operation(writes=True, blocks=True, errors=(1404, 1405, 1416)),
    "list_schedules": Operation(blocks=True),
    "read_schedule": Operation(errors=(1404,)),
    "pause_schedule": Operation(writes=True, blocks=True, idempotent=True, errors=(1404,)),
    "delete_schedule": Operation(
        writes=True, blocks=True, done_before=(Code.DESTINATION_NOT_FOUND, None), errors=(1404,)
    ),
    "begin_backup": Operation(writes=True, blocks=True),
    "read_backup": Operation(blocks=True),
    "end_backup": Operation(writes=True),
    # Receivers drop duplicates: a call has one outcome, and stream items are numbered.
    "post": Operation(writes=True, idempotent=True),
    "has_mailbox": Operation(),
    "services": Operation(),
}
"""The operations on a store: methods of the driver interface."""


class ConnectionCalls(Protocol):
    """The operations on a connection's own subscriptions and mailboxes, which end with it, and on its user's rights."""

    def check_uses(self, uses: list[Use]) -> list[Problem]:
        """List the rights that the connection's user lacks to send, receive and declare queues. Nothing changes."""

    def subscribe(self, spec: spi.SubscriptionSpec) -> int:
        """Join a consumer group, creating it if needed, and return the number of the subscription."""

    def resume_leases(
        self,
        subscription: int,
        lease_ids: list[int],
        keep_up_to: int = 0,
        started: list[tuple[int, int, int]] | None = None,
    ) -> list[int]:
        """After a reconnect, keep the holder's leases that are named or have ids up to `keep_up_to`, and release its
        others uncounted. `started` repeats what STARTED has said. Returns the named leases that have ended."""

    def unsubscribe(self, subscription: int) -> None:
        """Leave the group. Open leases last until they expire."""

    def flush(self, subscription: int) -> None:
        """Return once all settlements of the subscription are on disk."""

    def move(
        self, subscription: int, lease_id: int, offsets: list[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        """Redrive leased dead letters to `target` (None: each one's original queue), and return those that stayed."""

    def open_mailbox(self, address: str, serves: tuple[str, str] | None = None, concurrency: int = 0) -> None:
        """Open a mailbox whose address is 32 random hexadecimal digits. A service names the queue and group that it
        `serves`, and how many direct requests it takes at once."""

    def close_mailbox(self, address: str) -> None:
        """Close a mailbox and stop its direct requests."""


CONNECTION_OPERATIONS = {
    "check_uses": Operation(),
    "subscribe": Operation(writes=True, idempotent=True, errors=(1404, 1405, 1416)),
    "resume_leases": Operation(writes=True, idempotent=True),
    "unsubscribe": Operation(),
    "flush": Operation(),
    "move": Operation(writes=True, errors=(1404, 1405, 1416)),
    "open_mailbox": Operation(),
    "close_mailbox": Operation(),
}


class ClusterCalls(Protocol):
    """The operations of a connection for administration. Those of a cluster return the node's status."""

    def connection_holders(self) -> list[ConnectionHolder]:
        """Count a server's connections by protocol, user, host and client. Return the 1,000 largest counts."""

    def cluster_status(self) -> ClusterStatus:
        """Return this node's view of its cluster."""

    def cluster_transfer(self, node: str | None) -> ClusterStatus:
        """Transfer the leadership to a node (None: any), and return once it leads."""

    def cluster_add(self, node: str, peer: str, tcp: str, http: str) -> ClusterStatus:
        """Add a node with its addresses (`http` may be empty). Return once it votes, or after a second."""

    def cluster_remove(self, node: str) -> ClusterStatus:
        """Remove a node. A leader that is named transfers its leadership and answers `not_leader`: ask the new one."""


CLUSTER_OPERATIONS = {
    "connection_holders": Operation(),
    "cluster_status": Operation(),
    "cluster_transfer": Operation(writes=True),
    "cluster_add": Operation(writes=True, idempotent=True),
    "cluster_remove": Operation(writes=True),
}


class JobCalls(Protocol):
    """The operations on the jobs of a queue. `group` is that of its workers; None: the only one that keeps results."""

    def find_job(self, job_id: str, queue: str, group: str | None = None, wait: float = 0.0) -> JobStatus:
        """Return a job's state, after up to `wait` seconds (at most 60) for its end."""

    def cancel_job(self, job_id: str, queue: str, group: str | None = None) -> bool:
        """Cancel a job that waits or runs. Returns False if it is done, failed or unknown."""

    def route_task(self, task: str, namespace: str, queue: str | None = None, group: str | None = None) -> TaskRoute:
        """Return where the jobs of a task go and what it declares, for a sender that may have named a queue."""

    def enqueue_task(self, job: NewTaskJob) -> EnqueuedTask:
        """Enqueue a job that is unique or debounced, or has a chosen id, as its task is declared."""


JOB_OPERATIONS = {
    "find_job": Operation(errors=(1404, 1405)),
    "cancel_job": Operation(writes=True, idempotent=True, errors=(1404, 1405)),
    "route_task": Operation(),
    "enqueue_task": Operation(writes=True, idempotent=True, errors=(1404, 1405, 1406, 1411, 1412, 1416)),
}
JOB_STORE_OPERATIONS = {
    "enqueue_jobs": Operation(writes=True, idempotent=True, errors=(1404, 1405, 1406, 1411, 1412, 1416)),
    "heartbeat_jobs": Operation(writes=True, idempotent=True, errors=(1404,)),
    "finish_jobs": Operation(writes=True, idempotent=True, errors=(1404, 1405, 1411, 1412, 1416)),
    "get_job_checkpoint": Operation(writes=True, idempotent=True, errors=(1404,)),
    "get_job": Operation(errors=(1404,)),
    "list_jobs": Operation(errors=(1404,)),
    "count_jobs": Operation(errors=(1404,)),
    "job_timeline": Operation(errors=(1404,)),
    "declare_job_limits": Operation(writes=True, idempotent=True, errors=(1404,)),
    "get_job_limit_usage": Operation(),
    "revoke_job": Operation(writes=True, idempotent=True, errors=(1404,)),
    "withdraw_jobs": Operation(writes=True, idempotent=True, errors=(1404, 1405, 1411, 1412, 1416)),
    "list_expired_jobs": Operation(errors=(1404,)),
    "run_job_now": Operation(writes=True, idempotent=True, errors=(1404,)),
    "retry_job": Operation(writes=True, idempotent=True, errors=(1404, 1406, 1416)),
    "delete_job": Operation(writes=True, idempotent=True, errors=(1404,)),
    "list_job_notes": Operation(errors=(1404,)),
    "read_key": Operation(errors=(1404,)),
    "list_keys": Operation(errors=(1404,)),
}
"""The methods of `JobOperations` and `KeyedReads`. Their rights are in `openmessaging/endpoint/security/jobs.py`."""
_DECLARED_IN = (ConnectionCalls, ClusterCalls, JobCalls, JobOperations, KeyedReads, spi.Driver, rpc.Mailboxes)


class OperationCodec:
    """Decodes the arguments and the result of one operation."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.method = method = next(getattr(each, name) for each in _DECLARED_IN if hasattr(each, name))
        names = {**method.__globals__, **vars(rpc), **vars(transaction), **vars(spi), **globals()}
        hints = typing.get_type_hints(method, names)
        self.result_type = _awaited(hints.pop("return"))
        fields: list[Any] = []
        for each in inspect.signature(method).parameters.values():
            if each.name != "self":
                default = () if each.default is each.empty else (each.default,)
                fields.append((each.name, hints[each.name], *default))
        self.arguments_type = msgspec.defstruct("Arguments", fields, array_like=True, forbid_unknown_fields=True)
        self._arguments: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(self.arguments_type)
        self._result: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(self.result_type)

    def read_arguments(self, data: bytes | msgspec.Raw) -> tuple[Any, ...]:
        """Decode the arguments and fill in defaults.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if they do not match.
        """
        try:
            return msgspec.structs.astuple(self._arguments.decode(data))
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as cause:
            raise bad_argument(f"{self.name}: {cause}", field="arguments") from cause

    def read_result(self, data: bytes | msgspec.Raw) -> Any:
        """Decode the result. Raises ProtocolError if it has the wrong type."""
        try:
            return self._result.decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as cause:
            raise ProtocolError(f"the result of {self.name}: {cause}") from cause


_codec = cache(OperationCodec)


def operation(name: str, among: Container[str] = OPERATIONS) -> OperationCodec:
    """Return an operation's codec.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) unless the name is `among` those expected.
    """
    if name not in among:
        step = "This server is older than its client, or the name is wrong"
        raise error(Code.BAD_PARAMETER, f"there is no operation {name!r:.80}", next_step=step, field="operation")
    return _codec(name)


def _awaited(hint: Any) -> Any:
    """`T` of `T | Awaitable[T]`."""
    members = [each for each in typing.get_args(hint) if typing.get_origin(each) is not Awaitable]
    if members and len(members) < len(typing.get_args(hint)):
        return members[0]
    return hint
