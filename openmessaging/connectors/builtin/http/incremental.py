"""Incremental polling: asking only for records that are new since the last poll."""

from __future__ import annotations

from hashlib import sha256
from typing import Any

import jmespath
import msgspec

from openmessaging.connectors.builtin.http.paging import Place, Request
from openmessaging.connectors.builtin.http.paths import check_path
from openmessaging.connectors.interface import ConnectException

MAX_TIES = 1000
"""The number of records with the same highest value that are recognised when they come again."""


class Incremental(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The setting `incremental`."""

    field: str
    param: str
    start: str | int | None = None
    into: Place = "query"

    def __post_init__(self) -> None:
        check_path(self.field)

    def request(self, base: Request, since: Watermark) -> Request:
        """The request for the first page of a poll."""
        value = self.start if since.value is None else since.value
        return base if value is None else base.carrying(self.into, self.param, value)

    def new(self, items: list[Any], since: Watermark, highest: Watermark) -> list[Any]:
        """The items that the last poll has not returned already. `highest` is raised to cover them."""
        found = []
        for item in items:
            value = jmespath.search(self.field, item)
            if not isinstance(value, str | int | float):
                raise ConnectException(f"a record has no number or string at {self.field}. Check `incremental.field`")
            digest = sha256(msgspec.json.encode(item, order="sorted", enc_hook=float)).hexdigest()[:16]
            if value != since.value or digest not in since.digests:
                found.append(item)
                highest.include(value, digest)
        return found


class Watermark(msgspec.Struct, omit_defaults=True):
    """The highest value of the incremental field, and digests of the records that have it."""

    value: Any = None
    digests: tuple[str, ...] = ()

    def include(self, value: str | float, digest: str) -> None:
        """Take account of a record."""
        if self.value is None or _rank(value) > _rank(self.value):
            self.value, self.digests = value, (digest,)
        elif value == self.value and len(self.digests) < MAX_TIES:
            self.digests += (digest,)


def _rank(value: str | float) -> tuple[bool, Any]:
    """A sort key. Many APIs write ids as text, and "10" comes after "9"."""
    if isinstance(value, str) and value.isdecimal():
        value = int(value)
    return isinstance(value, str), value
