"""Adopts queues, and carries entries between a table and the feeds that are in other slots of a cluster.

Where a queue's feeds are in its own slot, the scripts read and write them on their own.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from openmessaging.drivers.redis.catalog import logger
from openmessaging.drivers.redis.codec import Argument
from openmessaging.drivers.redis.jobs import scripts
from openmessaging.drivers.redis.jobs.changes import Change, Write, add_arguments, call_for
from openmessaging.drivers.redis.jobs.layout import SIDE_INDEX, Feed, Status, group_in_redis
from openmessaging.drivers.redis.jobs.runner import Call, Runner
from openmessaging.drivers.redis.jobs.scripts import Script
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.table import Adoption

LOOK_AGAIN = 1.0
"""Seconds for which a busy client believes that no client which emulates uses a queue."""


class Importer:
    """Keeps tables up to date with their feeds."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._now = asyncio.get_running_loop().time
        self._is_owner: dict[tuple[str, str], bool] = {}
        self._live_feeds: dict[str, tuple[float, list[Feed]]] = {}
        """For each queue with feeds in other slots, when they were looked for, and those that exist."""

    # ---- adopting ----------------------------------------------------------------------------------------------------

    async def adopt(self, queue: str, group: str, *, is_worker: bool) -> Adoption:
        """See `JobTable.adopt`."""
        runner = self._runner
        feeds = await runner.feeds(queue, group)
        request = {
            "owner": group,
            "group": await group_in_redis(runner.catalog, await runner.layout(queue), group),
            "is_worker": is_worker,
            "feeds": feeds.feeds,
            "signs": feeds.signs,
        }
        is_owner = self._is_owner[queue, group] = bool(await runner.run(Call(scripts.ADOPT, [queue], request)))
        if not is_owner:
            return Adoption.REFUSED

        await runner.register(queue)
        await self.is_shared(queue, max_age=0.0)
        return Adoption.DONE if await self._import_step(queue) else Adoption.IMPORTING

    async def is_owner(self, queue: str, group: str) -> bool:
        """Return whether a group owned a queue's rows at the last adoption, which is made now if there was none."""
        if (queue, group) not in self._is_owner:
            await self.adopt(queue, group, is_worker=False)
        return self._is_owner[queue, group]

    # ---- feeds in other slots ----------------------------------------------------------------------------------------

    async def ask(self, script: Script, queue: str, **request: Any) -> Any:
        """Run a script on one queue's table, as `run` does."""
        return await self.run(Call(script, [queue], request))

    async def run(self, call: Call, max_age: float = LOOK_AGAIN) -> Any:
        """Run a call on tables that are up to date, and copy what it has changed."""
        if not self._runner.connection.topology.sharded:
            return await self._runner.run(call)

        for queue in call.queues:
            if await self.is_shared(queue, max_age):
                await self.catch_up(queue)

        result = await self._runner.run(call)
        await self._send_copies(call)
        return result

    async def is_shared(self, queue: str, max_age: float = LOOK_AGAIN) -> bool:
        """Return whether clients that emulate keep streams for a queue in other slots."""
        runner = self._runner
        if not (await runner.layout(queue)).is_spread:
            return False

        known = self._live_feeds.get(queue)
        if known is None or self._now() - known[0] >= max_age:
            live = await self._find_live_feeds(await runner.status(queue))
            self._live_feeds[queue] = self._now(), live
            if live:
                runner.shared.add(queue)
            else:
                runner.shared.discard(queue)
        return queue in runner.shared

    async def _find_live_feeds(self, status: Status) -> list[Feed]:
        live = []
        for sign in status.signs:
            if not await self.exists(sign):
                continue
            if sign.endswith(SIDE_INDEX):
                live += [feed for feed in status.feeds if feed.kind == "side" and await self.exists(feed.stream)]
            else:
                live += [feed for feed in status.feeds if feed.kind not in ("side", "letter")]
        return live

    async def exists(self, key: str) -> bool:
        """Return whether a key exists, and the account may see it."""
        return await self._runner.connection.replies(("EXISTS", key)) == [1]

    async def catch_up(self, queue: str) -> bool:
        """Import all that is new in other slots, dead letters included. Returns False if a queue has no such feeds."""
        if not (await self._runner.layout(queue)).is_spread:
            return False

        while not await self._import_step(queue):
            pass
        return True

    async def look_again(self, queue: str) -> bool:
        """Import from all feeds in other slots, also from brand-new ones. Returns False if there can be none."""
        await self.is_shared(queue, max_age=0.0)
        return await self.catch_up(queue)

    async def add_rows(self, queue: str) -> None:
        """Give rows to the jobs that were only appended. After a failure, the next script that needs them does it."""
        with suppress(OMSRuntimeException):
            while not await self._import_step(queue):
                pass

    async def _import_step(self, queue: str) -> bool:
        call = Call(scripts.IMPORT, [queue], {"fetched": {}})
        if (await self._runner.layout(queue)).is_spread:
            await self._fetch(queue, call)
        return bool(await self._runner.run(call))

    async def _fetch(self, queue: str, call: Call) -> None:
        """Add the next entries of each feed to a call of `import.lua`."""
        status = await self._runner.status(queue)
        _, live = self._live_feeds.get(queue, (0.0, []))

        arguments: list[Argument] = []
        for feed in status.feeds:
            if feed.kind != "letter" and feed not in live:
                continue

            after = status.cursors.get(feed.stream, "0-0")
            entries, floor = await self._runner.run_on_feed(scripts.FETCH, feed, after=after)
            fetched = [{"id": entry.decode(), **add_arguments(arguments, fields)} for entry, fields in entries]
            call.request["fetched"][feed.stream] = fetched
            if floor is not None:
                call.request["first_letter"] = floor.decode()

        call.arguments = arguments

    async def _send_copies(self, call: Call) -> None:
        writes: dict[Feed, list[Write]] = {}
        for queue, kind, fields in call.unsent_copies:
            _, live = self._live_feeds[queue.decode()]
            for feed in live:
                if feed.kind == kind.decode():
                    writes.setdefault(feed, []).append(Write("append", feed.prefix, fields, feed=feed))

        for feed, copies in writes.items():
            try:
                await self._runner.run(call_for(scripts.WRITE, None, [Change(copies)]))
            except OMSRuntimeException as failure:  # The call itself has taken effect, and its answer is needed.
                logger.warning("clients of 0.4.0 miss a change of a job, since %s failed: %s", feed.queue, failure)
