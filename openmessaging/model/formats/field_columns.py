"""The text fields of a whole batch, as one column of texts for each name.

The messages of a batch mostly come from one line of a program, so they have the same names and types. Those are then
judged once, on the first message, and the values are converted a column at a time. The result is what
`openmessaging.model.formats.text_fields` gives for each message.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from itertools import chain
from typing import Any

from openmessaging.model.batch import OWN_IDS, BatchHeader
from openmessaging.model.formats.text_fields import NOT_BESIDE_ORIGIN, header_fields, property_fields
from openmessaging.model.formats.value_text import to_text
from openmessaging.model.message import Record

FEWEST = 4
"""Fewer messages than this are converted faster one by one."""
_PROPERTY_TYPES = frozenset((str, bytes, bool, int, float))

Column = tuple[str, list[str]]
"""The name of a field, and its text in each message."""


def origins_of(header: BatchHeader, shared: dict[str, Any], sign: str = "") -> list[str] | None:
    """Return the text `ID TIME HOST` for each message of a batch, with `sign` before the time.

    Returns None if the batch alone does not determine them, as for dead letters, or if it shares other header fields.
    """
    host = shared.get("bornHost")
    if header.attributes & OWN_IDS or host is None or len(shared) > 1:
        return None

    birth = f" {sign}{header.born_ms} {host}"
    return [message_id + birth for message_id in header.message_ids()]


def field_columns(records: Sequence[Record], reserved: Container[str]) -> list[Column] | None:
    """Convert the header fields and properties of records, except for those in `origins_of`.

    Returns None if the records are few, or differ in their names or types. For `reserved`, see `property_fields`.
    """
    if len(records) < FEWEST:
        return None

    headers = _values_by_name([record.headers for record in records])
    properties = _values_by_name([record.properties for record in records])
    if headers is None or properties is None:
        return None

    texts = [list(map(str, values)) for name, values in headers.items() if name not in NOT_BESIDE_ORIGIN]
    for values in properties.values():
        column = _property_texts(values)
        if column is None:
            return None
        texts.append(column)

    first = records[0]
    fields = header_fields(first.headers or {}, NOT_BESIDE_ORIGIN) + property_fields(first.properties or {}, reserved)

    # Only `oms-types` can be left, which is the same for all.
    texts += [[text] * len(records) for _, text in fields[len(texts) :]]
    return [(name, column) for (name, _), column in zip(fields, texts, strict=True)]


def _values_by_name(dicts: list[Any]) -> dict[str, list[Any]] | None:
    """Return the values of each name, or None unless all dicts have the same names in the same order."""
    if not any(dicts):
        return {}
    if not all(dicts):
        return None

    names = list(dicts[0])
    if list(chain.from_iterable(dicts)) != names * len(dicts):
        return None
    return {name: [each[name] for each in dicts] for name in names}


def _property_texts(values: list[Any]) -> list[str] | None:
    """Return the texts of a property's values, or None unless they all have the same one of the standard's types."""
    kind, *other_kinds = set(map(type, values))
    if other_kinds or kind not in _PROPERTY_TYPES:
        return None

    if kind is str:
        return values
    if kind is int:
        return list(map(str, values))
    return [to_text(value)[1] for value in values]
