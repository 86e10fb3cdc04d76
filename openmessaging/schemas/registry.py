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
    """A client of a schema registry. Create one with `connect`.

    Every method raises `RegistryError` if the registry refuses the request. While the registry is down, the methods
    raise an `OMSRuntimeException` that is `retryable`.
    """

    def __init__(self, cache: SchemaCache) -> None:
        self.cache = cache

    @abstractmethod
    async def register(self, subject: str, definition: Definition) -> Registered:
        """Register a schema as the next version of a subject.

        Args:
            subject: The name of the subject, usually `subject_of(queue)`.
            definition: The schema.

        Returns:
            The new version, or the existing version if the subject already has this schema.

        Raises:
            RegistryError: The schema is invalid (`ErrorCode.INVALID_SCHEMA`), or is incompatible with the subject
                (`ErrorCode.INCOMPATIBLE`).
        """

    @abstractmethod
    async def lookup(self, subject: str, definition: Definition) -> Registered:
        """Find the version of a subject that has this schema.

        Raises:
            RegistryError: The subject does not exist, or does not have the schema. The error's `missing` is true.
        """

    @abstractmethod
    async def check(self, subject: str, definition: Definition) -> list[str]:
        """Check whether a schema is compatible with a subject, without registering it.

        Returns:
            The incompatibilities, each with its path and rule. The list is empty if the schema is compatible.
        """

    @abstractmethod
    async def get(self, subject: str, version: int | None = None, *, deleted: bool = False) -> Registered:
        """Return one version of a subject.

        Args:
            subject: The name of the subject.
            version: The number of the version, from 1. Default: the latest version.
            deleted: Whether a soft-deleted version may be returned. Default: False.

        Raises:
            RegistryError: The subject or the version does not exist. The error's `missing` is true.
        """

    @abstractmethod
    async def definition(self, schema_id: SchemaId) -> Definition:
        """Return the definition with this id or GUID."""

    @abstractmethod
    async def subjects(self) -> list[str]:
        """List the subjects."""

    @abstractmethod
    async def versions(self, subject: str) -> list[int]:
        """List the versions of a subject."""

    @abstractmethod
    async def delete(self, subject: str, version: int | None = None, *, permanent: bool = False) -> list[int]:
        """Delete one version of a subject, or the whole subject.

        By default this is a soft delete: messages that carry the ids of the deleted schemas can still be decoded.

        Args:
            subject: The name of the subject.
            version: The number of the version. Default: all versions.
            permanent: Whether to permanently remove versions that were soft-deleted before. Default: False.

        Returns:
            The numbers of the deleted versions.
        """

    @abstractmethod
    async def compatibility(self, subject: str | None = None) -> str:
        """Return the compatibility mode of a subject, or the registry's default mode if `subject` is None."""

    @abstractmethod
    async def set_compatibility(self, subject: str | None, mode: str) -> None:
        """Set the compatibility mode of a subject, or the registry's default mode.

        Args:
            subject: The name of the subject, or None to set the default.
            mode: The compatibility mode, such as `BACKWARD`, `FORWARD`, `FULL` or `NONE`.
        """

    async def schema(self, schema_id: SchemaId) -> Schema:
        """Return the parsed schema with this id or GUID. Concurrent calls for one schema share a single lookup."""
        cache = self.cache
        if schema_id not in cache:
            async with cache.locks.setdefault(asyncio.get_running_loop(), asyncio.Lock()):
                if schema_id not in cache:
                    cache[schema_id] = await self.parse(await self.definition(schema_id))
        return cache[schema_id]

    async def parse(self, definition: Definition) -> Schema:
        """Parse a definition together with the registered schemas that it refers to.

        Flaws in the definition do not raise an error. They are listed in the result's `flaws`.
        """
        texts: dict[str, str] = {}
        pending = list(definition.references)
        for reference in pending:
            if reference.name not in texts and len(texts) <= MAX_REFERENCES:
                used = (await self.get(reference.subject, reference.version, deleted=True)).definition
                texts[reference.name] = used.text
                pending += used.references
        return await asyncio.to_thread(formats.parse, definition.format, definition.text, texts, strict=False)

    async def close(self) -> None:
        """Release the cache. If `connect` opened a connection, close that too."""
        self.cache = SchemaCache()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
