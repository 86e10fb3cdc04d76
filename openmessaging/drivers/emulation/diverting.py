"""The base class for layers that rewrite or redirect some batches, which takes I/O, before sending them."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from itertools import accumulate, chain

import msgspec

from openmessaging.drivers.emulation.layer import Layer
from openmessaging.drivers.partial import unexpected
from openmessaging.model.driver.transaction import Preparation, Settlement
from openmessaging.model.spi import Capability, Done, Driver, OutgoingBatch, Placement
from openmessaging.system.supervisor import detach


class DivertingLayer(Layer):
    """A layer that replaces some batches with others before sending. All keep the order in which they were
    submitted."""

    def __init__(self, inner: Driver, adds: frozenset[Capability]) -> None:
        super().__init__(inner, adds)
        self._submitted: deque[tuple[OutgoingBatch, Done]] = deque()
        self._submitting: asyncio.Task[None] | None = None

    def diverts(self, batch: OutgoingBatch) -> bool:
        """Return whether a batch needs `diverted`. Called for every batch."""
        raise NotImplementedError

    async def diverted(self, batch: OutgoingBatch) -> list[OutgoingBatch]:
        """Return the batches to send in place of one, creating their queues if needed."""
        raise NotImplementedError

    def placed(self, batch: OutgoingBatch, parts: Sequence[OutgoingBatch], first: Placement) -> Placement:  # noqa: ARG002
        """Return the placement of a batch that was sent as `parts`, given that of the first."""
        return first

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store batches."""
        return await self._store(batches, self.inner.send)

    async def commit_below(
        self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]
    ) -> list[Placement]:
        """Store batches and acknowledge messages atomically."""
        return await self._store(batches, lambda parts: self.inner.commit(parts, settlements))

    async def _store(
        self, batches: Sequence[OutgoingBatch], store: Callable[[Sequence[OutgoingBatch]], Awaitable[list[Placement]]]
    ) -> list[Placement]:
        if self._submitting is not None:
            await asyncio.wait([self._submitting])
        if not any(map(self.diverts, batches)):
            return await store(batches)
        parts = await self._parts_of(batches)
        placements = await store(list(chain.from_iterable(parts)))
        starts = accumulate(map(len, parts), initial=0)
        return [
            self.placed(batch, some, placements[at]) for batch, some, at in zip(batches, parts, starts, strict=False)
        ]

    async def send_statement(self, batches: Sequence[OutgoingBatch]) -> tuple[str, str]:
        """Return the SQL that stores batches, and its parameter."""
        return await self.statement_below(list(chain.from_iterable(await self._parts_of(batches))))

    async def _parts_of(self, batches: Sequence[OutgoingBatch]) -> list[list[OutgoingBatch]]:
        return [await self.diverted(batch) if self.diverts(batch) else [batch] for batch in batches]

    async def prepare(self, preparation: Preparation) -> None:
        """Store a message that stays invisible until it is committed."""
        if self.diverts(preparation.batch):
            preparation = msgspec.structs.replace(preparation, batch=(await self.diverted(preparation.batch))[0])
        await self.inner.prepare(preparation)

    def send_now(self, batch: OutgoingBatch) -> Placement | None:
        """Store a batch synchronously, if possible."""
        return None if self._submitting is not None or self.diverts(batch) else self.inner.send_now(batch)

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue a batch for sending."""
        if self._submitting is None and not self.diverts(batch):
            self.inner.submit(batch, done)
            return
        self._submitted.append((batch, done))
        if self._submitting is None:
            self._submitting = detach("diverted-send", self._submit_all())

    async def _submit_all(self) -> None:
        try:
            while self._submitted:
                batch, done = self._submitted.popleft()
                try:
                    parts = await self.diverted(batch) if self.diverts(batch) else [batch]
                    self._submit_parts(batch, parts, done)
                except Exception as failure:
                    done(None, unexpected(failure))
        finally:
            self._submitting = None

    def _submit_parts(self, batch: OutgoingBatch, parts: list[OutgoingBatch], done: Done) -> None:
        outcomes: list[tuple[Placement | None, BaseException | None]] = []

        def part_done(placement: Placement | None, failure: BaseException | None) -> None:
            outcomes.append((placement, failure))
            if len(outcomes) == len(parts):
                first, failed = max(outcomes, key=lambda outcome: outcome[1] is not None)
                done(None if first is None else self.placed(batch, parts, first), failed)

        for part in parts:
            self.inner.submit(part, part_done)

    async def close(self) -> None:
        """Close the driver, after passing on what was submitted."""
        try:
            if self._submitting is not None:
                await asyncio.wait([self._submitting])
        finally:
            await self.inner.close()
