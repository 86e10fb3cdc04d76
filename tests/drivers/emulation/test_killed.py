"""Transactions, deduplication and schedules on real systems, by processes that are killed within a commit."""

import asyncio
import os
import secrets
import signal
import sys
from itertools import count
from pathlib import Path

import pytest

import openmessaging as oms
from openmessaging.drivers.emulation.layer import Layer
from openmessaging.drivers.emulation.occurrences import OccurrenceSender
from openmessaging.model.arguments.url_options import with_options
from tests.waiting import PATIENCE

COUNT = 12


def die_at(queue, number, stored):
    """Kill this process when it sends to a queue for the nth time: before the system has the batch, or just after."""
    initialize, sends = Layer.__init__, count(1)

    def fatal(send):
        async def fatal_send(batches, *settlements):
            is_last = batches[0].destination.endswith(queue) and next(sends) == number
            placements = await send(batches, *settlements) if stored or not is_last else None
            if is_last:
                os.kill(os.getpid(), signal.SIGKILL)
            return placements

        return fatal_send

    def over_a_fatal_driver(layer, inner, adds):
        if isinstance(layer, OccurrenceSender):
            inner.commit = fatal(inner.commit)
        else:
            inner.send = fatal(inner.send)
        initialize(layer, inner, adds)

    Layer.__init__ = over_a_fatal_driver


async def copy(mq, name):
    """Copy each message to two queues."""
    consumer = mq.create_pull_consumer(f"{name}-in", group="copy", invisible_time=8.0, prefetch=1)
    async with consumer, mq.create_producer() as producer:
        while True:
            if message := await consumer.receive(timeout=1.0):
                try:
                    async with producer.transaction() as transaction:
                        await transaction.send(f"{name}-a", message.body)
                        await transaction.send(f"{name}-b", message.body)
                        await transaction.ack(message)
                except oms.errors.OMSRuntimeException as failure:
                    if failure.field != "receipt":
                        raise


async def load(mq, name):
    async with mq.create_producer(name=name) as producer:
        for number in range(COUNT):
            await producer.send_once(producer.create_message(f"{name}-numbered", str(number)), sequence=number)


async def tick(mq, name):
    await mq.resource_manager().create_schedule(name, f"{name}-ticks", b"", every=0.1, count=COUNT, replace=True)
    await asyncio.sleep(PATIENCE)


async def doomed(url, name, work, suffix, stored):
    die_at(name + suffix, 1 if work == "tick" else 3, stored == "after")
    async with oms.connect(url) as mq:
        await globals()[work](mq, name)


async def take(mq, queue):
    found = []
    async with mq.create_pull_consumer(queue, group="check") as consumer:
        while message := await consumer.receive(timeout=PATIENCE if len(found) < COUNT else 0.5):
            found.append(message)
            await message.ack()
    return found


@pytest.fixture
def server(system, request):
    return request.getfixturevalue(f"{system}_server")


@pytest.mark.parametrize(
    "system",
    [
        pytest.param("nats", marks=pytest.mark.system("nats")),
        *(
            pytest.param(name, marks=[pytest.mark.system(name), pytest.mark.soak])
            for name in ("redis", "kafka", "rabbitmq", "pulsar", "postgresql")
        ),
    ],
)
async def test_another_process_completes_what_a_killed_one_committed(server):
    def url(emulation):
        return with_options(server.url, {**server.attributes, "emulate": emulation})

    bodies = [str(number) for number in range(COUNT)]

    async def killed(emulation, name, work, suffix, stored):
        arguments = ["-m", __name__, url(emulation), name, work, suffix, stored]
        process = await asyncio.create_subprocess_exec(sys.executable, *arguments, cwd=Path(__file__).parents[3])
        try:
            assert await asyncio.wait_for(process.wait(), PATIENCE) == -signal.SIGKILL
        finally:
            if process.returncode is None:
                process.kill()

    async def transactions(mq, name, stored):
        for body in bodies:
            await mq.send(f"{name}-in", body)
        await killed("transactions", name, "copy", "-b", stored)
        copying = asyncio.create_task(copy(mq, name))
        try:
            for queue in ("a", "b"):
                assert sorted((each.text for each in await take(mq, f"{name}-{queue}")), key=int) == bodies
        finally:
            copying.cancel()
            await asyncio.wait([copying])

    async def unique(mq, name, stored):
        await killed("unique", name, "load", "-numbered", stored)
        await load(mq, name)
        assert [each.text for each in await take(mq, f"{name}-numbered")] == bodies

    async def schedule(mq, name, stored):
        await mq.resource_manager().create_queue(f"{name}-ticks", retention="keep")  # or a consumed tick is not found
        await killed("schedule", name, "tick", "-ticks", stored)
        times = [each.properties["schedule.time"] for each in await take(mq, f"{name}-ticks")]
        await mq.resource_manager().delete_schedule(name)
        assert times == [times[0] + 100 * number for number in range(COUNT)]

    async def run(check, stored):
        async with oms.connect(url(check.__name__)) as mq:
            if check.__name__ in mq.emulated or (check is schedule and (await mq.get_driver()).clients_send_schedules):
                name = f"q{secrets.token_hex(4)}"
                if oms.Capability.BROWSE not in mq.capabilities:  # only such queues can be searched there
                    for target in {transactions: ("a", "b"), unique: ("numbered",)}.get(check, ()):
                        await mq.resource_manager().create_queue(f"{name}-{target}", retention="keep")
                await check(mq, name, stored)

    # One schedule only: two processes would send each other's messages, and neither be sure to die.
    pairs = [(check, stored) for check in (transactions, unique) for stored in ("before", "after")]
    await asyncio.gather(*(run(*each) for each in [*pairs, (schedule, "after")]))


if __name__ == "__main__":
    asyncio.run(doomed(*sys.argv[1:]))
