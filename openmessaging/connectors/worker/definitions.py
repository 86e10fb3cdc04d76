"""Stores the last definition of each table whose columns a task may hide, and checks them when the task starts."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from hashlib import sha256

import msgspec

from openmessaging.connectors.hiding.renames import Definition
from openmessaging.connectors.hiding.start import check_tables, hides_columns
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.connectors.pipeline import Pipeline
from openmessaging.connectors.validation import InvalidPipeline
from openmessaging.connectors.worker.errors import logger
from openmessaging.connectors.worker.queues import SOURCE
from openmessaging.connectors.worker.store import Store


class Definitions:
    """The stored definitions of one chain. They are entries of the offsets table, and earlier releases ignore them.

    Args:
        store: The store with the offsets table.
        owner: The source, sink or fallback that the chain belongs to, as `PIPELINE/NAME`.
    """

    def __init__(self, store: Store, owner: str) -> None:
        self._offsets = store.offsets
        self._prefix = f"/columns/1/{owner}/"

    def read(self) -> dict[str, Definition]:
        """Return the definitions by table, as of the last refresh."""
        bodies = [body for key, body in self._offsets.values.items() if key.startswith(self._prefix)]
        definitions = [msgspec.json.decode(body, type=Definition) for body in bodies]
        return {each.table: each for each in definitions}

    async def save(self, definitions: Iterable[Definition]) -> None:
        """Store definitions in place of those of the same tables."""
        entries = {self._key(each.table): msgspec.json.encode(each) for each in definitions}
        if entries:
            await self._offsets.put(entries)

    def _key(self, table: str) -> str:
        return self._prefix + sha256(table.encode()).hexdigest()[:32]


def definitions_of(store: Store, pipeline: Pipeline) -> dict[str | None, Definitions]:
    """Return the definitions of each sink's chain, and under None those of the source's."""
    chains: dict[str | None, Definitions] = {None: Definitions(store, f"{pipeline.name}/{SOURCE}")}
    chains.update({name: Definitions(store, f"{pipeline.name}/{name}") for name in pipeline.sinks})
    return chains


async def check_source(store: Store, pipeline: Pipeline) -> None:
    """Raise ConnectException if a source's transforms would not hide the columns of its tables.

    At the first start, the transforms of the sinks count too. The definitions of new tables are stored for all of
    them, so that a rename is noticed even in a table that has had no row yet.
    """
    chains = definitions_of(store, pipeline)
    known = {name: each.read() for name, each in chains.items()}
    verdicts = await asyncio.to_thread(check_tables, pipeline, known)

    has_run = bool(store.source_offsets(pipeline.name))
    for name, verdict in verdicts.items():
        if verdict.faults and (name is None or not has_run):
            raise ConnectException(". ".join(verdict.faults))

    for name, verdict in verdicts.items():
        for text in verdict.warnings:
            logger.warning("%s: %s", pipeline.name, text)
        await chains[name].save(each for each in verdict.definitions if each.table not in known[name])


async def check_sink(store: Store, pipeline: Pipeline, name: str) -> None:
    """Raise ConnectException if a sink's transforms would not hide the columns of the source's tables.

    A sink does not depend on the source's database. Where it cannot reach that, only its records are checked.
    """
    if not hides_columns(pipeline, pipeline.sinks[name]):
        return

    await store.offsets.refresh()
    known = Definitions(store, f"{pipeline.name}/{name}").read()
    try:
        verdicts = await asyncio.to_thread(check_tables, pipeline, {name: known})
    except RetriableException, InvalidPipeline:
        return

    if name in verdicts and verdicts[name].faults:
        raise ConnectException(". ".join(verdicts[name].faults))
