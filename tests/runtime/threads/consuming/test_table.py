# Generated from tests/runtime/aio/consuming/test_table.py by scripts/unasync.py: change that file instead.
"""A queue as a table, on both APIs."""

import pytest

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.threads.consuming import table as module
from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE


def put(access_point: object, *rows: tuple[str, str], queue: str = "prices") -> None:
    with access_point.create_producer() as producer:
        for key, value in rows:
            producer.send(producer.create_message(queue, value.encode(), message_key=key))


def rows(table: object) -> list[tuple[str, bytes]]:
    return [(message.message_key, message.data) for message in table]


@pytest.mark.parametrize("partitions", [1, 3])
def test_the_newest_of_each_key(url: str, partitions: int) -> None:
    with connect(url) as access_point:
        access_point.resource_manager().create_queue("prices", partitions=partitions, compact=True)
        table = access_point.table("prices")
        assert rows(table) == []
        assert table.get("a") is None
        put(access_point, ("a", "1"), ("b", "1"), ("a", "2"), ("c", "1"), ("b", ""), ("d", "1"))
        assert sorted(rows(table)) == [("a", b"2"), ("c", b"1"), ("d", b"1")]
        found = table.get("a")
        assert (found.data, found.message_key) == (b"2", "a")
        assert table.get("b") is None
        with pytest.raises(OMSRuntimeException) as caught:
            rows(access_point.table("none"))
        assert caught.value.code == 1404


def test_it_is_read_as_it_was(url: str) -> None:
    with connect(url) as access_point:
        access_point.resource_manager().create_queue("prices", compact=True)
        put(access_point, *[(key, "1") for key in "abc"])
        found = []
        for message in access_point.table("prices"):
            put(access_point, ("a", "2"), ("c", ""), ("d", "1"))
            found.append((message.message_key, message.data))
        assert found == [("a", b"1"), ("b", b"1"), ("c", b"1")]


def test_follow(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with connect(url) as access_point:
        access_point.resource_manager().create_queue("prices", partitions=2, compact=True)
        put(access_point, ("a", "1"), ("b", "1"))
        table = access_point.table("prices").follow()
        assert (table.get("a")).data == b"1"
        put(access_point, ("a", "2"), ("b", ""), ("c", "1"))
        assert {key: message.data for key, message in (table.messages()).items()} == {"a": b"2", "c": b"1"}
        assert table.get("b") is None
        assert table.changes(timeout=0.01) == []
        put(access_point, ("c", "2"))
        assert [message.data for message in table.changes(timeout=PATIENCE)] == [b"2"]
        late = module.monotonic() + 100_000
        monkeypatch.setattr(module, "monotonic", lambda: late)
        assert len(table.refresh()) == 6
        assert (table.get("c")).data == b"2"


def test_any_queue_and_messages_without_keys(memory: str) -> None:
    with connect(memory) as access_point:
        with access_point.create_producer() as producer:
            producer.send(producer.create_message("plain", b"x"))
        put(access_point, ("a", "1"), ("a", "2"), queue="plain")
        assert rows(access_point.table("plain")) == [("a", b"2")]
        assert list((access_point.table("plain").follow()).messages()) == ["a"]


def test_put_and_delete_make_a_compacted_queue(url: str) -> None:
    with connect(url) as access_point:
        table, manager = access_point.table("prices"), access_point.resource_manager()
        table.put("a", b"1", properties={"by": "ada"})
        table.put(17, {"price": 2})
        table.put("c", "3")
        table.delete("c")
        table.delete("never")
        assert rows(table) == [("a", b"1"), ("17", b'{"price":2}')]
        assert (table.get("a")).properties == {"by": "ada"}
        assert (manager.describe_queue("prices")).config["compact"]
        manager.delete_queue("prices")
        table.delete("a")
        assert (manager.describe_queue("prices")).config["compact"]


def test_a_wrong_put_is_refused() -> None:
    with connect("memory://") as access_point:
        table = access_point.table("prices")
        for empty in (b"", ""):
            with pytest.raises(OMSRuntimeException, match=r"delete\(key\)"):
                table.put("a", empty)
        with pytest.raises(OMSRuntimeException, match="key"):
            table.put(None, b"1")
        with pytest.raises(OMSRuntimeException, match="transaction"):
            table.put("a", b"1", transaction=True)
        assert "default://prices" not in access_point.resource_manager().list_queues()


def test_a_put_takes_effect_with_its_transaction(url: str) -> None:
    with connect(url) as access_point, access_point.create_producer() as producer:
        table = access_point.table("prices")
        table.put("old", b"1")
        access_point.send("in", b"x")
        with access_point.create_pull_consumer("in", "g") as consumer:
            message = consumer.receive(PATIENCE)
            for commits in (False, True):
                transaction = producer.transaction()
                table.put("new", b"2", transaction=transaction)
                table.delete("old", transaction=transaction)
                transaction.ack(message)
                assert rows(table) == [("old", b"1")]
                (transaction.commit() if commits else transaction.rollback())
                assert rows(table) == [("new", b"2") if commits else ("old", b"1")]
                group = access_point.resource_manager().describe_group("in", "g")
                assert group.in_flight == (0 if commits else 1)
