"""The state that workers and their clients share: three tables, and what is in them."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any
from urllib.parse import quote
from uuid import uuid4

import msgspec

from openmessaging.connectors.captured import CONFIGS, OFFSETS
from openmessaging.connectors.interface import Backlog, ConnectException
from openmessaging.connectors.worker.errors import logger
from openmessaging.connectors.worker.status import TaskStatus
from openmessaging.connectors.worker.table import Table
from openmessaging.model.errors import Code, bad_argument, error, unsupported
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.access_point import AccessPoint, connect


class Config(msgspec.Struct, frozen=True):
    """A stored pipeline."""

    definition: dict[str, Any]
    revisions: dict[str, str]
    """A random value for each task. A worker restarts a task when it changes."""
    paused: bool = False
    standalone: bool = False
    """Whether `run` has stored it, without its settings, so that its status and offsets can be found by name."""


class Heartbeat(msgspec.Struct, frozen=True):
    """A worker's sign of life."""

    seen_ms: int
    claims: dict[str, int]
    """The tasks that it runs or is about to, as `PIPELINE/TASK`, each with its pipeline's `tasks`."""
    machine: str
    pid: int
    assignable: bool
    """Whether it takes tasks of applied pipelines."""
    backlogs: dict[str, Backlog] = {}
    """The backlogs that it has measured, by pipeline."""
    problems: list[str] = []
    """The background tasks of its process that keep failing."""
    background_failures: dict[str, int] = {}
    """How often each background task of its process has failed."""


class Report(msgspec.Struct, frozen=True):
    """The last known status of a task."""

    revision: str
    status: TaskStatus
    unused: bool = False
    """Whether the task has nothing to do, because its source cannot be split."""


class Store:
    """The tables of configurations, source offsets and statuses. Its getters answer as of the last refresh."""

    def __init__(self, mq: AccessPoint) -> None:
        self.mq = mq
        self.configs = Table(mq, CONFIGS)
        self.offsets = Table(mq, OFFSETS)
        self.statuses = Table(mq, "oms-connect-status", must_last=False)

    async def check(self) -> None:
        """Open the connection. Raises OMSUnsupportException if the system cannot hold the tables."""
        if not await can_hold_state(self.mq):
            step = (
                "This system cannot read a message twice. Keep pipelines and offsets in a directory or another system "
                "with `--state URL`"
            )
            raise unsupported("keeping pipelines and offsets in this system", next_step=step)

    async def identity(self) -> str:
        """A random id of these tables. If several processes propose one at once, the first in the queue counts."""
        await self.offsets.refresh()
        while not (ids := [body for key, body in self.offsets.values.items() if key.startswith("/id/")]):
            proposed = uuid4().hex
            await self.offsets.put({f"/id/{proposed}": proposed.encode()})
        return ids[0].decode()

    def pipelines(self) -> dict[str, Config]:
        """The stored pipelines by name."""
        return _entries(self.configs, "", Config)

    def heartbeats(self) -> dict[str, Heartbeat]:
        """The last heartbeat of each worker, alive or not."""
        return _entries(self.statuses, "worker/", Heartbeat)

    def report(self, task: str, revision: str) -> Report | None:
        """The report of a task, given as `PIPELINE/TASK`, if it has run at this revision."""
        body = self.statuses.values.get(f"task/{task}")
        # Not strict, since release 0.2.0 may have stored a counter as 2.0.
        report = msgspec.json.decode(body, type=Report, strict=False) if body else None
        return report if report and report.revision == revision else None

    def source_offsets(self, pipeline: str) -> dict[str, Any]:
        """The offsets of a pipeline's source by partition."""
        entries = (json.loads(body) for key, body in self.offsets.values.items() if key.startswith(f"{pipeline}/"))
        # Release 0.2.0 let `set_offsets` store a tuple as a partition, which no source can have.
        return {partition: offset for partition, offset in entries if not isinstance(partition, list)}


@asynccontextmanager
async def standalone_store(mq: AccessPoint, state: AccessPoint | None, *, create: bool) -> AsyncIterator[Store]:
    """The store of a pipeline that one process runs. If the system cannot hold it, a local directory does."""
    if state is not None or await can_hold_state(mq):
        store = Store(state or mq)
        await store.check()
        yield store
        return
    directory, exists = _directory(mq)
    if create and not exists:
        logger.warning(
            "this system cannot keep offsets, so they are kept in %s. Use `--state URL` to keep them elsewhere",
            directory,
        )
    async with connect(directory if create or exists else "memory://") as local:
        yield Store(local)


def _directory(mq: AccessPoint) -> tuple[Path, bool]:
    name = "-".join(map(str, (*(mq.server or ()), mq.namespace)))
    directory = Path(".oms-connect", quote(name, safe="")).absolute()
    return directory, directory.exists()


def encode_entry(entry: Config | Heartbeat | Report) -> bytes:
    """The body of an entry. Raises `Code.BAD_PARAMETER` for one that could not be read back."""
    try:
        body = msgspec.json.encode(entry)
        msgspec.json.decode(body, type=type(entry))
    except (TypeError, ValueError, RecursionError, msgspec.DecodeError) as cause:
        step = "Create it with `Pipeline.load` or `Pipeline.from_dict`, using only strings, numbers, lists and dicts"
        raise bad_argument(f"cannot store the pipeline: {cause}", next_step=step, field="pipeline") from None
    return body


def offset_entries(pipeline: str, offsets: Mapping[str, Any]) -> dict[str, bytes]:
    """The entries of the offsets table for a source's offsets. None deletes an offset.

    Raises ConnectException for a partition or offset that could not be read back.
    """
    entries = {}
    for partition, offset in offsets.items():
        try:
            body = json.dumps([partition, offset]).encode()
            name, _ = json.loads(body)  # as a later run has it, with plain text for a member of an enum
        except (TypeError, ValueError, RecursionError) as cause:
            raise ConnectException(f"cannot store an offset: {cause}. Use strings, numbers, lists and dicts") from None
        if isinstance(name, list | dict):
            raise ConnectException(
                f"cannot store an offset of the partition {partition!r:.80}. A partition's name must be a string"
            )
        # A partition may be any text, such as a long path; a message's key may not.
        entries[f"{pipeline}/{sha256(ascii(name).encode()).hexdigest()[:32]}"] = b"" if offset is None else body
    return entries


async def can_hold_state(mq: AccessPoint) -> bool:
    """Open a connection, and return whether its system can hold the tables."""
    await mq.startup()
    return {Capability.BROWSE, Capability.SEEK, Capability.ADMIN} <= mq.capabilities


def _entries(table: Table, prefix: str, kind: type) -> dict[str, Any]:
    entries: dict[str, Any] = {}
    for key, body in table.values.items():
        if key.startswith(prefix):
            try:
                entries[key.removeprefix(prefix)] = msgspec.json.decode(body, type=kind)
            except msgspec.DecodeError as cause:
                step = "Delete it by sending an empty message with that key"
                reason = f"cannot read the entry {key!r} of {table.queue}: {cause}"
                raise error(Code.STORAGE_SERVICE_ERROR, reason, next_step=step) from None
    return entries
