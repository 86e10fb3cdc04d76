"""Consumer groups, which are recorded in their queue's tags. Requests block.

The first group receives from the queue itself. Each further one has a queue of its own, subscribed to an SNS topic.
"""

from __future__ import annotations

import json
import logging
import secrets
import time

from openmessaging.drivers.queues import no_group
from openmessaging.drivers.sqs import names
from openmessaging.drivers.sqs.catalog import Catalog, Queue
from openmessaging.drivers.sqs.fan_out import TAGS_MAX_AGE, topic_of
from openmessaging.model.destination import DEAD_LETTER_SUFFIX
from openmessaging.model.driver.checking import Problem
from openmessaging.model.errors import Code, OMSRuntimeException, error, unless_missing, unsupported
from openmessaging.system.attempts import Attempts

logger = logging.getLogger("openmessaging")

REDRIVE_GROUP = "redrive"
_CLAIM_SECONDS = 15
"""The time after which a claim that does not go away counts as that of a crashed consumer."""


class Groups:
    """Creates, finds and deletes groups."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._client = catalog.client
        self._unrecorded: dict[str, str] = {}
        """This driver's group on each queue whose tags are not ours to change."""

    def join(self, name: str, group: str) -> Queue:
        """Return the SQS queue from which a group receives, creating the group if needed."""
        queue = self._catalog.provide(name)
        queue.read_tags()
        if reads_dead_letters(name, group) and queue.first_group is None:
            return queue

        if queue.first_group is None and not queue.is_ours:
            self._join_unrecorded(name, queue, group)
            return queue

        if queue.first_group is None:
            _claim(queue, group)

        source = queue.of_group(group) or self._add(name, queue, group)
        if source is not queue:
            source.read_tags()
            _await_senders(source)
        return source

    def find(self, name: str, group: str) -> Queue:
        """Return the SQS queue from which a group receives. Raises `Code.DESTINATION_NOT_FOUND`."""
        queue = self._catalog.find(name)
        queue.read_tags()
        takes_any_group = reads_dead_letters(name, group) or not queue.is_ours
        if queue.first_group is None and takes_any_group:
            return queue

        source = queue.of_group(group)
        if source is None:
            raise no_group(name, group)
        return source

    def delete(self, name: str, group: str) -> None:
        """Delete a group. The messages of the first one stay, for the next group that joins."""
        source = self.find(name, group)
        queue = self._catalog.find(name)
        if source.url != queue.url:
            self._unsubscribe(queue, source)
            queue.call("untag_queue", TagKeys=[names.group_tag_key(group)])
            source.call("delete_queue")
        elif queue.further_groups:
            reason = f"{group} is the first group of {name}, and passes other clients' messages on to the rest"
            raise error(Code.BAD_REQUEST, reason, next_step=f"Delete {', '.join(queue.further_groups)} first")
        elif queue.first_group is not None:
            queue.call("untag_queue", TagKeys=[names.OWNER_TAG])

        self._unrecorded.pop(name, None)
        queue.read_tags()

    def _join_unrecorded(self, name: str, queue: Queue, group: str) -> None:
        is_new = name not in self._unrecorded
        first = self._unrecorded.setdefault(name, group)
        problem = unrecorded_group(queue, first)
        if first != group:
            raise unsupported(f"a second group on {name}, in addition to {first},", next_step=problem.next_step)
        if is_new:
            logger.warning("%s. %s", problem.reason, problem.next_step)

    def _add(self, name: str, queue: Queue, group: str) -> Queue:
        """Create a further group. Each step can be repeated, and the last one makes the group known."""
        if not self._client.has_sns:
            raise needs_sns(name, queue.first_group)

        kind = {"FifoTopic": "true"} if queue.is_fifo else {}
        if queue.is_fifo and self._catalog.has_high_throughput:
            kind["FifoThroughputScope"] = "MessageGroup"
        topic = self._client.call("sns:create_topic", Name=names.topic_name(queue.native), Attributes=kind)["TopicArn"]
        settings = queue.attributes()
        native = names.group_queue_name(queue.native, group)
        arn = settings["QueueArn"].removesuffix(queue.native) + native

        # A policy that is set later takes up to a minute to apply, and SNS would drop the messages of that minute.
        source = self._catalog.create(name, native, int(settings["MessageRetentionPeriod"]), _policy(arn, topic))
        raw = {"RawMessageDelivery": "true"}
        self._client.call("sns:subscribe", TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes=raw)

        tags = {names.group_tag_key(group): names.group_to_tag(group)}
        if not queue.further_groups:
            since_ms = int(float(source.attributes()["CreatedTimestamp"]) * 1000)
            tags[names.TOPIC_TAG] = f"{topic} {since_ms}"
        queue.call("tag_queue", Tags=tags)

        text = "%s is a further group of %s, and gets what is sent from now on. Earlier messages belong to %s"
        logger.warning(text, group, name, queue.first_group)
        return source

    def _unsubscribe(self, queue: Queue, source: Queue) -> None:
        topic = topic_of(queue)
        if topic is None:
            return

        with unless_missing():  # One page is enough: it holds 100, and a queue has at most 50 tags.
            for each in self._client.call("sns:list_subscriptions_by_topic", TopicArn=topic.arn)["Subscriptions"]:
                if each["Endpoint"].endswith(f":{source.native}"):
                    self._client.call("sns:unsubscribe", SubscriptionArn=each["SubscriptionArn"])


def reads_dead_letters(name: str, group: str) -> bool:
    """Return whether a group reads a dead-letter queue. No group owns one, or a listing would lock out all others."""
    return name.endswith(DEAD_LETTER_SUFFIX) or group == REDRIVE_GROUP


def unrecorded_group(queue: Queue, group: str) -> Problem:
    """Describe the risk on a queue whose tags name no group."""
    reason = f"the queue {queue.native} does not show its group, so {group} would share its messages with any other"
    step = f"Tag the queue with {names.OWNER_TAG}={names.group_to_tag(group)}, and allow sqs:ListQueueTags"
    return Problem(reason, step, fatal=False)


def needs_sns(name: str, first: str | None) -> OMSRuntimeException:
    """Build the error for a further group where there is no SNS."""
    step = f"Further groups need SNS, which is missing or turned off. Use the group {first}, or delete that group"
    return unsupported(f"a second group on {name}", next_step=step)


def _claim(queue: Queue, group: str) -> None:
    """Make a group the first one, unless another is quicker.

    Tags have no conditional write. So a consumer adds a claim, and goes on only if it then sees no other.
    """
    first_seen: dict[str, float] = {}
    attempts = Attempts(longest=2.0)

    while True:
        claim = names.CLAIM_TAG + secrets.token_hex(8)
        queue.call("tag_queue", Tags={claim: "claim"})
        try:
            queue.read_tags()
            tags = queue.tags
            now = time.monotonic()
            rivals = [key for key in tags if key.startswith(names.CLAIM_TAG) and key != claim]
            ages = [now - first_seen.setdefault(key, now) for key in rivals]
            if not tags.get(names.OWNER_TAG) and all(age > _CLAIM_SECONDS for age in ages):
                queue.call("tag_queue", Tags={names.OWNER_TAG: names.group_to_tag(group)})
        finally:
            queue.call("untag_queue", TagKeys=[claim])

        queue.read_tags()
        if queue.first_group is not None:
            return
        attempts.pause_thread()


def _await_senders(source: Queue) -> None:
    """Wait until every sender knows of a further group, unless an earlier consumer has done so."""
    if names.READY_TAG not in source.tags:
        time.sleep(TAGS_MAX_AGE)
        source.call("tag_queue", Tags={names.READY_TAG: "true"})


def _policy(queue_arn: str, topic_arn: str) -> str:
    statement = {
        "Effect": "Allow",
        "Principal": {"Service": "sns.amazonaws.com"},
        "Action": "sqs:SendMessage",
        "Resource": queue_arn,
        "Condition": {"ArnEquals": {"aws:SourceArn": topic_arn}},
    }
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})
