"""PySpark for the tests: the one that Python finds, or else that of `make spark`."""

import importlib.util
import json
import os
import shutil
import sys
from contextlib import contextmanager
from pathlib import Path

import duckdb
import msgspec
import pyarrow as pa
import pytest

from openmessaging import streaming
from openmessaging.demo import data
from openmessaging.streaming.spark.options import Options
from openmessaging.testing.servers import Missing

ROOT = Path(__file__).parents[3]
QUICK_JVM = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
ON_SYSTEMS = [
    pytest.param(None, id="embedded"),
    *(
        pytest.param(name, marks=[pytest.mark.soak, pytest.mark.system(name)])
        for name in ("kafka", "redis", "nats", "pulsar", "rocketmq")
    ),
]
"""The values of the fixture `system`: those that can replay."""


@pytest.fixture
def system(request, tmp_path, monkeypatch):
    """The URL of a system, with the variables that the guide asks for."""
    if request.param is None:
        return str(tmp_path / "store")
    server = request.getfixturevalue(f"{request.param}_server")
    monkeypatch.setenv("OMS_ATTRIBUTES", json.dumps(server.attributes))
    if request.param in ("nats", "pulsar"):
        monkeypatch.setenv("OMS_EMULATE", "transactions,unique")
    return server.url


def connect(url):
    """A connection as the format opens it."""
    return Options(url, "").connect()


@pytest.fixture(scope="module")
def pyspark():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "path", [*sys.path, str(ROOT / "build" / "spark")])
        if importlib.util.find_spec("pyspark") is None:
            raise Missing("PySpark is not installed; try `make spark`")
        yield importlib.import_module("pyspark")


@pytest.fixture(scope="module")
def spark_home(pyspark, tmp_path_factory):
    """A SPARK_HOME without `pyspark.zip`, which each of Spark's many Python processes would compile anew."""
    if not shutil.which("java"):
        raise Missing("java is not installed; try `apt-get install default-jdk-headless`")
    home, package = tmp_path_factory.mktemp("spark"), Path(pyspark.__file__).parent
    for name in ("bin", "jars"):
        (home / name).symlink_to(package / name)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SPARK_HOME", str(home))
        patch.setenv("SPARK_SCALA_VERSION", "2.13")
        patch.setenv("SPARK_LOCAL_IP", "127.0.0.1")
        patch.setenv("SPARK_LOCAL_DIRS", str(home / "local"))
        patch.setenv("PYSPARK_PYTHON", sys.executable)
        patch.setenv("PYTHONPATH", os.pathsep.join([str(ROOT), str(package.parent)]))
        yield home


@contextmanager
def spark_session(home, master, settings=()):
    """A `SparkSession`, whose JVM ends with it."""
    from pyspark import SparkContext
    from pyspark.sql import SparkSession

    common = {
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.extraJavaOptions": QUICK_JVM,
        "spark.sql.shuffle.partitions": "2",
        "spark.sql.warehouse.dir": str(home / "warehouse"),
    }
    session = SparkSession.builder.master(master).config(map=common | dict(settings)).getOrCreate()
    gateway = SparkContext._gateway
    try:
        yield session
    finally:
        session.stop()
        gateway.shutdown()
        gateway.proc.communicate()  # it ends when its input is closed
        SparkContext._gateway = SparkContext._jvm = None


def send_flights(mq, partitions):
    """Fill the queue `flights`, and return DuckDB's totals of the file, by origin."""
    flights = pa.Table.from_pylist(msgspec.to_builtins(data.read(None)))
    mq.resource_manager().create_queue("flights", partitions, retention="keep")
    streaming.send(mq, "flights", flights, key="destination")
    with duckdb.connect() as database:
        database.register("file", flights)
        rows = database.sql("select origin, count(*), sum(delay), max(distance) from file group by 1").fetchall()
    return {origin: tuple(values) for origin, *values in rows}


def totals(frame):
    """The aggregation of `send_flights` in Spark."""
    from pyspark.sql import functions

    columns = ("count(*) as flights", "sum(delay) as delay", "max(distance) as longest")
    return frame.groupBy("origin").agg(*map(functions.expr, columns))


def start_updates(frame, url, checkpoint):
    """Start a query that writes the changes of an aggregation to the queue `out`, and ends with its source."""

    def store(batch, number):
        batch.write.save("out", "openmessaging", "append", url=url, key="origin", batchId=number)

    writer = frame.writeStream.foreachBatch(store).outputMode("update").trigger(availableNow=True)
    return writer.start(checkpointLocation=str(checkpoint))


def newest_totals(mq, queue):
    """The last update of each origin. An origin's count rises with each, so one that is stored twice fails."""
    newest = {}
    for row in streaming.Scan(mq, queue).to_arrow().to_pylist():
        assert row["_key"] == row["origin"]
        assert row["flights"] > newest.get(row["origin"], (0,))[0]
        newest[row["origin"]] = row["flights"], row["delay"], row["longest"]
    return newest


def numbers(mq, queue):
    """The field `n` of a queue's messages, one partition after the other."""
    return [row["n"] for row in streaming.Scan(mq, queue).to_arrow().to_pylist()]
