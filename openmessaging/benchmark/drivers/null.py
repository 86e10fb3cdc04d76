"""A system that costs nothing, to measure the generator itself."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from openmessaging.benchmark.driver import Deliveries, Driver, Durability, Send, Settings


class NullDriver(Driver):
    """Hands each batch to the subscriptions of its own process."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self.durability = Durability(sync="never", copies=1, quorum=1)
        self._topics: dict[str, dict[str, asyncio.Queue[Sequence[bytes]]]] = {}

    async def create_topic(self, topic: str, partitions: int) -> None:
        """Do nothing: a topic exists once it is used."""

    async def create_producer(self, topic: str) -> Send:
        """Create a producer."""
        subscriptions = self._topics.setdefault(topic, {})

        async def send(bodies: Sequence[bytes], _keys: Sequence[str] | None) -> None:
            for queue in subscriptions.values():
                queue.put_nowait(bodies)
            await asyncio.sleep(0)

        return send

    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        """Join a subscription."""
        queue = self._topics.setdefault(topic, {}).setdefault(subscription, asyncio.Queue())

        async def deliveries() -> Deliveries:
            while True:
                yield {0: await queue.get()}

        return deliveries()
