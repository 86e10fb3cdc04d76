"""Finds the schema id of a message, in its properties or before its data."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple
from uuid import UUID

from openmessaging.model.errors import bad_format
from openmessaging.schemas.definition import SchemaId

ID_PROPERTY = "schema.id"
MESSAGE_PROPERTY = "schema.message"
"""Confluent's message indexes in hexadecimal, for a Protobuf message that is not the first of its file."""
_CONFLUENT_HEADER = "__value_schema_id"
ID_PROPERTIES = (ID_PROPERTY, MESSAGE_PROPERTY, _CONFLUENT_HEADER)
"""All properties that name the schema of a body."""
FIRST_MESSAGE = b"\0"
_STEP = "Send it with a serializer, or read it without one"


class Frame(NamedTuple):
    """One way to read a message."""

    id: SchemaId
    data: bytes
    indexes: bytes | None = None
    """The Protobuf message indexes; None if they are at the start of `data`."""
    confluent: bool = False
    """Whether `data` is in Confluent's wire format."""


def frames(body: bytes, properties: Mapping[str, Any] | None, key: bool = False) -> list[Frame]:
    """The ways to read a message. Raises OMSMessageFormatException if there is none.

    RocketMQ's JSON framing has no marker, so there can be two. The one whose id the registry knows is right.
    """
    if properties:
        if not key and (given := properties.get(ID_PROPERTY)) is not None:
            try:
                return [Frame(int(given), body, bytes.fromhex(properties.get(MESSAGE_PROPERTY, "00")))]
            except (ValueError, TypeError, OverflowError) as cause:
                raise bad_format(ID_PROPERTY, f"it cannot be read: {cause}", next_step=_STEP) from None
        name = "__key_schema_id" if key else _CONFLUENT_HEADER
        if (header := properties.get(name)) is not None:
            # A driver gives a header as text if its bytes happen to be UTF-8.
            found = _confluent(header if isinstance(header, bytes) else str(header).encode())
            if not found:
                raise bad_format(name, "it holds no schema id", next_step=_STEP)
            return [Frame(found[0].id, body, found[0].data or FIRST_MESSAGE, confluent=True)]
    found = _confluent(body)
    if len(body) >= 9 and body[0] == 0x10:  # RocketMQ's id as Avro bytes
        found.append(Frame(int.from_bytes(body[1:9]), body[9:]))
    if len(body) >= 9 and body[0] < 0x20 and any(body[:4]):  # RocketMQ's id begins with a time before 2039
        found.append(Frame(int.from_bytes(body[:8]), body[8:]))
    if not found:
        raise bad_format("body", f"there is no schema id in it, nor a property {ID_PROPERTY}", next_step=_STEP)
    return found


def _confluent(data: bytes) -> list[Frame]:
    if len(data) >= 5 and data[0] == 0:
        return [Frame(int.from_bytes(data[1:5]), data[5:], confluent=True)]
    if len(data) >= 17 and data[0] == 1:
        return [Frame(str(UUID(bytes=data[1:17])), data[17:], confluent=True)]
    return []
