"""Producers and transactions."""

from __future__ import annotations

import asyncio
from typing import Any

from openmessaging.conformance.adapter.core import Core, wait_until
from openmessaging.conformance.adapter.interceptors import ConsumerWatch, ProducerWatch
from openmessaging.model.driver.transaction import TransactionCheck
from openmessaging.model.errors import Code, error
from openmessaging.model.formats.json_form import from_json, from_value, to_json
from openmessaging.model.formats.value_text import read_binary
from openmessaging.model.message import Message
from openmessaging.runtime.result import SendResult
from openmessaging.runtime.transaction_check import TransactionStateCheckContext
from openmessaging.system.loops import shielded


def as_result(result: SendResult) -> dict[str, Any]:
    """A send result as the protocol writes it."""
    return {
        "messageId": result.message_id,
        "destination": result.destination,
        "partition": result.partition,
        "offset": result.offset,
        "storeTimestamp": result.store_timestamp,
        "durability": str(result.durability),
        "duplicate": result.duplicate,
    }


class Checks:
    """A transaction check listener that gives a scripted answer and records its calls."""

    def __init__(self, answer: str) -> None:
        self.answer = answer
        self.asked: list[str] = []
        self._came = asyncio.Event()

    def check(self, _: Message, context: TransactionStateCheckContext) -> None:
        """Record the check and return the scripted answer."""
        self.asked.append(context.transaction_id)
        self._came.set()
        if self.answer == "raise":
            raise RuntimeError("the check fails, as it was told to")
        getattr(context, self.answer)()

    async def wait(self, count: int, timeout: float) -> list[str]:
        """Wait for a number of checks or the timeout, and return their transaction ids."""
        await wait_until(lambda: len(self.asked) >= count, self._came, timeout)
        return list(self.asked)


class Producing(Core):
    """Operations of producers."""

    async def do_create_producer(
        self,
        point: str,
        start: bool = True,
        check: str | None = None,
        check_times: dict[str, Any] | None = None,
        interceptors: list[dict[str, Any]] | None = None,
        **options: Any,
    ) -> str:
        """Create a producer; `check`: what its listener answers."""
        if check is not None:
            options["transaction_state_check_listener"] = Checks(check)
        if check_times is not None:
            options["transaction_check"] = TransactionCheck(**check_times)
        producer = self.get(point).create_producer(**options)
        for each in interceptors or []:
            producer.add_interceptor(ProducerWatch(each))
        if start:
            await producer.start()
        handle = self.keep("producer", producer)
        if check is not None:
            self._handles[f"{handle}/checks"] = options["transaction_state_check_listener"]
        return handle

    async def do_create_message(
        self,
        producer: str,
        queue: str,
        data: str,
        properties: dict[str, Any] | None = None,
        header: dict[str, Any] | None = None,
    ) -> dict[str, Any]:
        """A message of the producer's factory."""
        values = {name: from_value(name, value) for name, value in (properties or {}).items()}
        factory = self.get(producer)
        return to_json(factory.create_message(queue, read_binary(data), properties=values, **(header or {})))

    async def do_send(
        self, producer: str, message: dict[str, Any] | None = None, messages: list[dict[str, Any]] | None = None
    ) -> dict[str, Any]:
        """Send a message or a batch; also returns the messages as the send left them."""
        sender = self.get(producer)
        if message is not None:
            one = from_json(message)
            results = [await sender.send(one)]
            return {"results": [as_result(each) for each in results], "messages": [to_json(one)]}
        many = [from_json(each) for each in messages or []]
        results = list(await sender.send(many))
        return {"results": [as_result(each) for each in results], "messages": [to_json(each) for each in many]}

    async def do_send_to(self, point: str, queue: str, data: str, deliver_at: int | None = None) -> None:
        """Send in one call."""
        await self.get(point).send(queue, read_binary(data), deliver_at=deliver_at and deliver_at / 1000)

    async def do_forward(self, producer: str, consumer: str, receipt: str, queue: str) -> None:
        """Send a received message on."""
        received = self._handles[f"{consumer}/held"][receipt]
        received.destination = queue
        await self.get(producer).send(received)

    async def do_send_async(self, producer: str, message: dict[str, Any]) -> str:
        """Send asynchronously; returns a future."""
        return self.keep("future", self.get(producer).send_async(from_json(message)))

    async def do_future(self, future: str, timeout: float = 10.0) -> dict[str, Any]:
        """Wait for a future's result."""
        found = self.get(future)
        try:
            async with asyncio.timeout(timeout):
                result = await shielded(found)
        except TimeoutError as cause:
            raise error(Code.REQUEST_TIMEOUT, f"{future} is not done") from cause
        return {"result": as_result(result), "isDone": found.is_done(), "isCancelled": found.is_cancelled()}

    async def do_send_oneway(self, producer: str, messages: list[dict[str, Any]]) -> None:
        """Send without a result or an error."""
        sender = self.get(producer)
        for each in messages:
            sender.send_oneway(from_json(each))

    async def do_flush(self, service: str) -> None:
        """Wait until earlier sends or settlements are durable."""
        await self.get(service).flush()

    async def do_send_once(
        self, producer: str, message: dict[str, Any], key: str | None = None, sequence: int | None = None
    ) -> dict[str, Any]:
        """Send unless it was sent before."""
        return as_result(await self.get(producer).send_once(from_json(message), key=key, sequence=sequence))

    async def do_last_sequence(self, producer: str, queue: str) -> int:
        """The last number of a named producer."""
        return int(self.get(producer).last_sequence(queue))

    async def do_prepare(self, producer: str, message: dict[str, Any]) -> dict[str, Any]:
        """Store a message that nobody receives before it is committed."""
        result = await self.get(producer).prepare(from_json(message))
        return {
            "transaction": self.keep("transaction", result),
            "messageId": result.message_id,
            "transactionId": result.transaction_id,
        }

    async def do_begin(self, producer: str) -> str:
        """A transaction over queues and acknowledgements."""
        return self.keep("transaction", self.get(producer).transaction())

    async def do_transaction_send(self, transaction: str, message: dict[str, Any]) -> None:
        """Send within a transaction."""
        await self.get(transaction).send(from_json(message))

    async def do_transaction_ack(self, transaction: str, consumer: str, receipts: list[str]) -> None:
        """Acknowledge within a transaction."""
        held = self._handles[f"{consumer}/held"]
        await self.get(transaction).ack([held[receipt] for receipt in receipts])

    async def do_commit(self, transaction: str) -> None:
        """Commit a transaction."""
        await self.get(transaction).commit()

    async def do_rollback(self, transaction: str) -> None:
        """Roll back a transaction."""
        await self.get(transaction).rollback()

    async def do_checks(self, producer: str, count: int, timeout: float) -> list[str]:
        """Transaction ids that the producer's listener was asked about."""
        checks: Checks = self.get(f"{producer}/checks")
        return await checks.wait(count, timeout)

    async def do_cancel_delayed(self, producer: str, queue: str, message_id: str) -> bool:
        """Cancel a delayed message."""
        return bool(await self.get(producer).cancel(queue, message_id))

    async def do_reschedule(self, producer: str, queue: str, message_id: str, delay: float) -> bool:
        """Change a delayed message's delivery time."""
        return bool(await self.get(producer).reschedule(queue, message_id, delay=delay))

    async def do_intercepted(self, service: str) -> list[list[str]]:
        """The recorded interceptor calls of a producer or consumer: hook, interceptor name, body."""
        found = self.get(service)._interceptors
        watches = [each for each in found if isinstance(each, ProducerWatch | ConsumerWatch)]
        return sorted((event for watch in watches for event in watch.events), key=lambda event: int(event[3]))
