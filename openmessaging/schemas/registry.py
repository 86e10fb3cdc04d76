"""The interface of a schema registry's clients."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from typing import Self

from openmessaging.schemas import formats
from openmessaging.schemas.definition import Definition, Registered, SchemaId
from openmessaging.schemas.formats import Schema
from openmessaging.schemas.formats.limits import MAX_REFERENCES


class SchemaCache(dict[SchemaId, Schema]):
    """Parsed schemas by id. An id never changes its meaning, so nothing expires."""

    def __init__(self) -> None:
        self.locks: dict[asyncio.AbstractEventLoop, asyncio.Lock] = {}


class Registry(ABC):
    """A client of a schema registry, made by `connect`.

    Its methods raise `RegistryError` for a refusal, and an `OMSRuntimeException` that is `retryable` while the registry
    is down.
    """

    def __init__(self, cache: SchemaCache) -> None:
        self.cache = cache

    @abstractmethod
    async def register(self, subject: str, definition: Definition) -> Registered:
        """Add a compatible schema as a subject's next version, or return the version that has it already."""

    @abstractmethod
    async def lookup(self, subject: str, definition: Definition) -> Registered:
        """Return the version of a subject that has a schema."""

    @abstractmethod
    async def check(self, subject: str, definition: Definition) -> list[str]:
        """Return the reasons why a schema is incompatible with a subject, each with path and rule."""

    @abstractmethod
    async def get(self, subject: str, version: int | None = None, *, deleted: bool = False) -> Registered:
        """Return a version of a subject, by default the latest. With `deleted`, it may be soft-deleted."""

    @abstractmethod
    async def definition(self, schema_id: SchemaId) -> Definition:
        """Return the definition that has an id or a GUID."""

    @abstractmethod
    async def subjects(self) -> list[str]:
        """List the subjects."""

    @abstractmethod
    async def versions(self, subject: str) -> list[int]:
        """List the versions of a subject."""

    @abstractmethod
    async def delete(self, subject: str, version: int | None = None, *, permanent: bool = False) -> list[int]:
        """Soft-delete a version or a whole subject, and return the versions. Their ids still decode messages.

        With `permanent`, remove what was soft-deleted before.
        """

    @abstractmethod
    async def compatibility(self, subject: str | None = None) -> str:
        """Return the compatibility mode that applies to a subject, or the registry's default."""

    @abstractmethod
    async def set_compatibility(self, subject: str | None, mode: str) -> None:
        """Set the compatibility mode of a subject, or for None the registry's default."""

    async def schema(self, schema_id: SchemaId) -> Schema:
        """Return the parsed schema that has an id or a GUID. It is looked up once, however many tasks ask."""
        cache = self.cache
        if schema_id not in cache:
            async with cache.locks.setdefault(asyncio.get_running_loop(), asyncio.Lock()):
                if schema_id not in cache:
                    cache[schema_id] = await self.parse(await self.definition(schema_id))
        return cache[schema_id]

    async def parse(self, definition: Definition) -> Schema:
        """Parse a definition with the registered schemas that it refers to. Its `flaws` are not refused."""
        texts: dict[str, str] = {}
        pending = list(definition.references)
        for reference in pending:
            if reference.name not in texts and len(texts) <= MAX_REFERENCES:
                used = (await self.get(reference.subject, reference.version, deleted=True)).definition
                texts[reference.name] = used.text
                pending += used.references
        return await asyncio.to_thread(formats.parse, definition.format, definition.text, texts, strict=False)

    async def close(self) -> None:
        """Release the cache, and the connection if `connect` made one."""
        self.cache = SchemaCache()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
