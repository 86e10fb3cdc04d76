"""Queues and groups of the releases go on under today's driver, and beside it."""

import asyncio

import pytest

from tests import released
from tests.drivers.nats.conftest import connected, take

PROGRAM = """
import sys
import openmessaging.blocking as oms

url, queue, group, first = sys.argv[1:]
with oms.connect(url) as mq, mq.create_producer() as producer:
    if first == "0":
        mq.resource_manager().create_queue(queue, 4)
    for at in range(4):
        print(producer.send(producer.create_message(queue, b"%d" % (int(first) + at), message_key=f"k{at}")).partition)
    with mq.create_pull_consumer(queue, group=group, update=True, prefetch=0) as consumer:
        for _ in range(2):
            message = consumer.receive(timeout=60)
            print(int(message.data))
            message.ack()
"""


@pytest.mark.parametrize("commit", released.UP_TO_SECOND)
@connected
async def test_a_rolling_deploy_keeps_queues_groups_and_partitions(server, mq, queue, commit) -> None:
    name, group, sources = f"{queue}:a__b.c", "billing@eu", released.released(commit)

    async def run_release(first: int) -> list[int]:
        printed = await asyncio.to_thread(released.run, sources, "-c", PROGRAM, server.url, name, group, str(first))
        return [int(word) for word in printed.split()]

    *partitions, one, two = await run_release(0)
    assert [(await mq.send(name, str(4 + at), key=f"k{at}")).partition for at in range(4)] == partitions
    async with mq.create_pull_consumer(name, group=group, update=True, prefetch=0) as consumer:
        seen = [one, two, *(int(each.text) for each in await take(consumer, 3))]
        seen += (await run_release(8))[4:]
        seen += [int(each.text) for each in await take(consumer, 5)]
    assert seen == list(range(12))
    manager = mq.resource_manager()
    info = await manager.describe_queue(name)
    assert (info.groups, info.config) == ([group], {"retention": "keep"})
    assert {each for each in await manager.list_queues() if queue in each} == {f"default://{name}"}
