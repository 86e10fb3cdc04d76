"""The table of driver operations that are plain calls: arguments in, result out.

The network driver sends them as CALL frames and the embedded driver forwards them to the store. Their types are read
from the driver interface's annotations, so client, server and interface cannot disagree. Permissions depend on server
state, and are in `openmessaging/serving/security/operations.py` under the same names.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Awaitable
from typing import Any

import msgspec

from openmessaging.model import rpc, spi, transaction
from openmessaging.model.errors import error
from openmessaging.wire.frames import ProtocolError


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

    @property
    def repeatable(self) -> bool:
        """Whether it can be retried after a lost connection."""
        return not self.writes or self.idempotent or self.done_before is not None


OPERATIONS = {
    "partition_count": Operation(),
    "create_namespace": Operation(writes=True, blocks=True, done_before=(1407, None)),
    "delete_namespace": Operation(writes=True, blocks=True, done_before=(1405, None)),
    "list_namespaces": Operation(),
    "create_queue": Operation(writes=True, blocks=True, done_before=(1406, None)),
    "update_queue": Operation(writes=True, blocks=True, idempotent=True),
    "delete_queue": Operation(writes=True, blocks=True, done_before=(1404, None)),
    "purge_queue": Operation(writes=True, blocks=True),
    "list_queues": Operation(),
    "describe_queue": Operation(),
    "describe_queues": Operation(blocks=True),
    "list_groups": Operation(),
    "describe_group": Operation(),
    "delete_group": Operation(writes=True, blocks=True, done_before=(1404, None)),
    "read": Operation(),
    "read_before": Operation(),
    "find_time": Operation(),
    "seek_group": Operation(writes=True, blocks=True, idempotent=True),
    "open_producer": Operation(writes=True, blocks=True, idempotent=True),
    "prepare": Operation(writes=True, blocks=True, done_before=(1418, "transactionId")),
    "end_transaction": Operation(writes=True, blocks=True, idempotent=True),
    "check_transactions": Operation(),
    "list_transactions": Operation(),
    "cancel_delayed": Operation(writes=True, blocks=True),
    "reschedule_delayed": Operation(writes=True, blocks=True, idempotent=True),
    "list_delayed": Operation(blocks=True),
    "peek": Operation(),
    "begin_copy": Operation(writes=True, blocks=True, idempotent=True),
    "advance_copy": Operation(writes=True, blocks=True, idempotent=True),
    "list_copies": Operation(),
    "end_copy": Operation(writes=True, blocks=True, done_before=(1404, None)),
    "open_view": Operation(writes=True, idempotent=True),
    "renew_view": Operation(),
    "close_view": Operation(writes=True, idempotent=True),
    "create_route": Operation(writes=True, blocks=True, done_before=(1406, None)),
    "delete_route": Operation(writes=True, blocks=True, done_before=(1404, None)),
    "pause_route": Operation(writes=True, blocks=True, idempotent=True),
    "seen_by_route": Operation(),
    "list_routes": Operation(),
    "describe_route": Operation(),
    "explain_route": Operation(blocks=True),
    "create_schedule": Operation(writes=True, blocks=True),
    "list_schedules": Operation(),
    "pause_schedule": Operation(writes=True, blocks=True, idempotent=True),
    "delete_schedule": Operation(writes=True, blocks=True, done_before=(1404, None)),
    "begin_backup": Operation(writes=True, blocks=True),
    "read_backup": Operation(blocks=True),
    "end_backup": Operation(writes=True),
    # Receivers drop duplicates: a call has one outcome, and stream items are numbered.
    "post": Operation(writes=True, idempotent=True),
    "has_mailbox": Operation(),
    "services": Operation(),
}


class OperationCodec:
    """Decodes the arguments and the result of one operation."""

    def __init__(self, name: str) -> None:
        self.name = name
        method = getattr(spi.Driver, name, None) or getattr(rpc.Mailboxes, name)
        hints = typing.get_type_hints(method, {**vars(rpc), **vars(transaction), **vars(spi)})
        result = _awaited(hints.pop("return"))
        fields: list[Any] = []
        for each in inspect.signature(method).parameters.values():
            if each.name != "self":
                default = () if each.default is each.empty else (each.default,)
                fields.append((each.name, hints[each.name], *default))
        arguments = msgspec.defstruct(f"{name}_arguments", fields, array_like=True, forbid_unknown_fields=True)
        self._arguments: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(arguments)
        self._result: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(result)

    def read_arguments(self, data: bytes | msgspec.Raw) -> tuple[Any, ...]:
        """Decode the arguments and fill in defaults. Raises OMSRuntimeException 1418 if they do not match."""
        try:
            return msgspec.structs.astuple(self._arguments.decode(data))
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as cause:
            raise error(1418, f"{self.name}: {cause}", field="arguments") from cause

    def read_result(self, data: bytes | msgspec.Raw) -> Any:
        """Decode the result. Raises ProtocolError if it has the wrong type."""
        try:
            return self._result.decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as cause:
            raise ProtocolError(f"the result of {self.name}: {cause}") from cause


_known: dict[str, OperationCodec] = {}


def operation(name: str) -> OperationCodec:
    """Return an operation's codec. Raises OMSRuntimeException 1418 for an unknown name."""
    found = _known.get(name)
    if found is None:
        if name not in OPERATIONS:
            step = "This server is older than its client, or the name is wrong"
            raise error(1418, f"there is no operation {name!r}", next_step=step, field="operation")
        found = _known[name] = OperationCodec(name)
    return found


def _awaited(hint: Any) -> Any:
    """`T` of `T | Awaitable[T]`."""
    members = [each for each in typing.get_args(hint) if typing.get_origin(each) is not Awaitable]
    if members and len(members) < len(typing.get_args(hint)):
        return members[0]
    return hint
