"""Converts the bodies of the registry's APIs, and logs the fields that they ignore.

Confluent's server ignores unknown fields, so its clients may send those of any later release. Refusing them, as the
rest of the HTTP API does, would break such clients.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

import msgspec

from openmessaging.server.http.protocol.bodies import UnknownField, given_members
from openmessaging.server.http.protocol.body_types import fields_of

logger = logging.getLogger("openmessaging.server.http")


def convert_body[Body: msgspec.Struct](document: Any, body_type: type[Body]) -> Body:
    """Convert parsed JSON, and warn of its first unknown field. Raises msgspec.ValidationError if it does not fit."""
    if isinstance(document, dict):
        document = given_members(document, body_type)
    body = msgspec.convert(document, body_type)

    if unknown := next(_unknown_fields(document, body, "$"), None):
        _warn_once(str(unknown), unknown.next_step)
    return body


def _unknown_fields(given: Any, converted: Any, path: str) -> Iterator[UnknownField]:
    """Yield the members of `given` that have a value, and that the conversion has dropped."""
    if isinstance(converted, list):
        for index, item in enumerate(converted):
            yield from _unknown_fields(given[index], item, f"{path}[{index}]")
    elif isinstance(converted, msgspec.Struct):
        fields = fields_of(type(converted))
        for name, value in given.items():
            if name in fields:
                yield from _unknown_fields(value, getattr(converted, fields[name].name), f"{path}.{name}")
            elif value is not None:
                yield UnknownField(name, fields, path)


@lru_cache(maxsize=256)
def _warn_once(reason: str, next_step: str) -> None:
    logger.warning("The schema registry ignores part of a request: %r. %s", reason, next_step)
