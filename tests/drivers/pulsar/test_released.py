"""Queues, groups, offsets and the order of keys that a release has in use, under today's code and beside it."""

import asyncio
import json

import pytest

from openmessaging.model.keys import partition_of_key
from tests import released
from tests.drivers.pulsar.test_driver import connect, taken
from tests.drivers.pulsar.test_neighbours import KEYS, places, topic

PROGRAM = """
import asyncio, json, sys
import openmessaging as oms

async def main(url, ours, theirs, keys):
    async with oms.connect(url) as point, point.create_producer() as producer:
        if f"default://{ours}" not in await point.resource_manager().list_queues():
            for queue in (ours, ours + "-empty"):
                await point.resource_manager().create_queue(queue, 3)
        sent = []
        for queue in (ours, theirs):
            sent += [await producer.send(producer.create_message(queue, b"x", message_key=key)) for key in keys]
        async with point.create_pull_consumer(ours, group="a__b", order="key") as consumer:
            done = await consumer.receive(timeout=60)
            await done.ack()
            await consumer.flush()
        print(json.dumps([[each.partition, each.offset] for each in (done, *sent[: len(keys)])]))

asyncio.run(main(*sys.argv[1:4], sys.argv[4:]))
"""


@pytest.mark.parametrize("commit", released.UP_TO_SECOND)
async def test_what_a_release_has_in_use_goes_on(pulsar_server, queue, commit):
    ours, theirs = f"{queue}__x:y", f"{queue}-theirs"
    pulsar_server.admin("PUT", f"{topic(theirs)}/partitions", 3)
    arguments = (released.released(commit), "-c", PROGRAM, pulsar_server.url, ours, theirs, *KEYS)
    done, *sent = map(tuple, json.loads(await asyncio.to_thread(released.run, *arguments)))
    async with connect(pulsar_server) as access_point:
        manager = access_point.resource_manager()
        assert sorted([(each.partition, each.offset) async for each in manager.browse(ours)]) == sorted(sent)
        for name in (ours, theirs, f"{ours}-empty"):
            assert await places(access_point, name) == [partition_of_key(key, 3) for key in KEYS], name
        await manager.update_queue(ours, retention="keep")
        async with access_point.create_pull_consumer(ours, group="a__b", order="key", update=True) as consumer:
            seen = set()
            for _ in range(2 * len(KEYS) - 1):
                message = await taken(consumer)
                seen.add((message.partition, message.offset))
                await message.ack()
            assert set(sent) - seen == {done}
            await consumer.flush()
        later, *more = map(tuple, json.loads(await asyncio.to_thread(released.run, *arguments)))
        assert later in more, "the release goes on where today's code has stopped"
        assert (await manager.describe_queue(ours)).groups == ["a__b"]
