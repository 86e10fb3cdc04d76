"""Decides which abandoned Kafka groups are deleted, as by Kafka's `offsets.retention.minutes`.

A check notes in the log since when a group is idle, and a later one deletes it. Any use takes that note away. A group
that native clients have used gets another note, and stays for ever. The notes are stored as the settings of group ids
that no client may set, since every release with topics replays those.
"""

from __future__ import annotations

import zlib
from collections.abc import Container, Iterable

from openmessaging.broker.entry import AnyOperation, DeleteGroup, Entry, PutGroupSettings
from openmessaging.broker.group import Group
from openmessaging.broker.state import State
from openmessaging.model.spi import GroupConfig

NOTE = "\0"
"""The prefix of the key under which a group's expiry state is stored. The group's numeric id follows."""
_NATIVE = {"native": ""}
_UNCHANGED = GroupConfig()


def candidates(state: State) -> list[int]:
    """Return the ids of all groups, and of deleted groups whose expiry state is still stored. Needs no lock."""
    keys = [key[1:] for key in state.group_settings.copy() if key.startswith(NOTE)]
    return sorted({*state.groups.copy(), *(int(key) for key in keys if key.isdecimal())})


def check(
    state: State, now_ms: int, ids: Iterable[int], retention_ms: int | None, in_use: Container[str] = ()
) -> Entry:
    """Mark groups as idle, and delete expired ones. The entry has no operations if nothing changes.

    Args:
        state: the store's state.
        now_ms: the time.
        ids: the ids of the store's groups.
        retention_ms: how long an idle group stays; None: for ever.
        in_use: the names of the groups that have members, or were used since the last check.
    """
    operations: list[AnyOperation] = []
    for group_id in ids:
        group, before = state.groups.get(group_id), _note(state, group_id)
        if group is None or not _has_commits(group):
            after = {}
        elif before == _NATIVE or _is_native(state, group):
            after = _NATIVE
        elif retention_ms is None or group.name in in_use or _is_in_transaction(state, group):
            after = {}
        else:
            after = _idle(group, before, now_ms)
            if now_ms - int(after["since"]) >= retention_ms:
                operations += (DeleteGroup(group_id), _put(group_id, {}))
                continue
        if after != before:
            operations.append(_put(group_id, after))
    return Entry(now_ms, operations)


def used(state: State, group: Group) -> list[PutGroupSettings]:
    """The operations that end a group's idle time."""
    return [_put(group.id, {})] if "since" in _note(state, group.id) else []


def before_commit(state: State, group: Group) -> list[PutGroupSettings]:
    """As `used`, for a commit. That would hide that the group is native, as when Kafka's tools reset its offsets."""
    if _note(state, group.id) != _NATIVE and (not _has_commits(group) or _is_native(state, group)):
        return [_put(group.id, _NATIVE)]
    return used(state, group)


def _is_in_transaction(state: State, group: Group) -> bool:
    return any((group.id, cursor.partition.id) in state.transactions.pending_offsets for cursor in group.cursors)


def _has_commits(group: Group) -> bool:
    return any(cursor.committed for cursor in group.cursors)


def _is_native(state: State, group: Group) -> bool:
    """Whether anything but commits and retention has changed a group, or a native consumer waits in it."""
    is_configured = group.throttle or group.limits or group.config != _UNCHANGED
    if group.has_leased or group.id in (state.awaited or ()) or is_configured:
        return True
    return not group.is_at_rest() or any(
        each.next != each.partition.start and (each.committed is None or each.next != each.committed.position)
        for each in group.cursors
    )


def _idle(group: Group, before: dict[str, str], now_ms: int) -> dict[str, str]:
    """The note of an idle group. It has a digest of the offsets, since a leader of 0.3.0 takes no note away."""
    digest = str(zlib.crc32(repr([each.committed.offset for each in group.cursors if each.committed]).encode()))
    holds = before.get("offsets") == digest and int(before["since"]) <= now_ms
    return before if holds else {"since": str(now_ms), "offsets": digest}


def _note(state: State, group_id: int) -> dict[str, str]:
    return state.group_settings.get(f"{NOTE}{group_id}", {})


def _put(group_id: int, note: dict[str, str]) -> PutGroupSettings:
    return PutGroupSettings(f"{NOTE}{group_id}", note)
