"""Encodes values with a registered schema, and decodes messages with the schema that they name."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, Self

from openmessaging.model.errors import bad_argument, bad_format
from openmessaging.schemas.definition import Definition
from openmessaging.schemas.errors import RegistryError
from openmessaging.schemas.formats import Schema
from openmessaging.schemas.framing import FIRST_MESSAGE, ID_PROPERTY, MESSAGE_PROPERTY, frames
from openmessaging.schemas.registry import Registry
from openmessaging.schemas.state import MAX_ID

Framing = Literal["property", "confluent"]


class Serializer:
    """An encoder of values for one schema.

    Create one with `open`. After that, the serializer does not contact the registry.

    ```python
    serializer = await Serializer.open(registry, subject_of("orders"))
    body, properties = serializer.encode({"id": 1})
    ```
    """

    def __init__(self, schema_id: int, schema: Schema, framing: Framing) -> None:
        self.id = schema_id
        self.schema = schema
        self._prefix = b""
        self._properties: dict[str, Any] = {}
        if framing == "property":
            self._properties[ID_PROPERTY] = str(schema_id)
            if schema.message_indexes not in (b"", FIRST_MESSAGE):
                self._properties[MESSAGE_PROPERTY] = schema.message_indexes.hex()
        elif schema_id > MAX_ID:
            raise bad_argument(f"the id {schema_id} is too large for Confluent's framing", next_step="Use `property`")
        else:
            self._prefix = b"\0" + schema_id.to_bytes(4) + schema.message_indexes

    @classmethod
    async def open(
        cls,
        registry: Registry,
        subject: str,
        definition: Definition | None = None,
        *,
        framing: Framing = "property",
        register: bool = True,
        message: str | None = None,
    ) -> Self:
        """Create a serializer for a schema of a subject.

        Args:
            registry: The client of the registry.
            subject: The name of the subject, usually `subject_of(queue)`.
            definition: The schema. Default: the subject's latest version.
            framing: Where a message carries the schema id. `"property"` puts it in the property `schema.id`, and
                `"confluent"` puts it at the start of the body. Default: `"property"`.
            register: Whether to register the schema if the subject does not have it. Default: True.
            message: The name of a Protobuf message. Default: the first message in the file.

        Raises:
            RegistryError: The registry refuses the schema, or does not have it.
        """
        if framing not in ("property", "confluent"):
            raise bad_argument(f"unknown framing {framing!r}", next_step="Use `property` or `confluent`")
        if definition is None:
            found = await registry.get(subject)
        else:
            found = await (registry.register if register else registry.lookup)(subject, definition)
        schema = registry.cache[found.id] = registry.cache.get(found.id) or await registry.parse(found.definition)
        if message is not None:
            schema = schema.message(message)
        return cls(found.id, schema, framing)

    def encode(self, value: Any) -> tuple[bytes, dict[str, Any]]:
        """Encode a value.

        Returns:
            The body and the properties of the message to send.

        Raises:
            OMSMessageFormatException: The value does not fit the schema (`ErrorKind.BAD_MESSAGE`).
        """
        data = self.schema.encode(value)
        if self._prefix and self.schema.is_bytes:
            data = data[next(end for end, byte in enumerate(data, 1) if byte < 0x80) :]  # the length is a varint
        return self._prefix + data, self._properties.copy()


class SchemaNotCached(Exception):
    """`Deserializer.decode_cached` needs a schema that `Deserializer.fetch` has not looked up yet."""


class Deserializer:
    """A decoder of messages that carry a schema id.

    It reads messages from the serializers of this library, of Confluent and of RocketMQ.

    Args:
        registry: The registry that the producers use.
        reader: The schema to convert values to, from `Registry.parse`. By default, values are returned as they were
            written.
        key: Whether it decodes Kafka keys, whose schema id is in a different header from that of bodies. Default:
            False.
    """

    def __init__(self, registry: Registry, reader: Schema | None = None, *, key: bool = False) -> None:
        self._registry = registry
        self._reader = reader
        self._key = key

    async def decode(self, body: bytes, properties: Mapping[str, Any] | None = None) -> Any:
        """Decode a message, and return its value. The schema is fetched from the registry if necessary.

        Args:
            body: The body of the message.
            properties: The properties of the message, which may hold the schema id.

        Raises:
            OMSMessageFormatException: The body is invalid, or the schema id is missing or unknown
                (`ErrorKind.BAD_MESSAGE`).
        """
        try:
            return self.decode_cached(body, properties)[1]
        except SchemaNotCached:
            pass
        await self.fetch(body, properties)
        return self.decode_cached(body, properties)[1]

    def decode_cached(self, body: bytes, properties: Mapping[str, Any] | None = None) -> tuple[Schema, Any]:
        """Decode a message without contacting the registry. Use this in code that cannot await.

        Returns:
            The writer's schema and the value.

        Raises:
            SchemaNotCached: The schema has not been fetched yet. Call `fetch`, and try again.
        """
        for schema_id, data, indexes, confluent in frames(body, properties, self._key):
            schema = self._registry.cache.get(schema_id)
            if schema is not None:
                if confluent and schema.is_bytes:
                    data = schema.encode(data)
                elif indexes is None:
                    schema, data = schema.split_indexes(data)
                else:
                    schema, _ = schema.split_indexes(indexes)
                return schema, self._value(schema, data)
        raise SchemaNotCached

    def _value(self, written: Schema, data: bytes) -> Any:
        if self._reader is None:
            return written.decode(data)

        return self._reader.decode(data, written)

    async def fetch(self, body: bytes, properties: Mapping[str, Any] | None = None) -> None:
        """Fetch the schema of a message from the registry, so that `decode_cached` can use it.

        Raises:
            OMSMessageFormatException: The schema is unknown (`ErrorKind.BAD_MESSAGE`).
        """
        found = frames(body, properties, self._key)
        for frame in found:
            try:
                await self._registry.schema(frame.id)
                return
            except RegistryError as failure:
                if not failure.missing and failure.error_code != 404:  # the answer of others to an id of 64 bits
                    raise
        step = "Check that the producer uses this registry"
        raise bad_format("body", f"the registry has no schema with the id {found[0].id}", next_step=step)
