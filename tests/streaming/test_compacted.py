"""Captured changes on their way into a compacted queue."""

import pytest
from confluent_kafka.admin import AdminClient, NewPartitions

import openmessaging.blocking as oms
from openmessaging.broker.maintenance.compaction import REVIEW_INTERVAL
from openmessaging.connectors.interface import Checkpoint, ConnectException
from openmessaging.connectors.worker.sender import Sender
from openmessaging.testing.servers import OmsServer
from tests.connectors.worker.support import Collected
from tests.server.kafka.test_store import maintain
from tests.streaming.capturing import Table, pipe, rows, store
from tests.streaming.test_captured import flat, history
from tests.waiting import PATIENCE

DAYS = 2 * 86_400_000


@pytest.mark.parametrize("compact", [False, True])
def test_protobuf_rows_with_only_defaults_or_a_new_null(mq, compact):
    definition = 'syntax = "proto3"; message Row { int32 id = 1; optional int32 n = 2; }'
    converter, table = {"type": "protobuf", "registry": mq.url, "schema": definition}, Table(n="int32")
    mq.resource_manager().create_queue("q", compact=compact, retention="keep")
    records = table.insert(id=9, n=1) + table.truncate() + table.insert(id=0, n=None) + table.insert(id=1, n=1)
    records += table.update(id=1, n=None) + table.insert(id=2, n=2) + table.delete(id=2)
    records += table.insert(id=3, n=3) + table.update(id=3)
    pipe(mq, records, converter=converter, sink=(sink := Collected()))
    assert rows(mq) == [{"id": 0, "n": None}, {"id": 1, "n": None}, {"id": 3, "n": 3}]
    assert sink.data == [each.data for each in records]
    assert not compact or len(list(mq.table("q"))) == 3


@pytest.mark.parametrize("sends", [1, 2, 3])
def test_a_truncate_that_is_cut_short_is_done_again(tmp_path, monkeypatch, sends):
    async def send(self, messages):
        await whole(self, messages)
        sent.append(messages)
        if len(sent) == sends:
            raise ConnectException("the end")

    async def source(context):
        if not context.offsets:
            yield records

    table, whole, sent = Table(), Sender.send, []
    records = table.truncate() + table.insert(id=1)
    records[0].offset, records[1].offset = 1, 2
    monkeypatch.setattr(Sender, "send", send)
    with oms.connect(tmp_path) as mq:
        mq.resource_manager().create_queue("q", compact=True)
        store(mq, table.snapshot(*({"id": n} for n in range(600))))
        with pytest.raises(ConnectException, match="the end"):
            pipe(mq, [], source=source)
        assert rows(mq) == []
        pipe(mq, [], source=source)
    # If the store has already compacted the table above, its tombstones wait for a review.
    maintain(tmp_path, DAYS, pause=REVIEW_INTERVAL)
    with oms.connect(tmp_path) as mq:
        assert (rows(mq), mq.resource_manager().describe_queue("q").messages) == ([{"id": 1}], 1)


@pytest.mark.parametrize("partition", [0, 1])
def test_a_table_behind_another_stays_in_its_partition(mq, partition):
    table = Table()
    mq.resource_manager().create_queue("q", 2, compact=True)
    store(mq, Table("other").snapshot(*({"id": -n} for n in range(600))), partition=partition)
    store(mq, table.snapshot({"id": 1}), partition=partition)
    pipe(mq, table.delete(id=1))
    assert mq.resource_manager().describe_queue("q").offsets[partition] == (0, 602)


def test_the_keys_of_a_table_behind_another_are_known_after_a_restart(mq):
    one, other = Table("a"), Table("b")
    mq.resource_manager().create_queue("q", compact=True)
    store(mq, one.snapshot(*({"id": -n} for n in range(600))))
    pipe(mq, [*other.snapshot({"id": 1}), Checkpoint("snapshot:public.b", {"done": True})])
    with pytest.raises(ConnectException, match="have a row with the same key"):
        pipe(mq, one.insert(id=1))


@pytest.mark.slow
@pytest.mark.parametrize("compact", [False, True])
def test_a_kafka_topic_that_gets_more_partitions(compact):
    (changes, states), sink = history(2), Collected()
    with OmsServer(kafka=True) as server:
        url = f"oms:kafka://{server.bootstrap_servers}/local"
        with oms.connect(url) as mq:
            mq.resource_manager().create_queue("q", 1, compact=compact)
            pipe(mq, flat(changes[:25]), sink=sink)
        admin = AdminClient({"bootstrap.servers": server.bootstrap_servers})
        admin.create_partitions([NewPartitions("q", 7)])["q"].result(PATIENCE)
        with oms.connect(url) as mq:
            pipe(mq, flat(changes[25:]), sink=sink)
            assert (rows(mq), sink.data) == (states[-1], [each.data for each in flat(changes)])
            assert sum(end > 0 for _, end in mq.resource_manager().describe_queue("q").offsets) == 2 - compact
