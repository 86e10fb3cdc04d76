"""`oms bench` beside Kafka's own `kafka-producer-perf-test`, on one broker. It needs Java and Maven."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from benchmarks.common import Table, folder, main, scaled
from openmessaging import benchmark, blocking
from openmessaging.benchmark import FLAT_OUT, DriverFile, Result, Workload
from openmessaging.benchmark.servers import KafkaServer
from openmessaging.testing.servers.kafka import Kafka

RATE = 1000
SIZE = 1024
LINGERS_MS = (10, 0)
TURNS = 2
BROKER_WARM_UP_SECONDS = 10
WARM_UP_SECONDS = 4
SECONDS = 3
PROPERTIES = (
    "acks=all",
    "enable.idempotence=true",
    "max.in.flight.requests.per.connection=5",
    "batch.size=131072",  # Java's default would be full before linger.ms has passed
)
SUMMARY = re.compile(
    r"(?P<count>\d+) steady state records sent, (?P<rate>[\d.]+) records/sec .*?"
    r"(?P<mean>[\d.]+) ms avg latency, .*?(?P<median>\d+) ms 50th"
)


class Figures(NamedTuple):
    """Messages a second, and service time in ms."""

    rate: float
    median: float
    mean: float


class KafkaTools(Kafka):
    """Only the jars and the command of Kafka's tools, with the heap of their start script."""

    name = "kafka-tools"
    tuning = KafkaServer.tuning
    memory = ("-Xmx512M",)
    artifacts = (Kafka.artifacts[0].replace("kafka_2.13", "kafka-tools"), *Kafka.artifacts[1:])


def theirs(broker: Kafka, topic: str, properties: str, scale: float, work: Path) -> Figures:
    with blocking.connect(broker.url) as mq:
        mq.resource_manager().create_queue(topic, partitions=1)
    file = work / "producer.properties"
    file.write_text(f"bootstrap.servers=127.0.0.1:{broker.port}\n{properties}\n")
    warm_up, count = scaled(RATE * WARM_UP_SECONDS, scale), scaled(RATE * SECONDS, scale)
    command = KafkaTools(work).java(
        "org.apache.kafka.tools.ProducerPerformance",
        *("--topic", topic, "--command-config", str(file), "--record-size", str(SIZE), "--throughput", str(RATE)),
        *("--warmup-records", str(warm_up), "--num-records", str(warm_up + count)),
        options=["-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-Duser.language=en", "-Duser.country=US"],
    )
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=120 + 60 * scale).stdout
    found = SUMMARY.search(output)
    if not found or int(found["count"]) != count:  # it ends with 0 also if sends failed
        sys.exit(f"kafka-producer-perf-test did not report {count:,} messages:\n{output}")
    return Figures(float(found["rate"]), int(found["median"]), float(found["mean"]))


def produce(broker: Kafka, properties: str, **keys: float) -> Result:
    driver = DriverFile("kafka", "kafka", {"url": broker.url, "producerConfig": properties})
    [result] = benchmark.run(Workload(message_size=SIZE, subscriptions_per_topic=0, **keys), driver)
    if result.failed:
        sys.exit(f"oms bench failed: {'; '.join(result.problems)}")
    return result


def ours(broker: Kafka, properties: str, scale: float) -> Figures:
    result = produce(
        broker,
        properties,
        producer_rate=RATE,
        warmup_duration_minutes=WARM_UP_SECONDS * scale / 60,
        test_duration_minutes=SECONDS * scale / 60,
    )
    service = result.latency["service"]
    return Figures(result.publish_rate, service.p50, service.mean)


def measure(scale: float) -> list[Table]:
    KafkaTools.require()
    KafkaTools.fetched()
    rows = []
    with folder() as work, folder() as logs, KafkaServer(logs, synced=False) as broker:
        minutes = BROKER_WARM_UP_SECONDS * scale / 60
        small_requests = {"producer_rate": FLAT_OUT, "batch_size": 1, "max_in_flight": 4}
        produce(broker, "", **small_requests, warmup_duration_minutes=0, test_duration_minutes=minutes)
        for linger in LINGERS_MS:
            properties = "\n".join((*PROPERTIES, f"linger.ms={linger}"))
            for turn in range(scaled(TURNS, scale)):
                java = theirs(broker, f"perf-{linger}-{turn}", properties, scale, work)
                own = ours(broker, properties, scale)
                rows += [(linger, "`kafka-producer-perf-test`", *java), (linger, "`oms bench`", *own)]
        version = broker.versions()["kafka"]
    caption = (
        f"The time from a send to its acknowledgement, as the two tools measure it in turns on one Kafka {version}, "
        f"which syncs later. One producer sends {RATE:,} messages of {SIZE:,} B a second to one partition, "
        f"for {SECONDS * scale:g} s after {WARM_UP_SECONDS * scale:g} s of warm-up, "
        f"with {', '.join(f'`{each}`' for each in PROPERTIES)}."
    )
    return [Table(caption, ("`linger.ms`", "tool", "msg/s", "median, ms", "mean, ms"), rows)]


if __name__ == "__main__":
    main(measure)
