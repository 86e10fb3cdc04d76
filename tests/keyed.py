"""The queues of one group at a state URL, for tests that read them by key."""

import asyncio
import uuid

import openmessaging as oms
from openmessaging.runtime.positions import end_of, messages_of


class State:
    """A connection, as a context manager. Unless it is `another` of an earlier one, it creates the queues."""

    def __init__(self, url, partitions=1, stem=None):
        self._url = url
        self._partitions = partitions
        self._creates = stem is None
        self.stem = stem or f"jobs-{uuid.uuid4().hex[:8]}.default"
        self.records = f"default://{self.stem}.job-states.external"
        self.notes = f"default://{self.stem}.job-notes.external"

    async def __aenter__(self):
        self.mq = await oms.connect(self._url).__aenter__()
        self.driver = await self.mq.get_driver()
        if self._creates:
            await self.create()
        return self

    async def __aexit__(self, *failure):
        await self.mq.__aexit__(*failure)

    def another(self, url=None):
        return State(url or self._url, self._partitions, self.stem)

    async def create(self):
        await self.driver.create_queue(self.records, self._partitions, {"retention": "keep", "retention_age": 3600})
        await self.driver.create_queue(self.notes, self._partitions, {"compact": True})

    async def send(self, queue, key, body=b"1", partition=0):
        return (await self.mq.send(queue, body, key=key, partition=partition)).offset

    async def send_many(self, queue, keys, body=b"1"):
        await asyncio.gather(*(self.send(queue, key, body) for key in keys))

    async def read(self, queue, key, start=0, partition=0):
        """Return the messages of all pages."""
        messages = []
        while True:
            page = await self.driver.read_key(queue, partition, key, start)
            messages += messages_of(page.deliveries)
            if not page.more:
                return messages
            start = end_of(page.deliveries)

    async def bodies(self, queue, key, start=0, partition=0):
        return [message.data for message in await self.read(queue, key, start, partition)]

    async def listed(self, subject, after=-1):
        page = await self.driver.list_keys(self.notes, 0, subject, after)
        return list(page.offsets), page.total
