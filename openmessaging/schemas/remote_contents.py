"""Reads a whole registry through Confluent's API, and relies only on what every implementation of it has."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from itertools import islice
from typing import Any
from urllib.parse import quote

from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.schemas.confluent import IGNORED_SETTINGS, ConfluentMaxId, ConfluentSchema
from openmessaging.schemas.contents import Contents, Progress, VersionContents
from openmessaging.schemas.errors import ErrorCode, RegistryError
from openmessaging.schemas.names import context_of
from openmessaging.schemas.state import GLOBAL, MAX_ID, Settings
from openmessaging.system.attempts import Attempts

_AT_ONCE = 4
_PATIENCE = 32.0
"""Seconds for which a request is repeated while the registry is busy or unavailable."""
_NO_SUBJECT = "oms-schema-copy-probe"
_SHORT = 10
"""A list with fewer items is taken as whole."""
_USUAL_CAP = 1000
"""The subjects that Apicurio lists by default."""
_GAPS = 200
"""The number of unlisted ids that are probed, from the highest down."""
_MISSES = 20
"""Unknown ids or versions in a row that end a search above the highest listed one."""
_BEYOND = 10_000
"""The limit on ids that such a search finds."""


def _is_refusal(failure: OMSRuntimeException) -> bool:
    return isinstance(failure, RegistryError) or failure.code in (Code.CANNOT_BUILD_AN_ACCESS_POINT, Code.FORBIDDEN)


class Reader:
    """Reads the contents of a registry once. `get` takes the type of the answer and a path."""

    def __init__(self, get: Callable[[Any, str], Awaitable[Any]]) -> None:
        self._get = get
        self._contents = Contents()

    async def read(self, also: Collection[str], progress: Progress) -> Contents:
        """See `ManagedRegistry.contents`."""
        path = "/subjects?deleted=true"
        listed = await self._whole(list[str], path, await self._get(list[str], path))
        defaults = await self._settings(GLOBAL)
        defaults = Settings(defaults.compatibility or "BACKWARD", defaults.mode or "READWRITE")
        implied = self._contents.implied = await self._implied(defaults)
        contexts = {f":{context}:" for subject in listed if (context := context_of(subject)[0]) not in ("", ".")}
        pending = sorted({*listed, *contexts, *also} - {GLOBAL})
        total, done = len(pending), 0

        async def work() -> None:
            nonlocal done
            while pending:
                if (subject := pending.pop()) in listed:
                    await self._versions(subject)
                own = await self._settings(subject)
                self._contents.settings[subject] = Settings(
                    None if own.compatibility == implied.compatibility else own.compatibility,
                    None if own.mode == implied.mode else own.mode,
                )
                progress(done := done + 1, total)

        try:
            async with asyncio.TaskGroup() as tasks:
                for _ in range(_AT_ONCE):
                    tasks.create_task(work())
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None
        self._contents.settings[GLOBAL] = defaults
        await self._max_ids()
        self._contents.cut_short = len(listed) == _USUAL_CAP and not self._contents.max_ids
        return self._contents

    async def unlisted(self, contents: Contents) -> list[int]:
        """See `ManagedRegistry.unlisted`. Lists leave out what is beyond a cap, and what the user may not see."""

        async def has(schema_id: int, if_denied: bool) -> bool:
            try:
                await self._patiently(ConfluentSchema, f"/schemas/ids/{schema_id}")
            except OMSRuntimeException as failure:
                if not _is_refusal(failure):
                    raise
                return if_denied and failure.code == Code.FORBIDDEN
            return True

        # A denial tells of a schema only if an id without one is not denied too.
        if_denied = not await has(MAX_ID, True)
        known, last = {held.id for held in contents.versions.values()}, contents.within(".").max_id
        gaps = islice((each for each in range(last, 0, -1) if each not in known), _GAPS)
        found, schema_id = [each for each in gaps if await has(each, if_denied)], last
        while "." not in contents.max_ids and schema_id < min(last + _MISSES, MAX_ID) and len(found) < _BEYOND:
            if (schema_id := schema_id + 1) in known:
                last = schema_id
            elif await has(schema_id, if_denied):
                found.append(last := schema_id)
        return sorted(found)

    async def _whole[T](self, kind: type[list[T]], path: str, page: list[T]) -> set[T]:
        """A list with its further pages. A registry that knows no `offset` repeats the first."""
        items = set(page)
        while len(page) >= _SHORT:
            page = await self._if_offered(kind, f"{path}{'&' if '?' in path else '?'}offset={len(items)}") or []
            if items.issuperset(page):
                break
            items.update(page)
        return items

    async def _max_ids(self) -> None:
        versions = sorted(self._contents.versions.items(), key=lambda item: -item[1].id)
        samples = {context_of(subject)[0] or ".": (subject, held.id) for (subject, _), held in versions}
        paths = {".": "/schemas/max-id"}  # only this project's server has it
        for context, (subject, schema_id) in samples.items():
            within = "" if context == "." else f"&subject={quote(subject, safe='')}"
            paths[context] = f"/schemas/ids/{schema_id}?fetchMaxId=true{within}"
        for context, path in paths.items():
            if told := await self._if_offered(ConfluentMaxId, path):
                self._contents.max_ids[context] = told.max_id

    async def _implied(self, defaults: Settings) -> Settings:
        """The defaults that the registry passes off as a subject's own settings, as Karapace does with the mode."""
        compatibility = (await self._settings(_NO_SUBJECT)).compatibility
        self._contents.unsupported.pop(_NO_SUBJECT, None)
        try:
            await self._patiently(object, f"/mode/{_NO_SUBJECT}")
        except RegistryError as failure:
            if failure.error_code == ErrorCode.NO_OWN_MODE:
                return Settings(compatibility)
        return Settings(compatibility, defaults.mode)

    async def _versions(self, subject: str) -> None:
        path = f"/subjects/{quote(subject, safe='')}/versions"
        # In this order, a version that is registered meanwhile is not taken for a deleted one.
        numbers, live = [
            await self._whole(list[int], each, await self._optional(list[int], each) or [])
            for each in (f"{path}?deleted=true", path)
        ]
        if len(numbers) >= _SHORT:
            await self._add_later(path, numbers, live)
        for number in sorted(numbers):
            found = await self._patiently(ConfluentSchema, f"{path}/{number}?deleted=true")
            if not found.id or found.id < 0:
                step = "Give the URL of a registry with Confluent's API"
                raise error(
                    Code.CANNOT_BUILD_AN_ACCESS_POINT, f"version {number} of {subject} has no id", next_step=step
                )
            self._contents.versions[subject, number] = VersionContents(
                found.id, found.definition, number not in live, found.guid
            )

    async def _add_later(self, path: str, numbers: set[int], live: set[int]) -> None:
        """Add the versions beyond the end of lists that have a cap and no pages."""
        latest = await self._optional(ConfluentSchema, f"{path}/latest")
        newest, number = (latest and latest.version) or 0, max(numbers)
        # Numbers are missing where versions were deleted permanently.
        end = max(number, min(newest, number + _BEYOND)) + 1
        while (number := number + 1) <= min(end, MAX_ID):
            if await self._optional(ConfluentSchema, f"{path}/{number}?deleted=true"):
                numbers.add(number)
                end = max(end, number + _MISSES)
        numbers.update([newest] if newest else [])
        last_live = max(live, default=0)
        for number in sorted(each for each in numbers if last_live < each <= newest):
            if (found := await self._optional(ConfluentSchema, f"{path}/{number}")) and not found.deleted:
                live.add(number)

    async def _settings(self, subject: str) -> Settings:
        segment = subject and f"/{quote(subject, safe='')}"
        config = await self._optional(dict[str, Any], f"/config{segment}") or {}
        compatibility = config.pop("compatibilityLevel", None)
        if others := sorted(name for name, value in config.items() if value and name not in IGNORED_SETTINGS):
            self._contents.unsupported[subject] = others
        mode = await self._optional(dict[str, Any], f"/mode{segment}") or {}
        return Settings(compatibility, mode.get("mode"))

    async def _optional[T](self, kind: type[T], path: str) -> T | None:
        try:
            return await self._patiently(kind, path)
        except RegistryError as failure:
            if str(failure.error_code).startswith("404") or failure.error_code == ErrorCode.INVALID_SUBJECT:
                return None
            raise

    async def _if_offered[T](self, kind: type[T], path: str) -> T | None:
        """Ask for what not every registry has: None for any refusal, and for another kind of answer."""
        try:
            return await self._patiently(kind, path)
        except OMSRuntimeException as failure:
            if _is_refusal(failure):
                return None
            raise

    async def _patiently[T](self, kind: type[T], path: str) -> T:
        attempts = Attempts(_PATIENCE, first=0.25, longest=16.0)
        while True:
            try:
                answer: T = await self._get(kind, path)
            except OMSRuntimeException as failure:
                if not failure.retryable or not await attempts.pause():
                    raise
            else:
                return answer
