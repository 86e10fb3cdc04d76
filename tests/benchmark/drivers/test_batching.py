"""Concurrent sends that a driver joins into batches."""

import asyncio
from collections.abc import Sequence

import pytest

from openmessaging.benchmark import read_workloads
from openmessaging.benchmark.drivers.batching import MAX_BYTES, Pattern, batched, pattern_of
from openmessaging.system.loops import shielded
from tests.waiting import until_async


class Held:
    """A producer whose calls wait for the test."""

    def __init__(self) -> None:
        self.calls: list[tuple[Sequence[bytes], Sequence[str] | None]] = []
        self.answer: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def send(self, bodies: Sequence[bytes], keys: Sequence[str] | None) -> None:
        self.calls.append((list(bodies), keys))
        await shielded(self.answer)


@pytest.mark.parametrize(
    ("name", "pattern"),
    [
        ("one-sender", Pattern.ONE_SENDER),
        ("64-senders", Pattern.MANY_SENDERS),
        ("delivery", Pattern.SCHEDULED),
        ("produce-1kb", Pattern.BULK),
        ("highest-rate", Pattern.BULK),
    ],
)
def test_the_pattern_of_a_workload(name: str, pattern: Pattern) -> None:
    assert pattern_of(read_workloads(name)[0]) is pattern


async def test_sends_are_joined_in_order_up_to_a_size() -> None:
    held, large = Held(), bytes(MAX_BYTES)
    held.answer.set_result(None)
    send = batched(held.send, Pattern.MANY_SENDERS, 1)
    await asyncio.gather(send([b"a"], None), send([b"b"], ["1"]), send([b"c"], ["2"]), send([large], ["3"]))
    assert held.calls == [([b"a"], None), ([b"b", b"c"], ["1", "2"]), ([large], ["3"])]


async def test_scheduled_sends_are_joined_only_behind_an_unanswered_call() -> None:
    held = Held()
    send = batched(held.send, Pattern.SCHEDULED, 1)
    sends = asyncio.gather(*(send([body], None) for body in (b"a", b"b", b"c")))
    await until_async(lambda: held.calls)
    held.answer.set_result(None)
    await sends
    assert held.calls == [([b"a"], None), ([b"b", b"c"], None)]


@pytest.mark.parametrize("cancelled", [False, True])
async def test_no_send_of_a_failed_batch_succeeds(cancelled: bool) -> None:
    held = Held()
    send = batched(held.send, Pattern.MANY_SENDERS)
    sends = [asyncio.ensure_future(send([b"a"], None)) for _ in range(3)]
    await until_async(lambda: held.calls)
    if cancelled:
        sends[0].cancel()
    else:
        held.answer.set_exception(ConnectionError())
    assert None not in await asyncio.gather(*sends, return_exceptions=True)
