"""Ties the offsets of a pipeline that copies files to the directory that it writes to.

Offsets say what has been read, not where it went. With them alone, a new directory would lack the files that earlier
runs have read, and would get the records that those runs left in the queue.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from hashlib import sha256
from typing import Any

from openmessaging.cli.connect.common import note
from openmessaging.cli.output import counted
from openmessaging.connectors import ConnectException, Pipeline, RetriableException, plugins
from openmessaging.connectors.secrets import redact
from openmessaging.connectors.worker import Connect, queues
from openmessaging.connectors.worker.store import standalone_store
from openmessaging.runtime.aio.access_point import AccessPoint


def copies_files(pipeline: Pipeline) -> bool:
    """Whether a pipeline can start over without harm: its input can be read again, and goes only to one directory."""
    return (
        pipeline.source is not None
        and [step.type for _, kind, step in pipeline.steps() if kind in ("source", "sink")] == ["file", "file"]
        and not pipeline.source.settings.get("follow")
        and pipeline.queues == (pipeline.name,)
    )


async def prepare_target(mq: AccessPoint, state: AccessPoint | None, pipeline: Pipeline, *, from_start: bool) -> None:
    """Reset the offsets if the sink's directory is new or was deleted, and remember that directory.

    Raises ConnectException for a directory with files that the offsets say nothing about.
    """
    [(name, step)] = pipeline.sinks.items()
    output = await asyncio.to_thread(plugins.bind("sink", step, pipeline.directory).output, pipeline.queue)
    key, target = f"/target/{pipeline.name}", sha256(os.fsencode(output.marker)).hexdigest().encode()
    async with standalone_store(mq, state, create=True) as store:
        await store.offsets.refresh()
        last, offsets = store.offsets.values.get(key), store.source_offsets(pipeline.name)
    moved, directory = last not in (None, target), redact(output.directory)
    try:
        has_files = bool(await asyncio.to_thread(output.names))
        # The marker outlasts files that a consumer takes away, which must not come again.
        is_new = not has_files and (moved or not await asyncio.to_thread(output.is_claimed))
    except RetriableException:
        if moved:
            raise
        has_files = is_new = False  # the sink waits for its target
    if has_files and moved and not from_start:
        raise ConnectException(
            f"{directory} has files of an earlier run, but {pipeline.name} has written elsewhere since, so records "
            "could arrive twice. Delete it, name another directory, or add the whole input to it with --from-start"
        )
    if has_files and last:
        note(f"{pipeline.name}: {directory} keeps the files of earlier runs")
    set_by_hand = any(not isinstance(offset, dict) or "checksum" not in offset for offset in _of_files(offsets))
    if is_new and offsets and not set_by_hand:
        left = await queues.lag_of(mq, pipeline.queues, queues.group_of(pipeline, name))
        if mq.is_own or left == 0:  # not every system can skip what is left
            await Connect(mq, state=state).reset_offsets(pipeline)
            skipped = f", without the {counted(left, 'record')} that an earlier run left in the queue" if left else ""
            note(f"{pipeline.name}: {directory} is new, so this run starts over{skipped}")
    if last != target:
        async with standalone_store(mq, state, create=True) as store:
            await store.offsets.put({key: target})


async def require_empty_input(control: Connect, pipeline: Pipeline) -> None:
    """Raise ConnectException if a run from the start read nothing because it waited for another that read it all."""
    if any(offset["records"] for offset in _of_files((await control.offsets(pipeline)).source)):
        raise ConnectException(f"another run of {pipeline.name} has read the input meanwhile. Run this one again")


def _of_files(offsets: Mapping[str, Any]) -> list[Any]:
    """The offsets of files, without the column types that the source stores among them."""
    return [offset for offset in offsets.values() if not (isinstance(offset, dict) and "types" in offset)]
