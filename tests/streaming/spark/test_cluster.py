"""A standalone Spark cluster on loopback, which loses a worker."""

import json
import os
import time
import urllib.request
from pathlib import Path

import pytest

import openmessaging.blocking as oms
from openmessaging.testing.servers import OmsServer, Server, free_port
from openmessaging.testing.servers.server import listens
from tests.streaming.spark.conftest import QUICK_JVM, newest_totals, send_flights, spark_session, start_updates, totals
from tests.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.system("spark"), pytest.mark.timeout(900)]


class Daemon(Server):
    """A Spark master or one-core worker process. Killing a worker also kills its executors."""

    name = "spark"
    ready_within = 120.0

    def __init__(self, master=None):
        super().__init__()
        self._master, self._ui = master, free_port()

    @property
    def url(self):
        return f"spark://127.0.0.1:{self.port}"

    def launch(self):
        command = [f"{os.environ['SPARK_HOME']}/bin/spark-class"]
        addresses = ["--host", "127.0.0.1", "--port", str(self.port), "--webui-port", str(self._ui)]
        if self._master is None:
            command += ["org.apache.spark.deploy.master.Master", *addresses]
        else:
            command += ["org.apache.spark.deploy.worker.Worker", *addresses, "--cores", "1", "--memory", "1g"]
            command += ["--work-dir", str(self.folder), self._master.url]
        self.spawn(command, {"SPARK_DAEMON_JAVA_OPTS": f"{QUICK_JVM} -Dspark.master.rest.enabled=false"})

    def answers(self):
        return listens(self._ui)

    def workers(self):
        with urllib.request.urlopen(f"http://127.0.0.1:{self._ui}/json/") as answer:
            return json.load(answer)["aliveworkers"]


def gate(folder, batch):
    """A function for rows that holds the last task of a batch, and writes its directory into the file `held`."""

    def passes(_):
        from pyspark import TaskContext

        task = TaskContext.get()
        is_held = task.getLocalProperty("streaming.sql.batchId") == str(batch) and task.partitionId() == 3
        if is_held and not (folder / "open").exists():
            (folder / "held").write_text(os.getcwd())
            late = time.monotonic() + 300
            while not (folder / "open").exists() and time.monotonic() < late:
                time.sleep(0.05)  # polls: Spark's executors cannot import `until`
        return True

    return passes


def test_flights_equal_the_file_after_a_worker_is_killed(spark_home, tmp_path):
    from pyspark.sql.functions import udf

    settings = {
        "spark.executor.extraJavaOptions": QUICK_JVM,
        "spark.sql.shuffle.partitions": "4",
        "spark.scheduler.minRegisteredResourcesRatio": "1",
        "spark.cores.max": "2",
    }
    with (
        OmsServer() as server,
        oms.connect(server.url) as mq,
        Daemon() as master,
        Daemon(master) as one,
        Daemon(master) as two,
    ):
        expected = send_flights(mq, 4)
        until(master.workers, lambda count: count == 2)
        with spark_session(spark_home, master.url, settings) as spark:
            flights = spark.readStream.load("flights", "openmessaging", url=server.url, maxOffsetsPerTrigger=5_000)
            frame = totals(flights).where(udf(gate(tmp_path, 1), "boolean", useArrow=False)("flights"))
            query = start_updates(frame, server.url, tmp_path / "checkpoint")

            held = tmp_path / "held"
            try:
                until(lambda: query.exception() or (held.exists() and held.read_text()), seconds=300)
                assert query.exception() is None
                (victim,) = [each for each in (one, two) if each.folder.resolve() in Path(held.read_text()).parents]
                victim.kill()
            finally:
                (tmp_path / "open").touch()
            assert query.awaitTermination(400)
            assert [each.batchId for each in query.recentProgress] == [0, 1, 2, 3]
            assert master.workers() == 1
        assert newest_totals(mq, "out") == expected
