"""Management of queues, and descriptions of queues and groups. Requests block, and counts are SQS's estimates."""

from __future__ import annotations

import math
from typing import Any

from openmessaging.drivers.queues import checked_settings, no_namespace
from openmessaging.drivers.sqs import limits
from openmessaging.drivers.sqs.catalog import Catalog, Queue
from openmessaging.drivers.sqs.fan_out import topic_of
from openmessaging.drivers.sqs.groups import Groups
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import Code, bad_argument, error, unless_missing, unsupported
from openmessaging.model.spi import GroupConfig, GroupInfo, QueueInfo

_WAITING = "ApproximateNumberOfMessages"
_IN_FLIGHT = "ApproximateNumberOfMessagesNotVisible"
_DELAYED = "ApproximateNumberOfMessagesDelayed"


class Admin:
    """The blocking form of the driver's administration."""

    def __init__(self, catalog: Catalog, groups: Groups) -> None:
        self._catalog = catalog
        self._groups = groups

    def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue. Raises `Code.DESTINATION_ALREADY_EXISTS` if it exists."""
        if partitions != 1:
            raise bad_argument(f"partitions: {partitions} is not 1", next_step="Leave it out", field="partitions")

        retention = checked_retention(config)
        with unless_missing():
            self._catalog.find(name)
            raise error(Code.DESTINATION_ALREADY_EXISTS, f"{name} already exists", next_step="Use it, or delete it")

        self._catalog.create(name, self._catalog.names.native(name), retention)

    def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change the retention of a queue, unless others have created it."""
        retention = checked_retention(config)
        queue = self._find(name)
        if "retention_age" not in config or retention == retention_of(queue.attributes()):
            return

        if not queue.is_ours:
            step = "Set MessageRetentionPeriod where the queue is defined"
            raise unsupported(f"changing {queue.native}, which others have created,", next_step=step)

        for each in (*queue.further_queues(), queue):
            each.call("set_queue_attributes", Attributes={"MessageRetentionPeriod": str(retention)})

    def delete_queue(self, name: str) -> None:
        """Delete a queue, with the topic and the queues of its further groups."""
        queue = self._find(name)
        if topic := topic_of(queue):
            with unless_missing():
                queue.client.call("sns:delete_topic", TopicArn=topic.arn)

        for each in (*queue.further_queues(), queue):
            with unless_missing():
                each.call("delete_queue")
        self._catalog.known.pop(name, None)

    def purge_queue(self, name: str) -> int:
        """Delete the messages of all groups, and return how many the first one had."""
        info = self.describe_queue(name)
        queue = self._find(name)
        for each in (*queue.further_queues(), queue):
            each.call("purge_queue")
        return info.messages + info.delayed

    def list_namespaces(self) -> list[str]:
        """Return the default namespace and those that have queues."""
        return sorted({DEFAULT_NAMESPACE, *(split_name(name)[0] for name in self._catalog.list_names())})

    def list_queues(self, namespace: str) -> list[str]:
        """Return the full names of a namespace's queues."""
        found = [name for name in self._catalog.list_names() if split_name(name)[0] == namespace]
        if not found and namespace != DEFAULT_NAMESPACE:
            raise no_namespace(namespace)
        return found

    def describe_queue(self, name: str) -> QueueInfo:
        """Return a queue's state, with the messages of its first group."""
        queue = self._find(name)
        attributes = queue.attributes()
        count = int(attributes[_WAITING]) + int(attributes[_IN_FLIGHT])
        config = {"retention_age": float(retention_of(attributes))}
        return QueueInfo(name, 1, count, [(0, count)], _groups_of(queue), config, delayed=int(attributes[_DELAYED]))

    def list_groups(self, name: str | None) -> list[GroupInfo]:
        """Describe the groups of one queue, or of all."""
        if name is not None:
            return [self.describe_group(name, group) for group in _groups_of(self._find(name))]

        found = []
        for each in self._catalog.list_names():
            with unless_missing():  # SQS lists a deleted queue for up to a minute.
                found += self.list_groups(each)
        return found

    def describe_group(self, name: str, group: str) -> GroupInfo:
        """Return a group's state. Messages that wait for a retry count as in flight."""
        source = self._groups.find(name, group)
        attributes = source.attributes()
        in_flight = int(attributes[_IN_FLIGHT])
        lag = int(attributes[_WAITING]) + in_flight
        dead_letter_queue = self._redrive_target(source) or queue_of(name, group)
        return GroupInfo(group, name, lag, in_flight, 0, [], dead_letter_queue, None, GroupConfig())

    def _redrive_target(self, queue: Queue) -> str | None:
        """Return the full name of the dead-letter queue in a queue's redrive policy."""
        policy = queue.redrive_policy()
        return self._catalog.names.of_arn(policy.target_arn) if policy else None

    def _find(self, name: str) -> Queue:
        queue = self._catalog.find(name)
        queue.read_tags()
        return queue


def checked_retention(config: dict[str, Any]) -> int:
    """Validate a queue's settings, and return its retention in seconds. Raises OMSUnsupportException."""
    age: float = checked_settings(config, ("retention_age",)).get("retention_age", limits.MAX_RETENTION)
    if age > limits.MAX_RETENTION:
        raise unsupported("a retention_age over 14 days", next_step=f"Give at most {limits.MAX_RETENTION} seconds")
    return max(math.ceil(age), limits.MIN_RETENTION)


def retention_of(attributes: dict[str, str]) -> int:
    """Return the retention in a queue's attributes. ElasticMQ reports none."""
    return int(attributes.get("MessageRetentionPeriod", limits.MAX_RETENTION))


def _groups_of(queue: Queue) -> list[str]:
    return sorted(filter(None, (queue.first_group, *queue.further_groups)))
