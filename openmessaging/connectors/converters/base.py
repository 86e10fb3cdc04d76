"""The base class of converters, which maps all of a record but its data to a message's key and properties."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from hashlib import sha256
from typing import Any

from openmessaging.connectors.captured import DELETED, MIGRATIONS, from_tombstone
from openmessaging.connectors.migrations import with_first_names
from openmessaging.model.formats.value_text import to_text
from openmessaging.model.headers import MAX_STRING_BYTES
from openmessaging.records import typed_json
from openmessaging.records.compact import pack, unpack
from openmessaging.records.record import Record
from openmessaging.records.schema_text import read_schema, write_schema

SCHEMA = "connect.schema"
TYPES = "connect.types"
TIMESTAMP = "connect.timestamp"
OPERATION = "connect.operation"
KEY = "connect.key"
"""The key as JSON, if it does not fit the message's key, which is then its hash."""
KEY_TYPES = "connect.key.types"
"""Set if the key is JSON: the description of its types, or `json` if it needs none."""
KEY_SCHEMA = "connect.key.schema"
ABSENT = "connect.absent"
"""The columns that a captured change leaves out, in a format that would read them as null."""

_RESERVED = frozenset((ABSENT, SCHEMA, TYPES, TIMESTAMP, OPERATION, KEY, KEY_TYPES, KEY_SCHEMA))
_ESCAPE = "connect-ext-"
"""Precedes an extension with a reserved name. RocketMQ Connect puts it before all extensions."""
_OPERATIONS = ("create", "update", "delete", "truncate")


class SchemaNeeded(Exception):
    """A converter has to ask the registry first: await `fetch()`, then repeat the call.

    This happens once for each schema, and keeps `await` out of the path of every other record.
    """

    def __init__(self, fetch: Callable[[], Awaitable[None]]) -> None:
        super().__init__("the converter needs a schema from the registry")
        self.fetch = fetch


class Converter(ABC):
    """Converts between records and messages.

    A subclass implements `write` and `read`, which convert between a record's data and a message's body. This class
    maps the key, the timestamp, the operation and the extensions.
    """

    @abstractmethod
    def write(self, record: Record, queue: str, properties: dict[str, str], /) -> bytes:
        """Return the message body for a record.

        Args:
            record: The record to write.
            queue: The queue that the message goes to.
            properties: The message's properties. Add anything that `read` will need.
        """

    @abstractmethod
    def read(self, body: bytes, queue: str, properties: Mapping[str, Any], /) -> Record:
        """Return a record with the data of a message body, and with its schema if that is known.

        Args:
            body: The message's body.
            queue: The queue that the message came from.
            properties: The message's properties, including those that `write` added.
        """

    def read_key(self, record: Record) -> None:  # noqa: B027
        """Convert a record's key that arrived as a string, in place. By default, the key stays a string."""

    async def close(self) -> None:  # noqa: B027
        """Release the converter's connections."""

    def encode(self, record: Record, queue: str) -> tuple[bytes, str | None, dict[str, str] | None]:
        """Return the body, the key and the properties of the message for a record.

        Raises:
            ValueError: The record cannot be written in this format.
            SchemaNeeded: The registry has to be asked first. Await the exception's `fetch()`, then repeat the call.
        """
        properties: dict[str, str] = {}
        if record.extensions:
            for name, value in record.extensions.items():
                properties[_ESCAPE + name if name in _RESERVED or name.startswith(_ESCAPE) else name] = value
        body = self.write(record, queue, properties)
        key = record.key
        if key is not None and not (type(key) is str and _is_message_key(key)):
            key = _write_key(key, properties)
        if record.key_schema is not None:
            properties[KEY_SCHEMA] = write_schema(record.key_schema)
        if record.timestamp is not None:
            if not isinstance(record.timestamp, int):
                raise ValueError(f"the timestamp is a {type(record.timestamp).__name__}. Give milliseconds as an int")
            properties[TIMESTAMP] = str(record.timestamp)
        if record.operation is not None:
            properties[OPERATION] = _operation(record.operation)
        return body, key, properties or None

    def decode(self, body: bytes, key: str | None, properties: Mapping[str, Any] | None, queue: str) -> Record:
        """The record of a message from any producer, without its position. Raises ValueError or SchemaNeeded."""
        if not body and properties and DELETED in properties:
            body, properties = from_tombstone(properties)
            key = None if properties.get(OPERATION) == "truncate" else key
        record = self.read(body, queue, properties or {})
        record.key = key
        record.queue = queue
        if properties:
            for name, value in properties.items():
                if name not in _RESERVED:
                    if record.extensions is None:
                        record.extensions = {}
                    record.extensions[name.removeprefix(_ESCAPE)] = value if type(value) is str else to_text(value)[1]
                elif name == KEY_TYPES:
                    parsed = unpack(properties[KEY]) if KEY in properties else typed_json.loads((key or "").encode())
                    record.key = parsed if value == "json" else typed_json.restore(parsed, value)
                elif name == KEY_SCHEMA:
                    record.key_schema = read_schema(value)
                elif name == TIMESTAMP:
                    record.timestamp = int(value)
                elif name == OPERATION:
                    record.operation = _operation(value)
        if key is not None and record.key is key:
            self.read_key(record)
        return record


def _operation(value: Any) -> Any:
    if value not in _OPERATIONS:
        raise ValueError(f"the operation is {value!r}. Use create, update, delete or truncate")
    return value


def _is_message_key(text: str) -> bool:
    return text.isprintable() and 0 < len(text.encode()) <= MAX_STRING_BYTES


def _write_key(key: Any, properties: dict[str, str]) -> str:
    body, types = typed_json.dumps(key)
    properties[KEY_TYPES] = types or "json"
    if MIGRATIONS in properties and isinstance(key, dict):
        # A row keeps its message key when a column is renamed, so that a later change still replaces it.
        first = with_first_names(key, properties[MIGRATIONS])
        if list(first) != list(key):
            properties[KEY] = pack(typed_json.plain(key))
            body = typed_json.dumps(first)[0]

    text = body.decode()
    if _is_message_key(text):
        return text
    properties[KEY] = pack(typed_json.plain(key))
    return sha256(body).hexdigest()
