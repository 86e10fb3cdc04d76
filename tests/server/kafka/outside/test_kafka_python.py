"""kafka-python's integration suite, from its source distribution."""

import shutil
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.server.kafka.outside.programs import KAFKA_VERSION, python_with, run

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]
VERSION = "3.0.13"
NEEDS = ("pytest<10", "pytest-mock<4", "pytest-timeout<3", "lz4<5", "python-snappy<1", "zstandard<1")
FILES = [f"test/integration/test_{part}_integration.py" for part in ("admin", "consumer", "producer")]
"""Those for SASL and TLS can only use brokers that they start themselves."""
SERVICE = "ExternalService = SpawnedService = lambda *arguments: None\n"
"""Stands for a module that the distribution lacks, and that only starts brokers."""

TESTS = 56
FAILING = {
    "test_alter_partition_reassignments": "AlterPartitionReassignments is not served",
    "test_alter_replica_log_dirs": "AlterReplicaLogDirs is not served",
    "test_create_describe_delete_acls": "there are no ACLs, as on Kafka without an authorizer",
    "test_create_partitions": "it assigns them to broker 0, and this one is 1",
    "test_describe_metadata_quorum": "the client needs a field of DescribeQuorum 2, and 0 and 1 are served",
    "test_describe_topic_partitions": "DescribeTopicPartitions is not served",
    "test_describe_topic_partitions_pagination": "DescribeTopicPartitions is not served",
    "test_elect_leaders": "ElectLeaders is not served",
    "test_kafka_version_infer": "from the versions of the requests it infers Kafka 3.8, not 4.3",
    "test_list_config_resources": "ListConfigResources is not served",
}
SKIPPED = {"test_kafka_consumer_offsets_for_time_old": "it is for Kafka before 0.10.1"}


def install(folder: Path) -> tuple[Path, Path]:
    """The Python of a new environment with what the suite needs, and the unpacked sources."""
    python, sources = python_with(folder, *NEEDS), folder / f"kafka_python-{VERSION}"
    pip = [python, "-m", "pip"]
    run(*pip, "download", "--no-deps", "--no-binary=kafka-python", f"kafka-python=={VERSION}", folder=folder)
    shutil.unpack_archive(f"{sources}.tar.gz", folder, filter="data")
    (sources / "test/__init__.py").touch()
    (sources / "test/service.py").write_text(SERVICE)
    return python, sources


def test_integration_suite(bootstrap: str, tmp_path: Path) -> None:
    python, sources = install(tmp_path)
    report = tmp_path / "report.xml"
    environment = {"KAFKA_ROOT": ".", "KAFKA_VERSION": KAFKA_VERSION, "KAFKA_URI": f"kafka://{bootstrap}"}
    suite = [python, "-m", "pytest", f"--junitxml={report}", "--log-level=WARNING", "--timeout-method=signal"]
    run(*suite, *FILES, folder=sources, environment=environment, seconds=1200, statuses=(0, 1))
    cases = ElementTree.parse(report).findall(".//testcase")

    def ended(*tags: str) -> dict[str, str]:
        return {case.get("name"): each.get("message") for case in cases for each in case if each.tag in tags}

    failed = ended("failure", "error")
    assert {name: why for name, why in failed.items() if name not in FAILING} == {}
    assert FAILING.keys() - failed.keys() == set(), "these no longer fail"
    assert ended("skipped").keys() == SKIPPED.keys()
    assert len(cases) == TESTS
