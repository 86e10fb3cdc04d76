"""A faster way to read text fields, for messages that have the same field names.

The messages of a queue mostly do. Their names are then judged once, and reading a message only converts its values.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from openmessaging.model.formats.text_fields import (
    HEADER_NAMES,
    NUMBER_RANGES,
    PROPERTY_PREFIX,
    TYPES,
    read_number,
    restore_types,
)

KEPT_LAYOUTS = 256
"""The size of a driver's cache of layouts."""


class FieldLayout:
    """The meaning of each field. `places` has the name of each field to read, with the index of its value."""

    __slots__ = ("_headers", "_properties", "_types_at", "has_headers")

    def __init__(self, places: Iterable[tuple[str, int]]) -> None:
        self._headers: list[tuple[str, int]] = []
        self._properties: list[tuple[str, int]] = []
        self._types_at: int | None = None

        for name, at in places:
            if name in HEADER_NAMES:
                self._headers.append((HEADER_NAMES[name], at))
            elif name == TYPES:
                self._types_at = at
            else:
                self._properties.append((name.removeprefix(PROPERTY_PREFIX), at))

        self.has_headers = bool(self._headers)

    def read(self, values: Sequence[bytes], headers: dict[str, Any]) -> dict[str, Any] | None:
        """Put the header fields of one message into `headers`, and return its properties, as `from_fields` reads them.

        Raises ValueError if a value is not UTF-8 or not valid for its header field. Only `from_fields` reads those.
        """
        for name, at in self._headers:
            text = values[at].decode()
            headers[name] = read_number(text, name) if name in NUMBER_RANGES else text

        properties = {name: values[at].decode() for name, at in self._properties}
        if self._types_at is not None:
            restore_types(properties, values[self._types_at].decode())
        return properties or None
