"""kcat, on the librdkafka of the distribution, which asks for older versions of the requests than confluent-kafka."""

import json
from collections.abc import Callable
from functools import partial

import pytest

from tests.server.kafka.outside.programs import program, run

pytestmark = pytest.mark.system("kcat")
Kcat = Callable[..., str]


@pytest.fixture
def kcat(bootstrap: str) -> Kcat:
    # `-F` keeps the contributor's own kcat.conf out.
    return partial(run, program("kcat"), "-F", "/dev/null", "-b", bootstrap, "-m", "60", "-X", "fetch.wait.max.ms=10")


def read(kcat: Kcat, topic: str, *options: str) -> list[dict]:
    """The records of partition 0."""
    lines = kcat("-C", "-t", topic, "-p", "0", "-e", "-J", "-X", "check.crcs=true", *options).splitlines()
    return [json.loads(line) for line in lines]


def test_a_topic_is_made_on_first_use_and_listed(kcat: Kcat, bootstrap: str) -> None:
    kcat("-P", "-t", "listed", stdin="pizza\n")
    metadata = json.loads(kcat("-L", "-J"))
    (broker,) = metadata["brokers"]
    (topic,) = [each for each in metadata["topics"] if each["topic"] == "listed"]
    assert broker["name"] == bootstrap
    assert [each["leader"] for each in topic["partitions"]] == [broker["id"]] * 4


@pytest.mark.parametrize("compression", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_compression(kcat: Kcat, compression: str) -> None:
    values = [f"{n} pizzas " * 50 for n in range(20)]
    options = ["-X", f"compression.codec={compression}", "-X", "enable.idempotence=true"]
    kcat("-P", "-t", compression, "-p", "0", *options, stdin="\n".join(values) + "\n")
    assert [(each["offset"], each["payload"]) for each in read(kcat, compression)] == list(enumerate(values))
    assert [each["payload"] for each in read(kcat, compression, "-o", "-3")] == values[-3:]


def test_nulls_and_headers(kcat: Kcat) -> None:
    produce = partial(kcat, "-P", "-t", "nulls", "-p", "0", "-K", ":")
    produce("-Z", stdin="key:\n:value\n")
    produce("-H", "twice=1", "-H", "empty=", "-H", "null", "-H", "twice=2", stdin="key:\n")
    records = read(kcat, "nulls")
    assert [(each["key"], each["payload"]) for each in records] == [("key", None), (None, "value"), ("key", "")]
    assert records[2]["headers"] == ["twice", "1", "empty", "", "null", None, "twice", "2"]


def test_a_group_goes_on_from_its_commit(kcat: Kcat) -> None:
    for values in (["a", "b"], ["c"]):
        kcat("-P", "-t", "tickets", "-p", "2", stdin="\n".join(values) + "\n")
        assert kcat("-G", "desk", "-X", "auto.offset.reset=earliest", "-e", "tickets").split() == values
