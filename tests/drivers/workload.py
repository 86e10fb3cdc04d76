"""Numbered messages that are sent and received while a test injects faults. `QueueHistory` checks what arrived."""

import asyncio
from collections import Counter

import openmessaging as oms
from openmessaging.chaos.queue_history import QueueHistory

LONG = 300
"""Seconds for what a fault delays: a machine may need two minutes to start a killed server."""
PATIENT = {"OPERATION_TIMEOUT": LONG * 1_000}


class Workload:
    """`count` messages, sent `window` at a time. With `keys`, they have that many keys and each key's order is checked.

    `refusal` is the code with which an acknowledgement may fail; its message must then come again.
    """

    def __init__(self, queue, count, window, *, keys=0, refusal=None):
        self.queue, self.count = queue, count
        self._window, self._keys, self._refusal = window, keys, refusal
        self.history = QueueHistory()
        self.results = []
        self.deliveries = Counter()
        self.settled = set()
        self._progress = asyncio.Event()

    async def run(self, producer, consumers, *faults):
        """Send and receive everything while the coroutine functions `faults` run."""
        try:
            async with asyncio.timeout(LONG), asyncio.TaskGroup() as tasks:
                for work in (self._produce(producer), *map(self._consume, consumers), *(each() for each in faults)):
                    tasks.create_task(work)
        except TimeoutError:
            raise AssertionError(f"{len(self.results)} sent, {len(self.settled)} settled: {self.verdict()}") from None
        assert len(self.results) == self.count
        assert self.deliveries.keys() == set(range(self.count))

    def verdict(self):
        return self.history.check(ordered=bool(self._keys))

    def check(self):
        """Nothing is lost, invented or out of order, and each message has one id."""
        verdict = self.verdict()
        assert verdict.valid, str(verdict)

    async def until_sent(self, count):
        """Return as soon as that many are confirmed, so that the fault meets the next sends."""
        while len(self.results) < count:
            self._progress.clear()
            await self._progress.wait()

    async def until_received(self, count):
        while len(self.deliveries) < count:
            self._progress.clear()
            await self._progress.wait()

    @property
    def done(self):
        return len(self.settled) == self.count

    def name_of(self, number):
        return f"k{number % self._keys}" if self._keys else "", number

    async def _produce(self, producer):
        for first in range(0, self.count, self._window):
            names = [self.name_of(number) for number in range(first, first + self._window)]
            messages = [producer.create_message(self.queue, b"%d" % at, message_key=key or None) for key, at in names]
            self.results += await asyncio.gather(*[self.send(producer, message) for message in messages])
            for name in names:
                self.history.sent(*name)
            self._progress.set()
            await asyncio.sleep(0)

    async def send(self, producer, message):
        return await producer.send(message)

    async def _consume(self, consumer):
        while not self.done:
            await self.receive(consumer, 0.5)

    async def receive(self, consumer, timeout):
        """Record and settle what comes within `timeout` seconds, and return it."""
        messages = await consumer.batch_receive(100, timeout=timeout)
        for message in messages:
            self.deliveries[int(message.data)] += 1
            self.history.delivered(message.message_key or "", int(message.data), self.identity(message))
        self._progress.set()
        await self.settle(consumer, messages)
        return messages

    def identity(self, message):
        return message.message_id

    async def settle(self, consumer, messages):
        for message in messages:
            try:
                await message.ack()
            except oms.OMSRuntimeException as refused:
                if refused.code != self._refusal:
                    raise
            else:
                self.settled.add(int(message.data))


class Loss:
    """For a proxy's `drops_requests` or `drops_responses`, which it reads for each block: true, and counts them."""

    blocks = 0

    def __bool__(self):
        self.blocks += 1
        return True


async def cut_after_lost_responses(proxy):
    """Cut all connections after the server has confirmed something that the client does not hear of."""
    proxy.drops_responses = True
    await asyncio.sleep(0.02)  # the length of the outage
    proxy.cut()
    proxy.drops_responses = False
