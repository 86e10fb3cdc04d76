"""The transforms of a task, with the retries of their stage."""

from __future__ import annotations

import asyncio
import pickle
from contextlib import suppress
from functools import partial
from hashlib import sha256
from time import monotonic

import msgspec
from msgspec.structs import replace

from openmessaging.connectors.chain import Chain
from openmessaging.connectors.following.memory import Fact
from openmessaging.connectors.following.rules import Rule, edited, rules_of
from openmessaging.connectors.hiding.letters import redact_failure
from openmessaging.connectors.step import TransformError
from openmessaging.connectors.worker.adapters import TIME_SLICE
from openmessaging.connectors.worker.definitions import Definitions
from openmessaging.connectors.worker.errors import ErrorHandler
from openmessaging.connectors.worker.store import Store
from openmessaging.records.record import Record


class Transforms:
    """Applies a chain.

    Args:
        chain: the transforms.
        errors: retries them.
        store: keeps the chain's memory among the offsets.
        owner: the source or sink whose chain it is, as `PIPELINE/NAME`.
        fallback: which of the sink's fallbacks the chain belongs to, counted from 1, or 0 for the sink itself.
    """

    def __init__(self, chain: Chain, errors: ErrorHandler, store: Store, owner: str, fallback: int = 0) -> None:
        self.steps = chain.steps
        self.doubts = chain.doubts
        self.guard = chain.guard
        self._definitions = Definitions(store, f"{owner}:{fallback}" if fallback else owner)
        self._chain = chain
        self._errors = errors
        self._offsets, self._prefix = store.offsets, f"/chain/{owner}/"
        self._rules_key = f"/rules/{owner}"
        self._has_memory = False
        self._custom = any(step.is_custom for step in chain.steps)
        """Whether it has a user's transform, which may be slow or change records in place."""
        self._paused_at = 0.0

    async def apply(self, record: Record) -> list[Record]:
        """The records that one becomes. Raises RecordError, and then the record is as it was."""
        call = self._redacting if self.guard else self._restoring if self._custom else self._chain
        if self._custom and monotonic() - self._paused_at > TIME_SLICE:  # a whole batch would hold up the heartbeat
            await asyncio.sleep(0)
            self._paused_at = monotonic()
        if not self._has_memory or record.operation == "truncate":  # other tasks of a sink may have added some
            await self._errors.persist(self._load_memory)
        try:
            records = call(record)
        except Exception as failure:
            records = await self._errors.retry("transform", failure, partial(call, record))
        for each in records:
            each.born = record.born
        if self._chain.memory.unsaved:
            await self._errors.persist(self._save_memory)
        if self.guard and self.guard.unsaved:
            await self._errors.persist(partial(self._definitions.save, self.guard.unsaved.values()))
            self.guard.unsaved.clear()
        return records

    async def edited_rules(self) -> list[Rule]:
        """Return the rules that differ from the saved ones. After release 0.4.0, which saved none, none differ."""
        await self._errors.persist(self._offsets.refresh)
        saved = self._offsets.values.get(self._rules_key)
        return edited(msgspec.json.decode(saved, type=list[Rule]), rules_of(self.steps)) if saved else []

    async def save_rules(self) -> None:
        """Store the rules for the next run to compare."""
        body = msgspec.json.encode(rules_of(self.steps))
        if body != self._offsets.values.get(self._rules_key):
            await self._errors.persist(partial(self._offsets.put, {self._rules_key: body}))

    async def _load_memory(self) -> None:
        await self._offsets.refresh()
        stored = [body for key, body in self._offsets.values.items() if key.startswith(self._prefix)]
        self._chain.memory.load(msgspec.json.decode(body, type=Fact) for body in stored)
        if self.guard:
            self.guard.definitions = self._definitions.read() | self.guard.definitions
        self._has_memory = True

    async def _save_memory(self) -> None:
        bodies = map(msgspec.json.encode, self._chain.memory.unsaved)
        await self._offsets.put({self._prefix + sha256(body).hexdigest()[:32]: body for body in bodies})
        self._chain.memory.unsaved.clear()

    def _redacting(self, record: Record) -> list[Record]:
        """Apply the chain, and keep hidden values out of its errors."""
        try:
            return self._restoring(record) if self._custom else self._chain(record)
        except TransformError as caught:
            failure = redact_failure(self.steps, record, caught)

        # Raised inside the handler, a redacted error would keep the original one as its context.
        raise failure

    def _restoring(self, record: Record) -> list[Record]:
        try:
            saved = pickle.dumps((record.data, record.key, record.extensions))  # much faster than deepcopy
        except Exception:
            return self._chain(record)
        try:
            return self._chain(replace(record))
        except Exception:
            with suppress(Exception):
                record.data, record.key, record.extensions = pickle.loads(saved)  # noqa: S301 - written above
            raise
