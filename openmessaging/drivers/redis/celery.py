"""Finds the keys that a Celery on the same database needs, so that no stream takes their place.

Celery's queue is a list under the queue's name, as our stream is. Redis deletes an empty list, so the key looks free
whenever Celery has caught up. What remains is the set `_kombu.binding.EXCHANGE`. Each of its members is a routing key,
a pattern and a queue, joined by a separator.

Source: kombu 5.7, `kombu/transport/redis.py`.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from time import monotonic

from openmessaging.drivers.redis.connection import Connection
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument

_BINDING = "_kombu.binding."
_SEPARATOR = "\x06\x16"
_USUAL_EXCHANGES = ("celery", "default", "tasks")
_CONTROL_EXCHANGES = (".pidbox", "celeryev")
"""The suffixes of exchanges that bind only generated names, and can have very many."""
_BOOKKEEPING = ("unacked", "unacked_index", "unacked_mutex")
"""The keys in which every Celery keeps the messages that its workers hold."""
_MAX_PAGES = 40
"""The most SCAN calls of one search on each master, so that a huge database does not hold up a start."""
_SEARCH_KEPT = 60.0
"""Seconds for which the search of a large database is reused."""

Scan = Callable[[str, str, int], Awaitable[tuple[set[str], bool]]]
"""Takes a type, a pattern and the most pages. Returns the keys found, and whether it has seen all."""


class CeleryBindings:
    """Reads Celery's bindings, as far as the account's rights allow."""

    def __init__(self, connection: Connection, scan: Scan) -> None:
        self._connection = connection
        self._scan = scan
        self._searched: set[str] = set()
        self._search_again_at = 0.0

    async def find(self, keys: list[str]) -> dict[str, str]:
        """Map those of `keys` that Celery uses to a set of bindings that shows it."""
        used: dict[str, str] = {}
        for binding in sorted(await self._binding_keys(keys)):
            if binding.endswith(_CONTROL_EXCHANGES):
                continue

            prefix, _, exchange = binding.partition(_BINDING)  # the prefix is Celery's `global_keyprefix`
            for name in await self._names_in(binding, exchange):
                used[prefix + name] = binding

        return {key: used[key] for key in keys if key in used}

    async def check_free(self, key: str) -> None:
        """Raise `Code.BAD_PARAMETER` if Celery uses a key."""
        if used := await self.find([key]):
            raise name_conflict(key, used[key])

    async def _names_in(self, binding: str, exchange: str) -> list[str]:
        """The names that Celery needs, going by the bindings of one exchange."""
        (members,) = await self._connection.replies(("SMEMBERS", binding))
        if isinstance(members, Exception):  # the account may not read it; by default, the two have the same name
            return [exchange, *_BOOKKEEPING]
        if not members:
            return []

        queues = [_queue_of(member.decode(errors="replace")) for member in members]
        return [*queues, *_BOOKKEEPING]

    async def _binding_keys(self, queues: list[str]) -> set[str]:
        """The sets of bindings. Where a search may have missed some, the likely ones are also tried by name."""
        if monotonic() >= self._search_again_at:
            found, is_complete = await self._search(1)
            if is_complete:
                return found

            self._searched, _ = await self._search(_MAX_PAGES)
            self._search_again_at = monotonic() + _SEARCH_KEPT

        likely = {_BINDING + exchange for exchange in (*queues, *_USUAL_EXCHANGES)}
        return self._searched | {key for key in likely if await self._exists(key)}

    async def _search(self, max_pages: int) -> tuple[set[str], bool]:
        try:
            return await self._scan("set", f"*{_BINDING}*", max_pages)
        except OMSRuntimeException as failure:
            if failure.code not in (Code.FORBIDDEN, Code.SERVER_ERROR):  # the latter if SCAN is switched off
                raise
            return set(), False

    async def _exists(self, key: str) -> bool:
        # Not EXISTS, because an account may have only the commands for streams.
        (reply,) = await self._connection.replies(("XLEN", key))
        return isinstance(reply, Exception) and "WRONGTYPE" in str(reply)


def _queue_of(member: str) -> str:
    """The queue of a binding. Celery's option `sep` can replace the separator, usually with a colon."""
    if _SEPARATOR in member:
        return member.rpartition(_SEPARATOR)[2]

    if empty_pattern := re.search(r"(\W+)\1", member):
        return member[empty_pattern.end() :]
    return member.rpartition(":")[2]


def name_conflict(key: str, binding: str) -> OMSRuntimeException:
    """The error for a stream whose key Celery uses."""
    return bad_argument(
        f"Celery uses the key {key} in this Redis database, and fails if a queue of this library has that name",
        next_step=f"Use another database or another queue name. If Celery is gone for good, delete the key {binding}",
        field="queue",
    )
