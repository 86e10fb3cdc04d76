"""How Redis keeps the index by key of a state URL. `tests/tasks/test_keyed_reads.py` has what it answers."""

import asyncio

import pytest

from openmessaging.drivers.redis.keys import STEP
from tests.keyed import State
from tests.waiting import until_async

pytestmark = pytest.mark.system("redis")


def stream_of(queue):
    return queue.removeprefix("default://")


def index_of(queue):
    return f"__oms:index/{stream_of(queue)}"


def add_entries(client, queue, keys, body="1"):
    """Add entries as a client does that knows no index."""
    with client.pipeline(transaction=False) as pipeline:
        for key in keys:
            pipeline.xadd(stream_of(queue), {"body": body, "key": key})
        return pipeline.execute()


def script_calls(client):
    return client.info("commandstats")["cmdstat_evalsha"]["calls"]


async def test_a_backlog_of_other_senders_is_indexed_in_steps(server, client):
    async with State(server.url) as state:
        add_entries(client, state.records, ["a", *map(str, range(10 * STEP)), "a"])

        before = script_calls(client)
        assert len(await state.read(state.records, "a")) == 2
        assert script_calls(client) - before >= 9


async def test_a_sender_leaves_nothing_to_index(server, client):
    keys = [f"job:{number}/waiting" for number in range(5 * STEP)]
    async with State(server.url) as state:
        await state.send(state.records, "loads the scripts")
        await state.send_many(state.notes, keys)

    assert client.zcard(index_of(state.notes)) == 2 * len(keys) + 1


async def test_concurrent_reads_share_a_call(server, client):
    async with State(server.url) as state:
        await state.read(state.records, "loads the script")

        before = script_calls(client)
        await asyncio.gather(*(state.read(state.records, str(number)) for number in range(100)))
        assert script_calls(client) - before <= 2


async def test_the_index_shrinks_with_its_queue_and_goes_with_it(server, client):
    keys = [f"s/{number}" for number in range(4 * STEP)]
    async with State(server.url) as state:
        await state.send_many(state.notes, keys)
        await state.send_many(state.notes, keys[1:], b"")
        assert client.zcard(index_of(state.notes)) == 3

        await state.send_many(state.records, keys)
        client.xtrim(stream_of(state.records), maxlen=100, approximate=False)
        await state.send(state.records, "last")

        async def size():
            return client.zcard(index_of(state.records))

        await until_async(size, lambda members: members <= 1.25 * 101 + 1)
        assert await state.bodies(state.records, keys[-1]) == [b"1"]

        await state.driver.purge_queue(state.records)
        await state.driver.delete_queue(state.notes)
        assert client.keys("__oms:index/*") == []


@pytest.mark.parametrize("evicted", [index_of, stream_of], ids=["index", "stream"])
async def test_either_key_may_be_evicted(server, client, evicted):
    async with State(server.url) as state:
        await state.send(state.notes, "s/old")
        assert await state.listed("s") == (["s/old"], 1)

        client.delete(evicted(state.notes))
        kept = ["s/old"] if evicted is index_of else []
        assert await state.listed("s") == (kept, len(kept))

        await state.send(state.notes, "s/new")
        assert await state.listed("s") == ([*kept, "s/new"], len(kept) + 1)


async def test_a_stream_that_is_made_anew_with_earlier_ids_is_noticed(server, client):
    async with State(server.url) as state:
        stream = stream_of(state.records)
        client.xadd(stream, {"body": "old", "key": "a"}, id="20-0")
        assert await state.bodies(state.records, "a") == [b"old"]

        client.delete(stream)
        client.xadd(stream, {"body": "earlier", "key": "a"}, id="10-0")
        client.xadd(stream, {"body": "later", "key": "a"}, id="30-0")
        assert await state.bodies(state.records, "a") == [b"earlier", b"later"]


async def test_a_note_whose_deletion_has_expired_unseen_is_gone(server, client):
    async with State(server.url) as state:
        _, deleted = add_entries(client, state.notes, ["s/kept", "s/deleted"])
        assert await state.listed("s") == (["s/kept", "s/deleted"], 2)

        client.xdel(stream_of(state.notes), deleted)
        assert await state.listed("s") == (["s/kept"], 1)
        assert await state.bodies(state.notes, "s/deleted") == []


async def test_a_full_server_answers(server, client):
    async with State(server.url) as state:
        add_entries(client, state.records, ["a"])
        client.config_set("maxmemory", 1)
        try:
            assert await state.bodies(state.records, "a") == [b"1"]
        finally:
            client.config_set("maxmemory", 0)


async def test_a_cluster_answers_for_queues_in_different_slots(small_cluster):
    async with State(small_cluster.url, partitions=2) as state:
        await asyncio.gather(state.send(state.records, "a"), state.send(state.notes, "s/a"))

        reads = [read for _ in range(3) for read in (state.bodies(state.records, "a"), state.listed("s"))]
        assert await asyncio.gather(*reads) == [[b"1"], (["s/a"], 1)] * 3
        await state.driver.delete_queue(state.records)
