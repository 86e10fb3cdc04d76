"""Finding and creating queues, and what their tags and attributes say. Requests block."""

from __future__ import annotations

import json
import math
import threading
import time
from functools import partial
from typing import Any, NamedTuple

from openmessaging.drivers.queues import no_queue
from openmessaging.drivers.sqs import limits, names
from openmessaging.drivers.sqs.client import Client, Entry, Failures
from openmessaging.drivers.sqs.codec import batches_of
from openmessaging.drivers.sqs.failures import unless_denied
from openmessaging.drivers.sqs.settings import Settings
from openmessaging.drivers.sqs.url import is_aws
from openmessaging.model.errors import Code, OMSRuntimeException, error, unless_exists, unless_missing
from openmessaging.system.attempts import Attempts

_APPEARS_WITHIN = 10.0
"""Seconds for which a queue that was just created may still be reported as missing."""


class RedrivePolicy(NamedTuple):
    """A queue's own rule for dead letters."""

    target_arn: str
    max_receives: int


class Queue:
    """A queue in SQS, with its tags as they were last read. With `may_be_new`, it may not be usable yet."""

    def __init__(self, client: Client, url: str, *, may_be_new: bool = False) -> None:
        self.client = client
        self.url = url
        self.native = url.rpartition("/")[2]
        self.is_fifo = url.endswith(names.FIFO)
        self.tags: dict[str, str] = {}
        self.shows_tags = True
        """False if the account may not read the tags."""
        self.shows_policy = True
        """False if the account may not read the redrive policy."""
        self.tags_throttled_at = -math.inf
        self._tags_read_at = -math.inf
        self._reading_tags = threading.Lock()
        self._usable_at = time.monotonic() + limits.USABLE_AFTER if may_be_new else -math.inf

    @property
    def is_ours(self) -> bool:
        """Whether this library has created the queue."""
        return names.NAME_TAG in self.tags

    @property
    def first_group(self) -> str | None:
        """The group that receives from this queue itself."""
        value = self.tags.get(names.OWNER_TAG)
        return names.group_from_tag(value) if value else None

    @property
    def further_groups(self) -> list[str]:
        """The groups that have queues of their own."""
        values = [value for key, value in self.tags.items() if key.startswith(names.GROUP_TAG)]
        return sorted(map(names.group_from_tag, values))

    def of_group(self, group: str) -> Queue | None:
        """Return the queue from which a group receives, or None if the tags do not name the group."""
        if self.tags.get(names.OWNER_TAG) == names.group_to_tag(group):
            return self
        if names.group_tag_key(group) not in self.tags:
            return None
        return Queue(self.client, self.url.removesuffix(self.native) + names.group_queue_name(self.native, group))

    def further_queues(self) -> list[Queue]:
        """Return the queues of the further groups."""
        return [queue for group in self.further_groups if (queue := self.of_group(group))]

    def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Make a request about this queue."""
        request = partial(self.client.call, f"sqs:{method}", QueueUrl=self.url, **parameters)
        if time.monotonic() < self._usable_at:
            with unless_missing():
                return request()
            time.sleep(max(self._usable_at - time.monotonic(), 0.0))

        return request()

    def call_batches(self, method: str, entries: list[Entry]) -> Failures:
        """Make as many batch requests about this queue as the entries need."""
        failures: Failures = []
        for batch in batches_of(entries):
            failures += self.client.call_batch(f"sqs:{method}", batch, QueueUrl=self.url)
        return failures

    def read_tags(self, max_age: float = 0.0, retry_for: float | None = None) -> None:
        """Read the tags, unless that was done in the last `max_age` seconds."""
        with self._reading_tags:
            now = time.monotonic()
            if now - self._tags_read_at < max_age:
                return

            tags = None
            with unless_denied():
                tags = self.call("list_queue_tags", retry_for=retry_for).get("Tags", {})
            self.tags = tags or {}
            self.shows_tags = tags is not None
            self._tags_read_at = now

    def attributes(self) -> dict[str, str]:
        """Read the queue's settings and counts."""
        return dict(self.call("get_queue_attributes", AttributeNames=["All"])["Attributes"])

    def redrive_policy(self) -> RedrivePolicy | None:
        """Read the queue's redrive policy. Returns None without one, or without the right to see it."""
        with unless_denied():
            if text := self.attributes().get("RedrivePolicy"):
                policy = json.loads(text)
                return RedrivePolicy(policy["deadLetterTargetArn"], int(policy.get("maxReceiveCount", 10)))
            return None

        self.shows_policy = False
        return None


class Catalog:
    """The queues that a driver uses, by their full names."""

    def __init__(self, client: Client, settings: Settings) -> None:
        self.client = client
        self.names = names.Names(settings.prefix, settings.all_fifo)
        self.auto_create = settings.auto_create
        self.has_high_throughput = settings.high_throughput
        self.known: dict[str, Queue] = {}
        self._account = settings.account

    def find(self, name: str) -> Queue:
        """Look a queue up in SQS. Raises `Code.FORBIDDEN` or `Code.DESTINATION_NOT_FOUND`."""
        url = self._url_of(self.names.native(name))
        if url is None:
            self.known.pop(name, None)
            raise no_queue(name)

        # Another process may have created it a moment ago.
        return self.known.setdefault(name, Queue(self.client, url, may_be_new=True))

    def provide(self, name: str, always_create: bool = False) -> Queue:
        """Look a queue up, and create a missing one if that is allowed."""
        if not self.auto_create and not always_create:
            return self.find(name)

        with unless_missing():
            return self.find(name)
        with unless_exists():
            return self.known.setdefault(name, self.create(name, self.names.native(name)))
        return self.find(name)

    def create(self, name: str, native: str, retention: int = limits.MAX_RETENTION, policy: str = "") -> Queue:
        """Create an SQS queue for the queue `name`, or for one of its groups, and wait until it is usable."""
        attributes = {"MessageRetentionPeriod": str(retention)}
        if native.endswith(names.FIFO):
            attributes["FifoQueue"] = "true"
            if self.has_high_throughput:
                attributes |= {"DeduplicationScope": "messageGroup", "FifoThroughputLimit": "perMessageGroupId"}
        if policy:
            attributes["Policy"] = policy

        tags = {names.NAME_TAG: names.queue_to_tag(name)}
        try:
            url = self.client.call("sqs:create_queue", QueueName=native, Attributes=attributes, tags=tags)["QueueUrl"]
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN:
                failure.next_step = (
                    f"Have {native} created and allow sqs:GetQueueUrl on it, or allow sqs:CreateQueue and sqs:TagQueue"
                )
            raise

        if self._account is not None and f"/{self._account}/" not in url:
            reason = f"the account {self._account} has no queue {native}, and SQS has created {url} instead"
            step = "Delete that queue, ask the account's owner for the right one, and add ?auto_create=false"
            raise error(Code.DESTINATION_NOT_FOUND, reason, next_step=step)

        self._await_usable(native)
        return Queue(self.client, url, may_be_new=True)

    def _await_usable(self, native: str) -> None:
        """Wait until a new queue can be found. Amazon does not say what a request does before its second is over."""
        if is_aws(self.client.endpoint):
            time.sleep(limits.USABLE_AFTER)

        attempts = Attempts(_APPEARS_WITHIN, first=0.2)
        with unless_denied():
            while self._url_of(native) is None and attempts.pause_thread():
                pass

    def list_names(self) -> list[str]:
        """Return the full names of all queues under the prefix, sorted."""
        parameters: dict[str, Any] = {"MaxResults": 1000}
        if self.names.prefix:
            parameters["QueueNamePrefix"] = self.names.prefix

        urls: list[str] = []
        while True:
            page = self.client.call("sqs:list_queues", **parameters)
            urls += page.get("QueueUrls", ())
            if not page.get("NextToken"):
                return sorted(filter(None, map(self._name_of, urls)))
            parameters["NextToken"] = page["NextToken"]

    def _name_of(self, url: str) -> str | None:
        queue = Queue(self.client, url)
        if names.is_shortened(queue.native):
            with unless_missing():
                queue.read_tags()
            name = names.queue_from_tag(queue.tags.get(names.NAME_TAG, ""))
            if name is not None and self.names.native(name) == queue.native:
                return name
        return self.names.full(queue.native)

    def _url_of(self, native: str) -> str | None:
        owner: dict[str, Any] = {"QueueOwnerAWSAccountId": self._account} if self._account else {}
        try:
            return str(self.client.call("sqs:get_queue_url", QueueName=native, **owner)["QueueUrl"])
        except OMSRuntimeException as failure:
            if failure.code == Code.DESTINATION_NOT_FOUND:
                return None
            if failure.code == Code.FORBIDDEN and self._account:
                return f"{self.client.endpoint}/{self._account}/{native}"
            raise
