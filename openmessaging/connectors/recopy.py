"""Copying tables again: the offsets that ask a database source for it."""

from __future__ import annotations

SNAPSHOT = "snapshot:"
"""The start of the partition that holds the state of a captured table's snapshot. The table's name follows."""
RECOPY = "recopy"
"""The member of an offset that asks a source for a truncate, and then for all rows."""
