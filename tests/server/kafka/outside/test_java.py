"""Kafka's own client in Java."""

import os
from pathlib import Path

import pytest

from openmessaging.testing.servers import Kafka
from tests.server.kafka.outside.programs import program, run

AS_ON_KAFKA = """\
brokers: 1
created again: TopicExistsException
partitions: 2
retention.ms: -1
none ends at: 2
gzip ends at: 5
snappy ends at: 8
lz4 ends at: 11
zstd ends at: 14
record: 0 null '' [twice='1', empty='', null=null, twice='2']
record: 7 '' null []
values: as sent
member: Stable 2
committed: 7 note
resumed at: 7
time -1: 0 at 0
time 40: 4 at 40
time 95: 10 at 100
time 141: none
offsets: 4 15
still listed: false
read: plain
member: Consumer [bills-0]
first transaction: at 1 group at 1
aborted transaction: at 3 group at 1
last transaction: at 5 group at 5
read committed: [first, last]
shared: 0 ACCEPT delivery 1
shared: 1 REJECT delivery 1
shared: 2 RELEASE delivery 1
shared: 2 RELEASE delivery 2
"""


@pytest.mark.system("java")
def test_topics_groups_and_transactions(bootstrap: str) -> None:
    program("javac")
    options = [*Kafka.tuning, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    jars = os.pathsep.join(Kafka.class_path())
    told = run(program("java"), *options, "-cp", jars, Path(__file__).with_name("Client.java"), bootstrap)
    assert told == AS_ON_KAFKA
