"""`KeyedReads`, which every system that has an index by key at a state URL must answer alike."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from openmessaging.model.jobs.operations import LARGEST_PAGE
from openmessaging.runtime.positions import messages_of
from tests.keyed import State

SYSTEMS = [pytest.param(name, marks=pytest.mark.system(name)) for name in ("redis", "postgresql")]


@pytest.fixture(params=["directory", "oms", *SYSTEMS])
def url(request, tmp_path):
    if request.param == "directory":
        return tmp_path
    return request.getfixturevalue(f"{request.param}_server").url


async def test_a_key_has_its_own_messages_as_a_read_by_offset_gives_them(url):
    async with State(url) as state:
        for key, body in [("a", b"1"), ("ab", b"2"), ("a", b""), (None, b"3"), ("1:a", b"4"), ("é\\/ü", b"5")]:
            await state.mq.send(state.records, body, key=key, properties={"job": "{}"})
        stored = messages_of(await state.driver.read(state.records, 0, 0, 100))

        for key in ("a", "ab", "1:a", "é\\/ü", "unknown"):
            found = await state.read(state.records, key)
            assert [each.record for each in found] == [each.record for each in stored if each.key == key]
            assert [each.offset for each in found] == [each.offset for each in stored if each.key == key]

        assert await state.bodies(state.records, "a", stored[2].offset) == [b""]
        assert await state.bodies(state.records, "a", stored[2].offset + 1) == []


async def test_partitions_are_apart(url):
    async with State(url, partitions=2) as state:
        await state.send(state.records, "a", b"first", partition=0)
        await state.send(state.records, "a", b"second", partition=1)

        assert await state.bodies(state.records, "a", partition=1) == [b"second"]


async def test_a_long_history_comes_in_pages(url):
    async with State(url) as state:
        await state.send_many(state.records, ["a", "b"] * (LARGEST_PAGE + 1))

        first = await state.driver.read_key(state.records, 0, "a")
        assert first.more
        assert len(messages_of(first.deliveries)) <= LARGEST_PAGE
        assert len({each.offset for each in await state.read(state.records, "a")}) == LARGEST_PAGE + 1


async def test_large_messages_are_all_read(url):
    bodies = [bytes([number]) * (3 << 20) for number in range(4)]
    async with State(url) as state:
        for body in bodies:
            await state.send(state.records, "a", body)

        assert await state.bodies(state.records, "a") == bodies


async def test_a_subject_has_its_keys_in_the_order_of_their_newest_messages(url):
    async with State(url) as state:
        for key in ("s/a", "s/b", "s/c", "s/é", "s/d/e", "st/f", "s", "\\é/g"):
            await state.send(state.notes, key)
        await state.send(state.notes, "s/b", b"")
        rewritten = await state.send(state.notes, "s/a", b"2")

        assert await state.listed("s") == (["s/c", "s/é", "s/a"], 3)
        assert await state.listed("s", rewritten - 1) == (["s/a"], 3)
        assert await state.listed("s", rewritten) == ([], 3)
        assert await state.listed("s/d") == (["s/d/e"], 1)
        assert await state.listed("\\é") == (["\\é/g"], 1)
        assert await state.listed("unknown") == ([], 0)

        assert (await state.driver.list_keys(state.notes, 0, "s")).offsets["s/a"] == rewritten
        assert (await state.bodies(state.notes, "s/a"))[-1] == b"2"
        assert (await state.bodies(state.notes, "s/b"))[-1:] in ([], [b""])


async def test_a_large_subject_comes_in_pages(url):
    keys = [f"s/{number}" for number in range(LARGEST_PAGE + 1)]
    async with State(url) as state:
        await state.send_many(state.notes, keys)

        first = await state.driver.list_keys(state.notes, 0, "s")
        rest, total = await state.listed("s", max(first.offsets.values()))

    assert (len(first.offsets), first.total, total) == (LARGEST_PAGE, len(keys), len(keys))
    assert sorted([*first.offsets, *rest]) == sorted(keys)


async def test_a_missing_queue_is_reported_and_not_created(url):
    async with State(url) as state, state.another() as other:
        await state.send(state.records, "a")
        await state.read(state.records, "a")
        await other.driver.delete_queue(state.records)

        reads = (state.read(state.records, "a"), state.listed("s"), state.read(state.records, "b"))
        first, listed, second = await asyncio.gather(*reads, return_exceptions=True)
        assert (first.kind, listed, second.kind) == ("not_found", ([], 0), "not_found")
        assert state.records not in await state.driver.list_queues("default")


@pytest.mark.parametrize("change", ["purge", "replace"])
async def test_what_another_client_has_removed_is_gone(url, change):
    async with State(url) as state, state.another() as other:
        await state.send(state.records, "a", b"old")
        await state.send(state.notes, "s/old")
        assert await state.listed("s") == (["s/old"], 1)

        for queue in (other.records, other.notes):
            await (other.driver.purge_queue if change == "purge" else other.driver.delete_queue)(queue)
        if change == "replace":
            await other.create()
        await other.send(other.records, "a", b"new")
        await other.send(other.notes, "s/new")

        assert await state.bodies(state.records, "a") == [b"new"]
        assert await state.listed("s") == (["s/new"], 1)


async def test_each_sender_reads_back_its_message_and_all_before_it(url):
    """Ownership rests on this: no message may turn up later before one that has been read."""
    seen = []

    async def race(sender):
        for turn in range(40):
            key = f"job-{turn}"
            offset = await sender.send(sender.records, key)
            offsets = [each.offset for each in await sender.read(sender.records, key)]
            assert offset in offsets
            seen.append((key, offsets))

    async with State(url) as state, AsyncExitStack() as stack:
        senders = [await stack.enter_async_context(state.another()) for _ in range(4)]
        await asyncio.gather(*map(race, senders * 3))
        stored = messages_of(await state.driver.read(state.records, 0, 0, 1000))

    assert len(stored) == len(seen)
    for key, offsets in seen:
        assert offsets == [each.offset for each in stored if each.key == key][: len(offsets)]
