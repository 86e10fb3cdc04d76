"""The client for an HTTP URL. It speaks Confluent's API, which `oms serve` and other registries have."""

# ruff: noqa: D102 - `Registry` documents the methods

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any
from urllib.parse import quote
from weakref import WeakValueDictionary

import msgspec

from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.schemas.confluent import (
    MEDIA_TYPE,
    ConfluentConfig,
    ConfluentMaxId,
    ConfluentMode,
    ConfluentSchema,
    ConfluentVerdict,
)
from openmessaging.schemas.contents import Contents, ManagedRegistry, Place, Progress, VersionContents
from openmessaging.schemas.definition import Definition, Registered, SchemaId
from openmessaging.schemas.endpoint import Endpoint
from openmessaging.schemas.errors import ErrorCode, RegistryError, refusal
from openmessaging.schemas.names import canonical
from openmessaging.schemas.registry import SchemaCache
from openmessaging.schemas.remote_contents import Reader

_caches: WeakValueDictionary[tuple[str, str], SchemaCache] = WeakValueDictionary()
"""Shared by the open clients that have the same URL and credentials."""


class RemoteRegistry(ManagedRegistry):
    """The registry at an HTTP URL."""

    def __init__(self, url: str, attributes: Mapping[str, Any]) -> None:
        self._endpoint = Endpoint(url, attributes, MEDIA_TYPE)
        super().__init__(_caches.setdefault((self._endpoint.url, self._endpoint.authorization), SchemaCache()))

    async def register(self, subject: str, definition: Definition) -> Registered:
        await self._call(object, "POST", f"/subjects{_segment(subject)}/versions", ConfluentSchema.of(definition))
        return await self.lookup(subject, definition)  # other registries answer with the id alone

    async def lookup(self, subject: str, definition: Definition) -> Registered:
        return await self._version("POST", f"/subjects{_segment(subject)}", ConfluentSchema.of(definition))

    async def check(self, subject: str, definition: Definition) -> list[str]:
        path = f"/compatibility/subjects{_segment(subject)}/versions?verbose=true"
        try:
            verdict = await self._call(ConfluentVerdict, "POST", path, ConfluentSchema.of(definition))
        except RegistryError as failure:
            if failure.error_code != ErrorCode.NO_SUBJECT:
                raise
            return []
        return [] if verdict.is_compatible else verdict.messages or ["the registry gives no reason"]

    async def get(self, subject: str, version: int | None = None, *, deleted: bool = False) -> Registered:
        path = f"/subjects{_segment(subject)}/versions/{'latest' if version is None else version}"
        return await self._version("GET", f"{path}?deleted=true" if deleted else path)

    async def definition(self, schema_id: SchemaId) -> Definition:
        path = f"/schemas/ids/{schema_id}" if isinstance(schema_id, int) else f"/schemas/guids/{quote(schema_id, '')}"
        return (await self._call(ConfluentSchema, "GET", path)).definition

    async def subjects(self) -> list[str]:
        return await self._call(list[str], "GET", "/subjects")

    async def versions(self, subject: str) -> list[int]:
        return await self._call(list[int], "GET", f"/subjects{_segment(subject)}/versions")

    async def delete(self, subject: str, version: int | None = None, *, permanent: bool = False) -> list[int]:
        query = "?permanent=true" if permanent else ""
        if version is None:
            return await self._call(list[int], "DELETE", f"/subjects{_segment(subject)}{query}")
        return [await self._call(int, "DELETE", f"/subjects{_segment(subject)}/versions/{version}{query}")]

    async def compatibility(self, subject: str | None = None) -> str:
        config = await self._call(ConfluentConfig, "GET", f"/config{_segment(subject)}?defaultToGlobal=true")
        return config.compatibility_level

    async def set_compatibility(self, subject: str | None, mode: str) -> None:
        await self._call(object, "PUT", f"/config{_segment(subject)}", {"compatibility": mode})

    async def reset_compatibility(self, subject: str) -> None:
        await self._call(object, "DELETE", f"/config{_segment(subject)}")

    async def mode(self, subject: str | None = None) -> str:
        return (await self._call(ConfluentMode, "GET", f"/mode{_segment(subject)}?defaultToGlobal=true")).mode

    async def set_mode(self, subject: str | None, mode: str | None) -> None:
        if mode is None:
            await self._call(object, "DELETE", f"/mode{_segment(subject)}")
        else:
            await self._call(object, "PUT", f"/mode{_segment(subject)}?force=true", ConfluentMode(mode))

    async def contents(self, also: Collection[str], progress: Progress) -> Contents:
        return await Reader(lambda kind, path: self._call(kind, "GET", path)).read(also, progress)

    async def unlisted(self, contents: Contents) -> list[int]:
        return await Reader(lambda kind, path: self._call(kind, "GET", path)).unlisted(contents)

    async def reserve(self, max_id: int) -> None:
        try:
            await self._call(ConfluentMaxId, "PUT", "/schemas/max-id", ConfluentMaxId(max_id))
        except OMSRuntimeException as failure:
            if failure.code != Code.CANNOT_BUILD_AN_ACCESS_POINT:
                raise
            raise refusal(ErrorCode.NOT_PERMITTED, f"{self._endpoint.url} cannot reserve ids") from failure

    async def import_version(self, place: Place, held: VersionContents) -> None:
        body = ConfluentSchema.of(held.definition, version=place[1], id=held.id, guid=held.guid)
        await self._call(object, "POST", f"/subjects{_segment(place[0])}/versions", body)

    async def _version(self, method: str, path: str, body: object = None) -> Registered:
        found = await self._call(ConfluentSchema, method, path, body)
        if found.subject is None or found.version is None or found.id is None:
            raise self._no_registry("a version lacks its subject, number or id")
        return Registered(found.subject, found.version, found.id, found.definition)

    async def _call[T](self, kind: type[T], method: str, path: str, body: object = None) -> T:
        status, _, document = await self._endpoint.request(method, path, body)
        if status == 200 and document is not None:
            try:
                return msgspec.convert(document, kind)
            except msgspec.ValidationError as cause:
                raise self._no_registry(str(cause)) from cause
        fields = document if isinstance(document, dict) else {}
        message = str(fields.get("message") or fields.get("detail") or f"status {status}")
        if status in (401, 403):
            raise error(1000 + status, f"{self._endpoint.url}: {message}")
        if status >= 500 or status in (307, 408, 429):
            raise error(Code.SERVICE_NOT_AVAILABLE, f"{self._endpoint.url}: {message}")
        if not isinstance(fields.get("error_code"), int):
            raise self._no_registry(message)
        raise refusal(ErrorCode.INCOMPATIBLE if status == 409 else fields["error_code"], message)

    def _no_registry(self, why: str) -> OMSRuntimeException:
        reason = f"{self._endpoint.url} does not answer like a schema registry: {why}"
        return error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step="Give the URL under which /subjects is found")


def _segment(subject: str | None) -> str:
    return "" if subject is None else f"/{quote(canonical(subject), safe='')}"
