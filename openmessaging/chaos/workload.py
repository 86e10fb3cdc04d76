"""The clients of a chaos run: producers and a consumer of one queue, which record what they see."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable

import msgspec

import openmessaging as oms
from openmessaging.chaos.queue_history import MessageName, Outcome, QueueHistory
from openmessaging.model.errors import Code

QUEUE = GROUP = "chaos"
QUEUE_CONFIG = {"partitions": 8, "deduplication_window": 86_400}
KEYS = 16
"""Keys of each producer. The group has one message per key in flight, so it needs many to catch up."""
RETRY_PAUSE = 0.05


class Send(msgspec.Struct, frozen=True, gc=False):
    """One attempt to send, with its times in seconds of the run."""

    client: int
    message: MessageName
    start: float
    end: float
    outcome: Outcome
    error: str = ""


class Workload:
    """Clients with a connection each and the library's default timeouts and lease.

    Producers with even numbers `send` each message once, whatever the outcome. The others repeat `send_once` until it
    succeeds. There is one consumer, so that deliveries and acknowledgements have one order.
    """

    def __init__(self, url: str, clients: int, rate: float, now: Callable[[], float]) -> None:
        self.history = QueueHistory()
        self.sends: list[Send] = []
        self.deliveries: dict[MessageName, float] = {}
        """When each message was first delivered."""
        self._url = url
        self._period = clients / rate
        self._now = now
        self._last_success = [-1.0] * clients  # when each producer's newest confirmed send began
        self._progress = asyncio.Event()
        self._producers = clients
        self._stopping = False

    async def run(self) -> None:
        """Produce until `stop`, and consume until the queue is empty. Raises an ExceptionGroup of lasting errors."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._consume())
            for client in range(self._producers):
                tasks.create_task(self._produce(client))

    def stop(self) -> None:
        """Send no new messages."""
        self._stopping = True

    async def wait_until_writable(self) -> None:
        """Wait until every producer has begun a new send and got it confirmed."""
        since = self._now()
        while min(self._last_success) < since:
            self._progress.clear()
            await self._progress.wait()

    async def _produce(self, client: int) -> None:
        repeats = client % 2 == 1
        async with oms.connect(self._url) as access_point, access_point.create_producer() as producer:
            for count in itertools.count():
                if self._stopping:
                    break
                due = self._now() + self._period
                name = (f"{client}.{count % KEYS}", count // KEYS)
                while not await self._send(client, producer, name, repeats) and repeats:  # noqa: ASYNC110
                    await asyncio.sleep(RETRY_PAUSE)
                await asyncio.sleep(due - self._now())
        self._producers -= 1

    async def _send(self, client: int, producer: oms.Producer, name: MessageName, once: bool) -> bool:
        body = msgspec.json.encode(name)
        message = producer.create_message(QUEUE, body, message_key=name[0])
        start = self._now()
        try:
            await (producer.send_once(message, key=body.decode()) if once else producer.send(message))
        except oms.OMSRuntimeException as failure:
            if not failure.retryable:
                raise
            send = Send(client, name, start, self._now(), "unknown" if failure.indefinite else "failed", str(failure))
        else:
            send = Send(client, name, start, self._now(), "ok")
            self._last_success[client] = start
            self._progress.set()
        self.sends.append(send)
        self.history.sent(*name, send.outcome)
        return send.outcome == "ok"

    async def _consume(self) -> None:
        backoff = oms.Backoff(initial=0.0, max_delivery=1_000_000)  # a dead letter would count as lost
        async with (
            oms.connect(self._url) as access_point,
            access_point.create_pull_consumer(QUEUE, GROUP, order="key", backoff=backoff) as consumer,
        ):
            manager = access_point.resource_manager()
            while True:
                try:
                    await self._receive(consumer)
                    if not self._producers and not (await manager.describe_group(QUEUE, GROUP)).lag:
                        return
                except oms.OMSRuntimeException as failure:
                    # BAD_PARAMETER: an outage outlasted a lease.
                    if not failure.retryable and failure.code != Code.BAD_PARAMETER:
                        raise
                    await asyncio.sleep(RETRY_PAUSE)

    async def _receive(self, consumer: oms.PullConsumer) -> None:
        messages = await consumer.batch_receive(timeout=0.2)
        names = [msgspec.json.decode(message.data, type=MessageName) for message in messages]
        for (key, number), message in zip(names, messages, strict=True):
            self.history.delivered(key, number, message.extension_header.offset)
            self.deliveries.setdefault((key, number), self._now())
        await consumer.ack(messages)
        await consumer.flush()
        for name in names:
            self.history.acknowledged(*name)
