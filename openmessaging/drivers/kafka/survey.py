"""Reading the committed offsets of many groups with one admin client.

A client per group is too slow for a shared cluster, because each must log in. The admin client can crash (see
`Groups`), so this file runs it as a child process.
"""

import json
import logging
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient

logger = logging.getLogger("openmessaging.driver.kafka")


def survey(settings: Mapping[str, Any], groups: Sequence[str], timeout: float) -> dict[str, list[TopicPartition]]:
    """Return the committed offsets by group id. Groups that could not be read are left out."""
    if "oauth_cb" in settings or not Path(sys.executable or "").name.lower().startswith("python"):
        return {}  # a child cannot have the callback; under uWSGI or in a frozen program, it would not be Python
    plain = {name: value for name, value in settings.items() if isinstance(value, str | int | float)}
    request = json.dumps([plain, groups, timeout]).encode()  # on stdin, as it has the password
    try:
        child = subprocess.run(  # noqa: S603 - this interpreter, and this file
            [sys.executable, "-P", __file__], input=request, capture_output=True, timeout=2 * timeout, check=True
        )
        return {group: [TopicPartition(*row) for row in rows] for group, rows in json.loads(child.stdout).items()}
    except (OSError, ValueError, subprocess.SubprocessError) as failure:
        logger.info("the offsets of %d groups are read one by one: %s", len(groups), failure)
        return {}


def _read(settings: dict[str, Any], groups: list[str], timeout: float) -> dict[str, list[Any]]:
    admin, found = AdminClient(settings), {}
    asked: dict[str, Any] = {}
    for group in groups:  # the client takes one group per call
        asked |= admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)], request_timeout=timeout)
    for group, answer in asked.items():
        if answer.exception() is None and not any(each.error for each in answer.result().topic_partitions):
            positions = answer.result().topic_partitions
            found[group] = [(each.topic, each.partition, each.offset, each.metadata or "") for each in positions]
    return found


if __name__ == "__main__":
    json.dump(_read(*json.load(sys.stdin)), sys.stdout)
