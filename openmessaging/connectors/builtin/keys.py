"""How sinks find the row of a tombstone or an update."""

from __future__ import annotations

from collections.abc import Sequence

from openmessaging.records.record import Record
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

FILTER_NULLS = '{type: filter, keep: "data != null"}'


def is_tombstone(record: Record) -> bool:
    """Return whether a record has a key and no data, which deletes the row of that key."""
    return record.data is None and record.key not in (None, {}) and record.operation != "truncate"


def check_tombstone(tombstone: Record, columns: Sequence[str] | None) -> None:
    """Raise ValueError unless the key of a tombstone names its fields. `columns` are the table's key, if it is known.

    A plain key is never taken for the table's, since the messages may be keyed by another field.
    """
    if isinstance(tombstone.key, dict):
        return

    field = columns[0] if columns and len(columns) == 1 else "COLUMN"
    raise ValueError(
        f"The tombstone with the key {tombstone.key!r:.60} does not say which column the key belongs to. If messages "
        f"are keyed by {field}, add the transform {{type: hoist_field, field: {field}, part: key}}. Otherwise drop "
        f"tombstones with {FILTER_NULLS}"
    )


class KeySetting:
    """Warns, once for each table, if updates can change the columns that a sink's setting names as the key."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._checked: set[str] = set()

    def check(self, table: str, update: Record, columns: Sequence[str] | None) -> None:
        """Compare the setting's columns with the key of a captured update, which does not have their old values."""
        if table in self._checked or not isinstance(update.key, dict):
            return

        self._checked.add(table)
        if others := [name for name in columns or () if name not in update.key]:
            text = (
                "`%s` finds the rows of %s by %s, which is not in their source's key. If an update changes that, the "
                "old row stays. To follow such updates, make the key with value_to_key in the pipeline's `transforms`"
            )
            log.warning(text, self._name, table, ", ".join(others))
