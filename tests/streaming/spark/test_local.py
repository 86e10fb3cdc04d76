"""The format in a Spark in local mode, which finds it without `register`."""

from datetime import date
from decimal import Decimal

import pytest

from tests.streaming.conftest import fill
from tests.streaming.spark.conftest import (
    ROOT,
    newest_totals,
    numbers,
    send_flights,
    spark_session,
    start_updates,
    totals,
)
from tests.test_docs import Printed, assert_output, blocks, programs

pytestmark = pytest.mark.system("spark")


@pytest.fixture(scope="module")
def spark(spark_home):
    with spark_session(spark_home, "local[2]") as session:
        yield session


@pytest.fixture
def url(mq, tmp_path):
    return str(tmp_path / "store")


def run(frame, url, checkpoint):
    """Write what is there now to the queue `out`, and return the input rows of each batch."""
    writer = frame.writeStream.format("openmessaging").trigger(availableNow=True)
    return finished(writer.start("out", url=url, checkpointLocation=str(checkpoint)))


def finished(query):
    query.awaitTermination()
    return [each.numInputRows for each in query.recentProgress]


def stream(spark, url, queue, schema=None, **options):
    return spark.readStream.load(queue, "openmessaging", schema, url=url, **options)


def forget_last_commit(checkpoint):
    """Leave the checkpoint as a driver does that dies after the sink has stored a batch."""
    last = max(int(path.name) for path in (checkpoint / "commits").glob("[0-9]*"))
    for path in (checkpoint / "commits").iterdir():
        if path.name.lstrip(".").partition(".")[0] == str(last):
            path.unlink()


def test_flights_through_an_aggregation_equal_the_file(spark, mq, url, tmp_path):
    expected = send_flights(mq, 2)
    frame = totals(stream(spark, url, "flights", maxOffsetsPerTrigger=12_000))
    checkpoint = tmp_path / "checkpoint"
    assert finished(start_updates(frame, url, checkpoint)) == [12_000, 8_000]
    assert newest_totals(mq, "out") == expected
    forget_last_commit(checkpoint)
    assert finished(start_updates(frame, url, checkpoint)) == [8_000]
    assert newest_totals(mq, "out") == expected


def test_a_restart_goes_on_and_stores_a_repeated_batch_once(spark, mq, url, tmp_path):
    fill(mq, "q", [{"n": -1}])
    checkpoint = tmp_path / "checkpoint"
    frame = stream(spark, url, "q", "n long", startingOffsets="latest").selectExpr("n", "uuid() as differs")
    assert run(frame, url, checkpoint) == [0]
    fill(mq, "q", [{"n": n} for n in range(5)])
    assert run(frame, url, checkpoint) == [5]
    forget_last_commit(checkpoint)
    fill(mq, "q", [{"n": n} for n in range(5, 8)])
    assert run(frame, url, checkpoint) == [5, 3]
    assert sorted(numbers(mq, "out")) == list(range(8))

    fill(mq, "q", [{"n": 8}])
    mq.resource_manager().purge_queue("q")
    with pytest.raises(Exception, match="offsets 9 to 9 were deleted before they were read"):
        run(frame, url, checkpoint)
    mq.resource_manager().delete_queue("q")
    fill(mq, "q", [{"n": n} for n in range(100, 120)])
    with pytest.raises(Exception, match="was recreated"):
        run(frame, url, checkpoint)
    assert sorted(numbers(mq, "out")) == list(range(8))


def test_a_data_frame_comes_back_with_its_types(spark, mq, url):
    mq.resource_manager().create_queue("q", 1, retention="keep")
    columns = "id as n", "date'2001-02-03' as day", "1.50 as price", "array(named_struct('a', 'é')) as items"
    spark.range(0, 9, 1, 2).selectExpr(*columns).write.save("q", "openmessaging", "append", url=url, key="n")
    assert [name.rpartition("/")[2] for name in mq.resource_manager().list_queues()] == ["q"]
    frame = spark.read.load("q", "openmessaging", url=url, minPartitions=3).selectExpr("*", "spark_partition_id() task")
    rows = sorted((row.asDict(True) for row in frame.collect()), key=lambda row: row["n"])
    assert [(row["n"], row["_key"]) for row in rows] == [(n, str(n)) for n in range(9)]
    assert (rows[0]["day"], rows[0]["price"], rows[0]["items"]) == (date(2001, 2, 3), Decimal("1.50"), [{"a": "é"}])
    assert {row["task"] for row in rows} == {0, 1, 2}
    assert spark.read.load("q", "openmessaging", "n long", url=url, startingOffsets="latest").collect() == []


def test_a_write_that_fails_stores_nothing(spark, mq, url):
    writer = spark.range(0, 9, 1, 3).selectExpr("if(id < 8, id, raise_error('no eight')) as n").write
    with pytest.raises(Exception, match="no eight"):
        writer.save("q", "openmessaging", "append", url=url)
    with pytest.raises(Exception, match="cannot be overwritten"):
        writer.save("q", "openmessaging", "overwrite", url=url)
    with pytest.raises(Exception, match="not the running batch"):
        spark.range(1).write.save("q", "openmessaging", "append", url=url, batchId=0)
    assert numbers(mq, "q") == []


def test_the_guide_runs(spark, tmp_path, monkeypatch, capsys):
    """No process holds the store open here, so Spark's processes take turns."""
    page = ROOT / "docs" / "how-to" / "spark.md"
    monkeypatch.chdir(tmp_path)
    exec(programs(page)["delays.py"], {})
    (expected,) = [text for _, language, text in blocks(page) if language == "text"]
    assert_output(expected, Printed(capsys.readouterr().out, ""), page.name)
