"""Questions about consumer groups that need Kafka's admin client.

That client can crash its process while a group's coordinator moves (see `Groups`), so this file runs it as a child
process. It reads the members of a group, which no other client can, and the committed offsets of many groups. For
those, a client per group is too slow on a shared cluster, because each must log in.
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
    found = _ask_child("offsets", settings, groups, timeout)
    return {group: [TopicPartition(*row) for row in rows] for group, rows in found.items()}


def client_ids(settings: Mapping[str, Any], group: str, topic: str, timeout: float) -> list[str]:
    """Return the client ids of a group's members that may read a topic, or none if the group could not be read."""
    members = _ask_child("members", settings, [group], timeout).get(group, [])

    # Kafka does not show what a member without partitions has subscribed to.
    return [client_id for client_id, topics in members if topic in topics or not topics]


def _ask_child(question: str, settings: Mapping[str, Any], groups: Sequence[str], timeout: float) -> dict[str, Any]:
    """Return the child's answers by group id, or none if it fails."""
    if "oauth_cb" in settings or not Path(sys.executable or "").name.lower().startswith("python"):
        return {}  # a child cannot have the callback; under uWSGI or in a frozen program, it would not be Python

    plain = {name: value for name, value in settings.items() if isinstance(value, str | int | float)}
    request = json.dumps([plain, groups, timeout]).encode()  # on stdin, as it has the password
    command = [sys.executable, "-P", __file__, question]
    try:
        child = subprocess.run(  # noqa: S603 - this interpreter, and this file
            command, input=request, capture_output=True, timeout=2 * timeout, check=True
        )
        return dict(json.loads(child.stdout))
    except (OSError, ValueError, subprocess.SubprocessError) as failure:
        logger.info("a child process could not read the %s of %d groups: %s", question, len(groups), failure)
        return {}


def _read_offsets(settings: dict[str, Any], groups: list[str], timeout: float) -> dict[str, list[Any]]:
    admin, found = AdminClient(settings), {}
    asked: dict[str, Any] = {}
    for group in groups:  # the client takes one group per call
        asked |= admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)], request_timeout=timeout)
    for group, answer in asked.items():
        if answer.exception() is None and not any(each.error for each in answer.result().topic_partitions):
            positions = answer.result().topic_partitions
            found[group] = [(each.topic, each.partition, each.offset, each.metadata or "") for each in positions]
    return found


def _read_members(settings: dict[str, Any], groups: list[str], timeout: float) -> dict[str, list[Any]]:
    admin = AdminClient(settings)
    answers = admin.describe_consumer_groups(groups, request_timeout=timeout)

    found: dict[str, list[Any]] = {}
    for group, answer in answers.items():
        members = answer.result().members
        found[group] = [(each.client_id, [at.topic for at in each.assignment.topic_partitions]) for each in members]
    return found


if __name__ == "__main__":
    read = {"offsets": _read_offsets, "members": _read_members}[sys.argv[1]]
    json.dump(read(*json.load(sys.stdin)), sys.stdout)
