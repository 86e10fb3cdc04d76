"""Where reading begins and goes on: in offsets with gaps, after deletions, and beside an open Kafka transaction."""

import json
import secrets
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from openmessaging.errors import OMSRuntimeException, OMSTimeOutException
from openmessaging.streaming.spark import offsets
from tests.streaming.conftest import fill
from tests.streaming.spark.conftest import ON_SYSTEMS, connect
from tests.streaming.spark.test_reading import columns, read, running
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("pyspark")
SYSTEMS = [pytest.param(None, marks=pytest.mark.system("spark"), id="embedded"), *ON_SYSTEMS[1:]]
on_all = pytest.mark.parametrize("system", SYSTEMS, indirect=True)
# A purge stands in for retention. That of RocketMQ recreates the queue.
on_purging = pytest.mark.parametrize("system", SYSTEMS[:-1], indirect=True)
on_embedded = pytest.mark.parametrize("system", SYSTEMS[:1], indirect=True)


@pytest.fixture
def mq(system):
    with connect(system) as connection:
        yield connection


def created(mq, partitions=1, **settings):
    queue = f"q-{secrets.token_hex(4)}"
    mq.resource_manager().create_queue(queue, partitions, retention="keep", **settings)
    return queue


def send(mq, queue, values, **fields):
    """Send, and wait until all can be read: Kafka answers the commit of a list before it has marked its end."""
    fill(mq, queue, [{"n": n} for n in values], **fields)
    offsets.settled(mq, queue, f"offset:{1 << 62}")


def between(url, queue, start="earliest", end="latest"):
    return [row["n"] for row in read(url, queue, columns(n="long"), startingOffsets=start, endingOffsets=end)]


def purge(mq, queue):
    mq.resource_manager().purge_queue(queue)
    until(lambda: not mq.get_driver().describe_queue(mq.full(queue)).messages)


@on_all
def test_a_partition_that_was_empty_is_read_from_its_first_message(mq, system):
    queue = created(mq, 2)
    with running(system, queue, minPartitions=3) as run:
        assert run.trigger() == []
        start = run.offsets
        send(mq, queue, [0, 1], partition=0)
        assert run.trigger() == [0, 1]
        end = run.offsets
        send(mq, queue, [2], partition=1)
        assert run.batch(start, end) == [0, 1]
        assert (run.trigger(), run.trigger()) == ([2], [])
        assert run.batch(run.offsets, run.offsets) == []


@on_all
def test_offsets_of_rows_are_positions(mq, system):
    queue = created(mq)
    send(mq, queue, range(6))
    at = [row["_offset"] for row in read(system, queue)]
    assert between(system, queue, "offset:0") == list(range(6))
    assert between(system, queue, f"offset:{at[2]}", f"offset:{at[5]}") == [2, 3, 4]
    with running(system, queue, startingOffsets=json.dumps({0: at[4]})) as run:
        assert (run.trigger(), run.trigger()) == ([4, 5], [])


@on_purging
def test_retention_may_delete_what_was_read(mq, system):
    queue = created(mq, retention_age=3600)
    send(mq, queue, [0, 1])
    with running(system, queue) as run:
        assert run.trigger() == [0, 1]
    purge(mq, queue)
    send(mq, queue, [2])
    with running(system, queue, run.offsets) as restarted:
        assert restarted.trigger() == [2]


@on_purging
def test_deleted_messages_that_the_query_knew_of_are_an_error(mq, system):
    queue = created(mq, retention_age=3600)
    send(mq, queue, range(4))
    with running(system, queue, maxOffsetsPerTrigger=2) as run:
        start = run.offsets
        assert run.trigger() == [0, 1]
    purge(mq, queue)
    send(mq, queue, [4])
    with running(system, queue, run.offsets) as restarted:
        with pytest.raises(OMSRuntimeException, match="deleted before they were read"):
            restarted.trigger()
        with pytest.raises(OMSRuntimeException, match="deleted before they were read"):
            restarted.batch(start, run.offsets)


@on_purging
@pytest.mark.parametrize("limits", [{}, {"retention_age": 3600}], ids=["kept", "limited"])
def test_deleted_messages_that_the_query_never_saw_are_reported(mq, system, limits, caplog):
    queue = created(mq, **limits)
    send(mq, queue, [0])
    with running(system, queue) as run:
        assert run.trigger() == [0]
    send(mq, queue, [1])
    purge(mq, queue)
    send(mq, queue, [2])
    with running(system, queue, run.offsets) as restarted:
        if limits and mq.system in ("redis", "nats", "pulsar"):
            assert restarted.trigger() == [2]
            assert "before they were read" in caplog.text
        else:
            with pytest.raises(OMSRuntimeException, match="before they were read"):
                restarted.trigger()


@on_embedded
@pytest.mark.parametrize("start", ["offset:1", "key:a"])
def test_a_checkpoint_overrides_a_start_that_is_deleted(mq, system, start):
    send(mq, "q", [0])
    send(mq, "q", [1], key="a")
    with running(system, "q", infer=True, startingOffsets=start) as run:
        assert run.trigger() == [1]
    purge(mq, "q")
    send(mq, "q", [2])
    with running(system, "q", run.offsets, infer=True, startingOffsets=start) as restarted:
        assert restarted.trigger() == [2]
    with pytest.raises(OMSRuntimeException, match=r"were deleted|has the key"):
        read(system, "q", startingOffsets=start)


@on_embedded
def test_an_end_before_the_start_is_an_error(mq, system):
    send(mq, "q", range(4))
    assert between(system, "q", "offset:2", "offset:2") == []
    with pytest.raises(OMSRuntimeException, match="endingOffsets") as failure:
        between(system, "q", "offset:3", "offset:1")
    assert failure.value.code == 1418


@pytest.mark.soak
@pytest.mark.parametrize("system", ["pulsar"], indirect=True)
def test_a_position_may_lie_inside_a_batch_of_pulsar(mq, system, pulsar_server):
    import pulsar

    queue = created(mq)
    with closing(pulsar.Client(f"pulsar://127.0.0.1:{pulsar_server.port}")) as client:
        producer = client.create_producer(queue, batching_enabled=True, batching_max_publish_delay_ms=60_000)
        for n in range(10):
            producer.send_async(json.dumps({"n": n}).encode(), None)
        producer.flush()
    at = until(lambda: [row["_offset"] for row in read(system, queue)])
    assert at == list(range(at[0], at[0] + 10)), "one batch"
    assert between(system, queue, f"offset:{at[4]}", f"offset:{at[7]}") == [4, 5, 6]
    stored = None
    for expected in ([4, 5, 6, 7], [8, 9], []):
        with running(system, queue, stored, startingOffsets=f"offset:{at[4]}", maxOffsetsPerTrigger=4) as run:
            assert run.trigger() == expected
        stored = run.offsets


@pytest.mark.soak
@pytest.mark.parametrize("system", ["kafka"], indirect=True)
def test_a_position_behind_an_open_kafka_transaction_waits_for_it(mq, system, kafka_server):
    from confluent_kafka import Producer

    queue, now = created(mq), time.time_ns() // 1_000_000
    address = {"bootstrap.servers": f"127.0.0.1:{kafka_server.port}"}
    plain, other = Producer(address), Producer(address | {"transactional.id": queue})
    other.init_transactions()
    other.begin_transaction()
    for n, producer in enumerate((plain, plain, other, plain, plain)):
        producer.produce(queue, json.dumps({"n": n}), timestamp=now + n)
        producer.flush()

    def first_batch(start):
        with running(system, queue, startingOffsets=start) as run:
            return until(run.trigger)

    assert between(system, queue, end=f"ts:{now + 1}") == [0]
    assert between(system, queue, "offset:1", "offset:2") == [1]
    with ThreadPoolExecutor() as pool:
        try:
            ended = pool.submit(between, system, queue, end=f"ts:{now + 4}")
            started = [pool.submit(first_batch, start) for start in (f"ts:{now + 4}", "offset:4", '{"0": 4}')]
            with pytest.raises(OMSTimeOutException, match="transaction"):
                offsets.settled(mq, queue, f"ts:{now + 4}", patience=3)
        finally:
            other.commit_transaction()
        assert ended.result() == [0, 1, 2, 3]
        assert [each.result() for each in started] == [[4]] * 3
