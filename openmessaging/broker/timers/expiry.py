"""Message expiry: a group settles and counts an expired message instead of delivering it.

A partition is checked only up to its last batch with the attribute `EXPIRES`. If the queue has an `expired_queue`, the
same entry copies expired messages there, like dead letters.

Source: specification 1.0.0, "message extension header", expireTime.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from openmessaging.broker.draft import Draft, batches, original
from openmessaging.broker.entry import AnyOperation, Expire
from openmessaging.model.batch import size_of
from openmessaging.model.destination import full_name
from openmessaging.model.message import Record

if TYPE_CHECKING:
    from openmessaging.broker.engine import Engine
    from openmessaging.broker.group import Group
    from openmessaging.broker.state import Contents

PREFIX = "expired."
"""Prefix of the properties added to an expired message."""
AT_ONCE = 1_000
"""Maximum messages in one run, which are decoded together."""
PER_RECEIVE = 1_000
"""After so many expired messages, a receive returns what it has."""


def first_run(contents: Contents, partition_id: int, start: int, end: int, now_ms: int) -> tuple[int, bool]:
    """Return the end of the first all-expired or all-live run in `[start, end)`, and whether it is expired."""
    end = min(end, start + AT_ONCE)
    gone = [0 < expires <= now_ms for expires in contents.expiries(partition_id, start, end)]
    try:
        return start + gone.index(not gone[0]), gone[0]
    except ValueError:
        return end, gone[0]


def add_copies(
    engine: Engine, draft: Draft, operations: Sequence[AnyOperation], group: Group
) -> Sequence[AnyOperation]:
    """Copy the messages that `operations` expire to the queue's `expired_queue`, if any. Returns the operations that
    fit the draft; the remaining messages expire in the next entry."""
    name = group.queue.config.get("expired_queue")
    if not name or not any(isinstance(operation, Expire) for operation in operations):
        return operations
    target = full_name(name, group.queue.namespace)
    if not draft.has_queue(target):
        if target.partition("://")[0] not in engine.namespaces:
            return operations
        draft.create_queue(target, 1, {}, limited=False)
    facts: dict[str, Any] = {
        f"{PREFIX}queue": group.queue.name, f"{PREFIX}group": group.name, f"{PREFIX}time": draft.now_ms
    }  # fmt: skip
    records: list[Record] = []
    taken: list[AnyOperation] = []
    room = draft.room
    for each in operations:
        if isinstance(each, Expire):
            for offset in range(each.start, each.end):
                if room <= 0:
                    each = replace(each, end=offset)
                    break
                record = original(engine.contents, each.partition_id, offset)
                record.properties = {**(record.properties or {}), **facts}
                headers = record.headers or {}
                headers.pop("expireTime", None)  # it would expire there too
                records.append(record)
                room -= size_of(record)
            if each.start < each.end:
                taken.append(each)
            if room <= 0:
                break
        else:
            taken.append(each)
    for batch in batches(records, draft.now_ms):
        draft.place(target, 0, batch)
    return taken
