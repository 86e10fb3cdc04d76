# Generated from openmessaging/runtime/aio/consuming/consumer.py by scripts/unasync.py: change that file instead.
"""The base class of pull and push consumers, and subscriptions by pattern such as `orders.*.eu`.

Source: runtime interface 1.0.0, "consumers".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from openmessaging.drivers.interface import complete_subscription
from openmessaging.model.destination import split_name
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException
from openmessaging.model.spi import Capability, missing_capability
from openmessaging.runtime.advice import advising
from openmessaging.runtime.interceptor import ConsumerInterceptor, for_consumers, logger
from openmessaging.runtime.membership import Membership
from openmessaging.runtime.requirements import require
from openmessaging.runtime.rpc import answers_of
from openmessaging.runtime.threads.admin.resources import Extension
from openmessaging.runtime.threads.lifecycle import Service
from openmessaging.runtime.threads.primitives import Driver, Event, Lock, Subscription, SupervisedTask, Task, call
from openmessaging.runtime.threads.requesting.mailboxes import OF_REQUESTER, OF_SERVICE

if TYPE_CHECKING:
    from openmessaging.runtime.threads.access_point import AccessPoint
_AUXILIARY_SUFFIXES = (
    ".dead-letter",
    answers_of(""),
    ".job-states",
    ".job-notes",
    ".job-cancellations",
    ".oms-progress",
    ".schedule-owners",
    "app.task-queues",
)
"""Suffixes of auxiliary queues. A pattern matches these only if it ends with the same suffix."""
Bind = Callable[[str], Any]


class Consumer(Service):
    """Base class of pull and push consumers."""

    def __init__(self, access_point: AccessPoint, membership: Membership) -> None:
        super().__init__()
        self._access_point = access_point
        self._membership = membership
        self._bound: set[str] = set()
        self._interceptors: list[ConsumerInterceptor] = [make(access_point.server) for make in for_consumers]

    @property
    def group(self) -> str:
        """The name of the consumer group. A broadcast consumer has a generated name."""
        return self._membership.group

    def get_bind_queues(self) -> set[str] | None:
        """Return the full names of the bound queues, or None if no queue is bound."""
        return set(self._bound) or None

    def is_bind_queue(self, queue: str) -> bool:
        """Return whether the consumer is bound to a queue."""
        return self._access_point.full(queue) in self._bound

    def add_interceptor(self, interceptor: ConsumerInterceptor) -> None:
        """Add an interceptor, whose hooks run around every message of this consumer."""
        self._interceptors = [*self._interceptors, interceptor]

    def remove_interceptor(self, interceptor: ConsumerInterceptor) -> None:
        """Remove an interceptor. Nothing happens if it was not added."""
        self._interceptors = [each for each in self._interceptors if each is not interceptor]

    def get_extension(self) -> Extension:
        """Return the standard's `Extension`, which reads the metadata of queues."""
        return Extension(self._access_point)

    def _full_names(self, queues: str | Iterable[str]) -> list[str]:
        return [self._access_point.full(queue) for queue in ([queues] if isinstance(queues, str) else queues)]

    def _subscribe(self, queue: str) -> Subscription:
        driver = self._access_point.get_driver()
        if self._membership.config.filter and Capability.FILTER not in driver.capabilities:
            raise missing_capability(Capability.FILTER, "filter")
        with advising(driver):
            subscription = complete_subscription(driver.subscribe(self._membership.spec(queue)))
        if self._membership.asks and self._access_point.is_own:
            self._warn_of_other_settings(driver, queue)
        return subscription

    def _warn_of_other_settings(self, driver: Driver, queue: str) -> None:
        """Warn if the group already exists with different settings, which it keeps."""
        try:
            theirs = (driver.describe_group(queue, self.group)).config
        except OMSRuntimeException:  # the right to receive may not include describing
            return
        if others := self._membership.overruled(theirs):
            text = "the group %s of %s already exists and keeps its settings: %s. Pass update=True to change them, "
            text += "or use another group to change the order"
            logger.warning(text, self.group, queue, "; ".join(others))


def matches(pattern: str, queue: str) -> bool:
    """Whether a pattern matches a queue; both are full names."""
    if OF_SERVICE in queue or OF_REQUESTER in queue:
        return False
    if any(queue.endswith(end) and not pattern.endswith(end) for end in _AUXILIARY_SUFFIXES):
        return False
    return re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), queue, re.DOTALL) is not None


class PatternBinder:
    """Keeps a consumer bound to the queues that match its patterns."""

    def __init__(self, access_point: AccessPoint, unbind: Bind) -> None:
        self._access_point = access_point
        self._unbind = unbind
        self.patterns: dict[str, Bind] = {}
        """The function that binds a matching queue, per pattern."""
        self._found: dict[str, str] = {}
        """The pattern by which a queue was bound."""
        self._refreshing = Lock()
        self._stopping = Event()
        self._watcher: Task | None = None

    def __bool__(self) -> bool:
        return bool(self.patterns)

    def add(self, pattern: str, bind: Bind, *, started: bool) -> None:
        """Add or replace a pattern, and bind its queues now if the consumer has `started`.

        Raises OMSUnsupportException where the system cannot list queues.
        """
        self.patterns[pattern] = bind
        self._found = {queue: by for queue, by in self._found.items() if by != pattern}
        if started:
            self.start()

    def remove(self, pattern: str) -> None:
        """Forget a pattern, and unbind its queues."""
        self.patterns.pop(pattern, None)
        for queue in [queue for queue, by in self._found.items() if by == pattern]:
            del self._found[queue]
            self._unbind(queue)

    def forget(self) -> None:
        """Unbind the matches of the previous run, which may have been deleted since."""
        self._watcher = None
        found, self._found = self._found, {}
        for queue in found:
            self._unbind(queue)

    def start(self) -> None:
        """Bind the existing matches and watch for new ones."""
        if self.patterns:
            require((self._access_point.get_driver()).capabilities, Capability.ADMIN)
            self.refresh()
            if self._watcher is None:
                self._stopping.clear()
                self._watcher = SupervisedTask("queue-patterns", self._watch)

    def stop(self) -> None:
        """Stop watching."""
        watcher, self._watcher = self._watcher, None
        if watcher is not None:
            self._stopping.set()
            watcher.join()

    def _watch(self) -> None:
        while not self._stopping.wait_within(self._access_point.intervals.queues):
            try:
                self.refresh()
            except OMSRuntimeException as failure:
                logger.warning("listing queues failed, trying again: %s", failure)

    def refresh(self) -> None:
        """Bind new queues and unbind deleted ones."""
        driver = self._access_point.get_driver()
        existing: set[str] = set()
        with self._refreshing:
            for namespace in {split_name(pattern)[0] for pattern in self.patterns}:
                existing.update(driver.list_queues(namespace))
            for queue in self._found.keys() - existing:
                del self._found[queue]
                self._unbind(queue)
            for pattern, bind in list(self.patterns.items()):
                for queue in sorted(existing - self._found.keys()):
                    if matches(pattern, queue):
                        with suppress(OMSDestinationException):  # deleted since it was listed
                            call(bind, queue)
                            self._found[queue] = pattern
