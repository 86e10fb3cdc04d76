"""The sink task: reads batches of messages and hands them to its writer."""

from __future__ import annotations

from collections.abc import Sequence
from time import monotonic

import msgspec

from openmessaging.connectors.following.rules import EDITED
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.pipeline.copies import CDC, keeps_table
from openmessaging.connectors.worker import queues
from openmessaging.connectors.worker.batching import Batcher
from openmessaging.connectors.worker.definitions import check_sink
from openmessaging.connectors.worker.errors import Stopped, logger, wait_for
from openmessaging.connectors.worker.readers import GroupReader, PartitionReader, Reader
from openmessaging.connectors.worker.sender import Sender
from openmessaging.connectors.worker.task import Task
from openmessaging.connectors.worker.writer import Writer
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability

_SHORT_POLL = 0.05
"""The longest wait for messages beside a source that may end at any moment, in seconds."""
_MQTT_POLL = 0.005
_FETCH = 5_000
_MISSING = 120.0
"""Seconds without a message after which those that are still expected count as missing."""


class SinkTask(Task):
    """Moves records from queues to a sink."""

    reading = False

    async def open(self) -> None:
        """Construct the converter, the transforms, the sink and its fallbacks."""
        await super().open()
        self.context.tasks, self.context.sink = queues.sink_tasks(self.mq, self.pipeline), self.name
        self.context.store_id = await self.errors.persist(self.member.store.identity)
        self.writer = Writer(self)
        await self.writer.open()

    def batcher(self) -> Batcher:
        """An empty batch with the limits of the pipeline, or else those of the sink."""
        return Batcher(**{**self.writer.batch, **msgspec.to_builtins(self.pipeline.sinks[self.name].batch)})

    async def work(self) -> None:
        """Read until the task is stopped or has all that the source beside it has sent."""
        while self._stands_by():
            await wait_for(self.stopping, self.member.intervals.poll)
            if self.stopping.is_set():
                raise Stopped
            if self.production is not None:
                return
        self.reading = True
        await self.errors.persist(lambda: check_sink(self.member.store, self.pipeline, self.name))
        await self._warn_of_edits()
        await self.writer.start()
        sender = Sender(self.mq)
        await self.resources.enter_async_context(sender.producer)
        kind = PartitionReader if queues.reads_by_offset(self.mq, self.pipeline) else GroupReader
        await self.errors.persist(lambda: self._read(kind(self, sender)))

    async def _warn_of_edits(self) -> None:
        """Warn if the sink copies a table, and places its rows differently than in the last run."""
        source = self.pipeline.source
        if source is None or source.type not in (*CDC, "sql") or not keeps_table(self.pipeline.sinks[self.name]):
            return

        if await self.writer.transforms.edited_rules():
            cure = f"Unless you have just done so, run `oms connect recopy {self.pipeline.name} TABLE`"
            logger.warning("The tables of the sink %s may have the wrong rows: %s. %s", self.name, EDITED, cure)
        await self.writer.transforms.save_rules()

    def _stands_by(self) -> bool:
        """Whether another task of this sink already reads the partitions that Kafka gives to this worker."""
        return queues.assigns_partitions(self.mq) and any(
            isinstance(other, SinkTask) and other.reading and not other.has_ended
            for other in self.member.tasks.values()
            if (other.pipeline.name, other.name) == (self.pipeline.name, self.name)
        )

    async def _read(self, reader: Reader) -> None:
        """Receive messages, and write them in batches.

        Returns once the source in this process has ended and all of its messages are written. If the task is stopped
        before that, it writes what it holds and raises Stopped.
        """
        production = self.production
        batcher = self.batcher()
        keeps = Capability.KEEP in self.mq.capabilities
        # Kafka moves partitions between running tasks, and with them the rows that have dead letters.
        shares_rows = queues.assigns_partitions(self.mq) and self.context.tasks > 1

        async def acknowledge(messages: Sequence[Message], letters: dict[int, Message]) -> None:
            await reader.acknowledge(messages, list(letters.values()))
            if production is not None:
                production.acknowledged[self.name] += len(messages)

        try:
            await reader.open()
            self.errors.recovered()
            if production is not None:
                production.acknowledged.setdefault(self.name, 0)

            active_at = monotonic()
            complete = False
            while not self.stopping.is_set() and not complete:
                source_has_ended = production is not None and production.ended
                messages = await reader.receive(min(batcher.room, _FETCH), self._receive_timeout(batcher, keeps))
                batcher.add(messages, monotonic())

                stalled = False
                if messages:
                    if shares_rows and self.dead_rows is not None:
                        await self.dead_rows.load()
                    active_at = monotonic()
                else:
                    if source_has_ended or (not keeps and self._expected(len(batcher)) > 0):
                        has_all = await self._has_all(reader, len(batcher), monotonic() - active_at)
                        complete = has_all and source_has_ended
                    else:
                        active_at = monotonic()
                    # A broker may send no more until some are acknowledged. With MQTT that is the rule.
                    stalled = not keeps or monotonic() - active_at > self.member.intervals.quiet

                while batcher and (stalled or batcher.due_in(monotonic()) == 0):
                    await self.writer.write(batcher.take(), acknowledge)
                    active_at = monotonic()

            while batcher:
                await self.writer.write(batcher.take(), acknowledge)
            if not complete:
                raise Stopped
        finally:
            await reader.close()

    def _receive_timeout(self, batcher: Batcher, keeps: bool) -> float:
        """The seconds to wait for messages. The wait ends at the latest when the batch is due."""
        if batcher and not keeps:
            poll = _MQTT_POLL
        elif self.production is not None:
            poll = _SHORT_POLL
        else:
            poll = self.member.intervals.poll
        return min(batcher.due_in(monotonic()), poll)

    async def _has_all(self, reader: Reader, held: int, quiet: float) -> bool:
        """Whether no message is left to receive, after `quiet` seconds without one."""
        lag = await reader.lag() if self.mq.traits.has_current_counts else None
        # Other systems may not count the newest messages yet, and Pulsar counts a whole list as one.
        exact = self.mq.is_own or (isinstance(reader, PartitionReader) and self.context.tasks > 1)
        missing = max((lag or 0) - held, 0 if exact else self._expected(held))
        if missing > 0 and quiet > _MISSING:
            step = "Check the broker's limits, and that no other program uses the sink's consumer group"
            raise ConnectException(f"{missing:,} messages of the queue have not arrived. {step}")
        if lag is None:
            return missing <= 0 and await queues.seem_empty(self.mq, self.pipeline.queues, quiet)
        return missing <= 0 and (exact or lag == 0)

    def _expected(self, held: int) -> int:
        """The number of messages that the source beside this task has sent and that have not arrived."""
        return 0 if self.production is None else self.production.sent - self.production.acknowledged[self.name] - held
