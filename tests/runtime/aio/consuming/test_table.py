"""A queue as a table, on both APIs."""

import pytest

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.aio.consuming import table as module
from tests.runtime.aio.quick import connect
from tests.waiting import PATIENCE


async def put(access_point: object, *rows: tuple[str, str], queue: str = "prices") -> None:
    async with access_point.create_producer() as producer:
        for key, value in rows:
            await producer.send(producer.create_message(queue, value.encode(), message_key=key))


async def rows(table: object) -> list[tuple[str, bytes]]:
    return [(message.message_key, message.data) async for message in table]


@pytest.mark.parametrize("partitions", [1, 3])
async def test_the_newest_of_each_key(url: str, partitions: int) -> None:
    async with connect(url) as access_point:
        await access_point.resource_manager().create_queue("prices", partitions=partitions, compact=True)
        table = access_point.table("prices")
        assert await rows(table) == []
        assert await table.get("a") is None
        await put(access_point, ("a", "1"), ("b", "1"), ("a", "2"), ("c", "1"), ("b", ""), ("d", "1"))
        assert sorted(await rows(table)) == [("a", b"2"), ("c", b"1"), ("d", b"1")]
        found = await table.get("a")
        assert (found.data, found.message_key) == (b"2", "a")
        assert await table.get("b") is None
        with pytest.raises(OMSRuntimeException) as caught:
            await rows(access_point.table("none"))
        assert caught.value.code == 1404


async def test_it_is_read_as_it_was(url: str) -> None:
    async with connect(url) as access_point:
        await access_point.resource_manager().create_queue("prices", compact=True)
        await put(access_point, *[(key, "1") for key in "abc"])
        found = []
        async for message in access_point.table("prices"):
            await put(access_point, ("a", "2"), ("c", ""), ("d", "1"))
            found.append((message.message_key, message.data))
        assert found == [("a", b"1"), ("b", b"1"), ("c", b"1")]


async def test_follow(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async with connect(url) as access_point:
        await access_point.resource_manager().create_queue("prices", partitions=2, compact=True)
        await put(access_point, ("a", "1"), ("b", "1"))
        table = await access_point.table("prices").follow()
        assert (await table.get("a")).data == b"1"
        await put(access_point, ("a", "2"), ("b", ""), ("c", "1"))
        assert {key: message.data for key, message in (await table.messages()).items()} == {"a": b"2", "c": b"1"}
        assert await table.get("b") is None
        assert await table.changes(timeout=0.01) == []
        await put(access_point, ("c", "2"))
        assert [message.data for message in await table.changes(timeout=PATIENCE)] == [b"2"]
        late = module.monotonic() + 100_000
        monkeypatch.setattr(module, "monotonic", lambda: late)
        assert len(await table.refresh()) == 6
        assert (await table.get("c")).data == b"2"


async def test_any_queue_and_messages_without_keys(memory: str) -> None:
    async with connect(memory) as access_point:
        async with access_point.create_producer() as producer:
            await producer.send(producer.create_message("plain", b"x"))
        await put(access_point, ("a", "1"), ("a", "2"), queue="plain")
        assert await rows(access_point.table("plain")) == [("a", b"2")]
        assert list(await (await access_point.table("plain").follow()).messages()) == ["a"]


async def test_put_and_delete_make_a_compacted_queue(url: str) -> None:
    async with connect(url) as access_point:
        table, manager = access_point.table("prices"), access_point.resource_manager()
        await table.put("a", b"1", properties={"by": "ada"})
        await table.put(17, {"price": 2})
        await table.put("c", "3")
        await table.delete("c")
        await table.delete("never")
        assert await rows(table) == [("a", b"1"), ("17", b'{"price":2}')]
        assert (await table.get("a")).properties == {"by": "ada"}
        assert (await manager.describe_queue("prices")).config["compact"]
        await manager.delete_queue("prices")
        await table.delete("a")
        assert (await manager.describe_queue("prices")).config["compact"]


async def test_a_wrong_put_is_refused() -> None:
    async with connect("memory://") as access_point:
        table = access_point.table("prices")
        for empty in (b"", ""):
            with pytest.raises(OMSRuntimeException, match=r"delete\(key\)"):
                await table.put("a", empty)
        with pytest.raises(OMSRuntimeException, match="key"):
            await table.put(None, b"1")
        with pytest.raises(OMSRuntimeException, match="transaction"):
            await table.put("a", b"1", transaction=True)
        assert "default://prices" not in await access_point.resource_manager().list_queues()


async def test_a_put_takes_effect_with_its_transaction(url: str) -> None:
    async with connect(url) as access_point, access_point.create_producer() as producer:
        table = access_point.table("prices")
        await table.put("old", b"1")
        await access_point.send("in", b"x")
        async with access_point.create_pull_consumer("in", "g") as consumer:
            message = await consumer.receive(PATIENCE)
            for commits in (False, True):
                transaction = producer.transaction()
                await table.put("new", b"2", transaction=transaction)
                await table.delete("old", transaction=transaction)
                await transaction.ack(message)
                assert await rows(table) == [("old", b"1")]
                await (transaction.commit() if commits else transaction.rollback())
                assert await rows(table) == [("new", b"2") if commits else ("old", b"1")]
                group = await access_point.resource_manager().describe_group("in", "g")
                assert group.in_flight == (0 if commits else 1)
