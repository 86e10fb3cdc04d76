"""Reads the state of a source's tables from its offsets. Does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from openmessaging.connectors.captured import UNLOGGED
from openmessaging.connectors.manifest import (
    HAS_DEAD_LETTERS,
    CopyState,
)
from openmessaging.connectors.recopy import SNAPSHOT

_UNLISTED = "it is no longer among the source's tables"


def lost_change(source_table: str) -> tuple[str, Any]:
    """Return the partition and offset that mark a table as incomplete until it is copied again.

    This is for a dead letter whose row is not known, so that no later change can clear the mark.
    """
    return UNLOGGED + source_table, {"reason": HAS_DEAD_LETTERS}


def by_table(offsets: Mapping[str, Any], prefix: str) -> dict[str, dict[str, Any]]:
    """Return the offsets whose partition is a prefix followed by a table's name, keyed by that name."""
    return {
        partition.removeprefix(prefix): offset
        for partition, offset in offsets.items()
        if str(partition).startswith(prefix) and isinstance(offset, dict)
    }


def copy_state(snapshot: Mapping[str, Any]) -> CopyState:
    """Return the state of a copy, given the offset of its snapshot."""
    if not snapshot.get("done"):
        return CopyState.COPYING
    return CopyState.COMPLETE if snapshot.get("since") else CopyState.NO_SNAPSHOT


def reason_of(table: str, offsets: Mapping[str, Any]) -> str:
    """Return the reason in a source's offsets why a table's changes may be incomplete, or an empty string."""
    if offsets.get(SNAPSHOT + table) == {}:
        return _UNLISTED
    return str((offsets.get(UNLOGGED + table) or {}).get("reason", ""))
