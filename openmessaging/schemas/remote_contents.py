"""Reads a whole registry through Confluent's API, with only the requests that every implementation of it has."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from typing import Any, TypeVar
from urllib.parse import quote

from openmessaging.model.errors import OMSRuntimeException, error
from openmessaging.schemas.confluent import IGNORED_SETTINGS, ConfluentSchema
from openmessaging.schemas.contents import Contents, Held, Progress
from openmessaging.schemas.errors import ErrorCode, RegistryError
from openmessaging.schemas.names import context_of
from openmessaging.schemas.state import GLOBAL, Settings

T = TypeVar("T")

_AT_ONCE = 4
_PAUSES = (0.25, 0.5, 1, 2, 4, 8, 16)
"""Seconds before each further attempt at a request. Hosted registries limit their rate."""
_NO_SUBJECT = "oms-schema-copy-probe"


class Reader:
    """One reading. `get` takes the type of the answer and a path."""

    def __init__(self, get: Callable[[Any, str], Awaitable[Any]]) -> None:
        self._get = get
        self._contents = Contents()

    async def read(self, also: Collection[str], progress: Progress) -> Contents:
        """See `ManagedRegistry.contents`."""
        listed = set(await self._get(list[str], "/subjects?deleted=true"))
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
        return self._contents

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
        numbers = await self._optional(list[int], f"{path}?deleted=true") or []
        live = set(await self._optional(list[int], path) or ())
        for number in numbers:
            found = await self._patiently(ConfluentSchema, f"{path}/{number}?deleted=true")
            if not found.id or found.id < 0:
                step = "Give the URL of a registry with Confluent's API"
                raise error(10000, f"version {number} of {subject} has no id", next_step=step)
            self._contents.versions[subject, number] = Held(found.id, found.definition, number not in live, found.guid)

    async def _settings(self, subject: str) -> Settings:
        segment = subject and f"/{quote(subject, safe='')}"
        config = await self._optional(dict[str, Any], f"/config{segment}") or {}
        compatibility = config.pop("compatibilityLevel", None)
        if others := sorted(name for name, value in config.items() if value and name not in IGNORED_SETTINGS):
            self._contents.unsupported[subject] = others
        mode = await self._optional(dict[str, Any], f"/mode{segment}") or {}
        return Settings(compatibility, mode.get("mode"))

    async def _optional(self, kind: type[T], path: str) -> T | None:
        try:
            return await self._patiently(kind, path)
        except RegistryError as failure:
            if str(failure.error_code).startswith("404") or failure.error_code == ErrorCode.INVALID_SUBJECT:
                return None
            raise

    async def _patiently(self, kind: type[T], path: str) -> T:
        pauses = list(_PAUSES)
        while True:
            try:
                answer: T = await self._get(kind, path)
            except OMSRuntimeException as failure:
                if not failure.retryable or not pauses:
                    raise
                await asyncio.sleep(pauses.pop(0))
            else:
                return answer
