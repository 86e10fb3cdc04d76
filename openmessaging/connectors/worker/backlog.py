"""Asks the databases of sources how much of their log waits. A task cannot: the log grows most when none runs."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any

from openmessaging.connectors import plugins
from openmessaging.connectors.interface import Backlog, Context
from openmessaging.connectors.pipeline import Pipeline
from openmessaging.connectors.worker.adapters import in_thread
from openmessaging.connectors.worker.errors import describe, logger
from openmessaging.connectors.worker.store import Store
from openmessaging.system.supervisor import supervise

TIMEOUT = 15.0
"""Seconds after which the last figures no longer count."""


async def measure(pipeline: Pipeline, offsets: Mapping[str, Any]) -> Backlog | None:
    """The backlog of a pipeline's source, or None if it has no way to tell. Raises what the source raises."""
    if pipeline.source is None:
        return None
    source = await in_thread(partial(plugins.find, "source", pipeline.source.type, pipeline.directory))
    if not hasattr(source.target, "backlog"):
        return None
    bound = await in_thread(partial(source.bind, pipeline.source.settings))
    context = Context(pipeline=pipeline.name, offsets=offsets, dry_run=True, directory=pipeline.directory)
    found = await in_thread(partial(bound.backlog, context, **bound.keywords))
    # Whatever is in a heartbeat, every worker must be able to read.
    return Backlog(*(None if size is None else int(size) for size in (found.behind_bytes, found.retained_bytes)))


class Backlogs:
    """Measures the backlogs of some pipelines again and again. `latest` has those that are known, by name."""

    def __init__(self, store: Store, interval: float) -> None:
        self.latest: dict[str, Backlog] = {}
        self._store = store
        self._interval = interval
        self._watched: dict[str, tuple[Pipeline, asyncio.Task[None]]] = {}

    def watch(self, pipelines: Mapping[str, Pipeline]) -> None:
        """Measure these pipelines from now on, and no others."""
        for name, (pipeline, task) in list(self._watched.items()):
            if pipelines.get(name) != pipeline:
                task.cancel()
                del self._watched[name]
                self.latest.pop(name, None)
        for name in pipelines.keys() - self._watched.keys():
            task = supervise("connector-backlog", partial(self._repeat, pipelines[name]))
            self._watched[name] = pipelines[name], task

    async def close(self) -> None:
        """Stop measuring."""
        tasks = [task for _, task in self._watched.values()]
        self.watch({})
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _repeat(self, pipeline: Pipeline) -> None:
        loop = asyncio.get_running_loop()
        while True:
            # A call that hangs is not repeated, since each would keep a thread.
            expiry = loop.call_later(TIMEOUT, self.latest.pop, pipeline.name, None)
            try:
                await self._store.offsets.refresh()
                found = await measure(pipeline, self._store.source_offsets(pipeline.name))
            except Exception as failure:  # the source's task reports the same fault
                logger.debug("%s: the backlog is not known: %s", pipeline.name, describe(failure))
                self.latest.pop(pipeline.name, None)
            else:
                if found is None:
                    return
                self.latest[pipeline.name] = found
            finally:
                expiry.cancel()
            await asyncio.sleep(self._interval)
