"""The readers, called as Spark calls them but without its JVM."""

import json
import pickle
import secrets
from contextlib import contextmanager
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

import openmessaging.blocking as oms
from openmessaging.errors import OMSRuntimeException
from tests.streaming.conftest import fill
from tests.streaming.spark.conftest import ON_SYSTEMS, connect
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("pyspark")
spark = pytest.mark.system("spark")


@pytest.fixture
def url(mq, tmp_path):
    return str(tmp_path / "store")


def source(url, queue, **options):
    from openmessaging.streaming.spark.source import OpenMessaging

    return OpenMessaging({"url": url, "queue": queue} | {name: str(value) for name, value in options.items()})


def columns(**types):
    from pyspark.sql.types import StructField, StructType, _parse_datatype_json_value

    return StructType([StructField(name, _parse_datatype_json_value(kind)) for name, kind in types.items()])


def rows(reader, ranges):
    return [row for each in ranges for batch in reader.read(each) for row in batch.to_pylist()]


def read(url, queue, schema=None, **options):
    found = source(url, queue, **options)
    reader = pickle.loads(pickle.dumps(found.reader(schema or found.schema())))
    return rows(reader, reader.partitions())


class Run:
    """One run of a streaming query, from a checkpoint's offsets."""

    def __init__(self, reader, offsets):
        self.reader, self.offsets = reader, offsets or reader.initialOffset()

    def trigger(self):
        """The field `n` of the next batch."""
        start = self.offsets
        self.offsets = json.loads(json.dumps(self.reader.latestOffset(start, self.reader.getDefaultReadLimit())))
        return [] if self.offsets == start else self.batch(start, self.offsets)

    def batch(self, start, end):
        return [row["n"] for row in rows(self.reader, self.reader.partitions(start, end))]


@contextmanager
def running(url, queue, offsets=None, *, infer=False, **options):
    found = source(url, queue, **options)
    reader = found.streamReader(found.schema() if infer else columns(n="long"))
    try:
        yield Run(reader, offsets)
    finally:
        reader.stop()


def send(mq, queue, values, **fields):
    fill(mq, queue, [{"n": n} for n in values], **fields)


@pytest.mark.parametrize("system", [pytest.param(None, marks=spark, id="embedded"), *ON_SYSTEMS[1:]], indirect=True)
def test_each_message_is_read_once_within_the_limit_across_restarts(system):
    queue, found, offsets = f"q-{secrets.token_hex(4)}", [], None
    with connect(system) as mq:
        mq.resource_manager().create_queue(queue, 3, retention="keep")
        for values in (range(10), range(10, 13), range(13, 30)):
            send(mq, queue, values, partition=len(values) % 2)
        for _ in range(6):
            with running(system, queue, offsets, maxOffsetsPerTrigger=12) as run:
                batch, offsets = run.trigger(), run.offsets
            assert len(batch) <= 12  # fewer where offsets have gaps
            found += batch
        assert sorted(found) == list(range(30))
        assert sorted(row["n"] for row in read(system, queue, minPartitions=7)) == list(range(30))

        send(mq, queue, [30], partition=0)
        mq.resource_manager().delete_queue(queue)
        mq.resource_manager().create_queue(queue, 3, retention="keep")
        for partition in range(3):
            send(mq, queue, range(100, 140), partition=partition)
        with running(system, queue, offsets) as run, pytest.raises(OMSRuntimeException, match=r"recreated|deleted"):
            run.trigger()


@pytest.mark.soak
@pytest.mark.parametrize("limit", [{}, {"maxOffsetsPerTrigger": 2}], ids=["all", "limited"])
@pytest.mark.parametrize("commits", [True, False], ids=["committed", "aborted"])
def test_an_open_kafka_transaction_hides_no_message_for_good(kafka_server, commits, limit):
    from confluent_kafka import Producer

    queue = f"q-{secrets.token_hex(4)}"
    other = Producer({"bootstrap.servers": f"127.0.0.1:{kafka_server.port}", "transactional.id": queue})
    with oms.connect(kafka_server.url) as mq:
        mq.resource_manager().create_queue(queue, 1, retention="keep")
        send(mq, queue, [0])
        other.init_transactions()
        other.begin_transaction()
        for n in (1, 2, 3):
            other.produce(queue, json.dumps({"n": n}))
        other.flush()
        send(mq, queue, [4])
        assert mq.get_driver().describe_queue(mq.full(queue)).offsets == [(0, 5)]
        with running(kafka_server.url, queue, **limit) as run:
            assert (run.trigger(), run.trigger(), run.offsets["next"]) == ([0], [], [1])
            assert [row["n"] for row in read(kafka_server.url, queue)] == [0]
            other.commit_transaction() if commits else other.abort_transaction()
            found = []
            until(lambda: found.extend(run.trigger()) or run.offsets["next"] == [6])
            assert found == ([1, 2, 3, 4] if commits else [4])
        send(mq, queue, [5])
        with running(kafka_server.url, queue, run.offsets) as restarted:
            assert restarted.trigger() == [5]


@spark
def test_the_first_batch_is_repeated_from_where_latest_was(mq, url):
    send(mq, "q", [0])
    with running(url, "q", startingOffsets="latest") as run:
        send(mq, "q", [1, 2])
        assert run.trigger() == [1, 2]
    send(mq, "q", [3])
    with running(url, "q", startingOffsets="latest") as again:
        assert again.batch(again.offsets, run.offsets) == [1, 2]


@spark
def test_available_now_ends_where_the_queue_did(mq, url):
    send(mq, "q", range(3))
    with running(url, "q", maxOffsetsPerTrigger=2) as run:
        run.reader.prepareForTriggerAvailableNow()
        send(mq, "q", [3])
        assert [run.trigger() for _ in range(3)] == [[0, 1], [2], []]


@spark
def test_a_priority_that_is_first_used_later_is_read(mq, url):
    send(mq, "q", [0])
    with running(url, "q") as run:
        assert run.trigger() == [0]
        send(mq, "q", [1], priority=9)
        assert (run.trigger(), run.trigger()) == ([1], [])


@spark
@pytest.mark.parametrize("lose", ["purge_queue", "delete_queue"])
def test_messages_that_vanish_after_planning_are_an_error(mq, url, lose):
    send(mq, "q", range(5))
    reader = source(url, "q").reader(columns(n="long"))
    ranges = reader.partitions()
    getattr(mq.resource_manager(), lose)("q")
    send(mq, "q", [9])
    with pytest.raises(OMSRuntimeException, match=r"deleted already|recreated"):
        rows(reader, ranges)


@spark
def test_inferred_columns_must_be_those_of_the_checkpoint(mq, url):
    mq.resource_manager().create_queue("q")
    with running(url, "q", infer=True) as run, pytest.raises(OMSRuntimeException, match="no messages to infer"):
        run.trigger()
    send(mq, "q", [0])
    with running(url, "q", infer=True) as run:
        run.trigger()
    mq.send("q", {"n": 1, "more": True})
    with running(url, "q", run.offsets, infer=True) as again, pytest.raises(OMSRuntimeException, match="n bigint"):
        again.trigger()
    with running(url, "q", run.offsets) as declared:
        assert declared.trigger() == [1]


@spark
def test_a_compacted_queue_is_a_table_to_read_and_a_log_to_a_stream(mq, url):
    mq.resource_manager().create_queue("q", 2, compact=True)
    for n, key in enumerate("abcab"):
        mq.send("q", {"n": n}, key=key)
    assert sorted((row["_key"], row["n"]) for row in read(url, "q", minPartitions=5)) == [("a", 3), ("b", 4), ("c", 2)]
    with running(url, "q") as run:
        assert sorted(run.trigger()) == list(range(5))


@spark
def test_a_schema_converts_the_fields_that_it_names(mq, url):
    body = {"at": "2001-02-03T04:05:06", "day": "2001-02-03", "price": 1.5, "n": 2, "text": [1], "other": 0}
    mq.send("q", body)
    schema = columns(_offset="long", at="timestamp", day="date", price="decimal(5,2)", n="double", text="string")
    values = 0, datetime(2001, 2, 3, 4, 5, 6, tzinfo=UTC), date(2001, 2, 3), Decimal("1.50"), 2.0, "[1]"
    assert read(url, "q", schema) == [dict(zip(schema.names, values, strict=True))]
    assert json.loads(read(url, "q", columns(body="binary"))[0]["body"]) == body


@spark
@pytest.mark.parametrize(
    ("value", "kind"), [("x", "long"), (1.5, "long"), (300, "byte"), ("x", "date"), (1, "boolean")]
)
def test_a_value_that_does_not_fit_its_column_is_an_error_with_its_offset(mq, url, value, kind):
    send(mq, "q", [None, value])
    with pytest.raises(OMSRuntimeException, match="offset 1") as failure:
        read(url, "q", columns(n=kind))
    assert failure.value.code == 1400


@spark
@pytest.mark.parametrize("start", [b"", b"\xef\xbb\xbf"], ids=["plain", "byte order mark"])
def test_a_decimal_column_gets_all_digits_of_a_number(mq, url, start):
    digits = "1234567890123456.78"
    mq.send("q", start + f'{{"a": {digits}, "b": {digits}, "c": {digits}}}'.encode())
    (row,) = read(url, "q", columns(a="decimal(20,2)", b="string", c="double"))
    assert row == {"a": Decimal(digits), "b": digits, "c": float(digits)}


@spark
def test_a_null_in_a_column_that_is_not_null_is_an_error_with_its_offset(mq, url):
    send(mq, "q", [0, None])
    with pytest.raises(OMSRuntimeException, match=r"offset 1 .* n is null"):
        read(url, "q", columns().add("n", "long", nullable=False))


@spark
@pytest.mark.parametrize("kind", ["variant", {"type": "array", "elementType": "variant", "containsNull": True}])
def test_a_variant_is_neither_read_nor_written(url, kind):
    with pytest.raises(OMSRuntimeException, match="v is variant"):
        source(url, "q").reader(columns(v=kind))
    with pytest.raises(OMSRuntimeException, match="v holds a variant"):
        source(url, "q").writer(columns(v=kind), overwrite=False)
