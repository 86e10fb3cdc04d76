# Generated from openmessaging/runtime/aio/consuming/push.py by scripts/unasync.py: change that file instead.
"""The push consumer: calls a listener for each message, then acknowledges or nacks it.

Source: runtime interface 1.0.0, "push consumer"; order, concurrency and time limits as chosen there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from openmessaging.model.arguments.conversion import converting
from openmessaging.model.destination import is_pattern
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Backoff, GroupInfo
from openmessaging.model.timing import Seconds, wait_seconds
from openmessaging.runtime.interceptor import ConsumerInterceptor
from openmessaging.runtime.intervals import INTERVALS, Intervals
from openmessaging.runtime.listener import check_listener
from openmessaging.runtime.membership import Membership
from openmessaging.runtime.prefetch import DEFAULT_PREFETCH
from openmessaging.runtime.threads.consuming.consumer import Consumer, PatternBinder
from openmessaging.runtime.threads.consuming.dispatcher import Dispatcher
from openmessaging.runtime.threads.consuming.failure_handler import FailureHandler
from openmessaging.runtime.threads.consuming.reception import Reception
from openmessaging.runtime.threads.primitives import AWAITS, Driver, Event, Subscription, Timer, call

if TYPE_CHECKING:
    from openmessaging.runtime.slots import Slots
    from openmessaging.runtime.threads.access_point import AccessPoint


class PushConsumer(Consumer):
    """A member of a consumer group that calls a listener for each message.

    Create one with `AccessPoint.create_push_consumer`, which describes the options. By default, a message is
    acknowledged when the listener returns, and delivered again if the listener raises an exception.
    """

    _kind = "consumer"

    def __init__(
        self,
        access_point: AccessPoint,
        membership: Membership,
        *,
        concurrency: int | None,
        batch_size: int,
        prefetch: int | None,
        auto_ack: bool,
        max_processing: float,
        grace: float,
        intervals: Intervals = INTERVALS,
    ) -> None:
        super().__init__(access_point, membership)
        self.concurrency = concurrency
        """The maximum number of listener calls at a time. None means one call per partition."""
        self.batch_size = batch_size
        """The maximum number of messages per call of a batch listener."""
        self.auto_ack = auto_ack
        """Whether messages are acknowledged when the listener returns."""
        self.max_processing = max_processing if max_processing > 0 else inf
        """Seconds after which a listener call is cancelled."""
        self.invisible_time = membership.config.invisible_time
        """The length of a lease in seconds. The consumer renews it while a listener runs."""
        self.transacts = False
        """Whether the listener acknowledges in a transaction with its output, even for qos 1."""
        self.prefetch = DEFAULT_PREFETCH if prefetch is None else prefetch
        """The maximum number of messages per queue to fetch while all listeners are busy. A quick listener may exceed
        it if the consumer was created without `prefetch`."""
        self._has_default_prefetch = prefetch is None
        self.resumed = Event()
        """An event that is set unless the consumer is suspended."""
        self.resumed.set()
        self.intervals = intervals
        self._slots: Slots | None = None
        """Set by an app before the start: a limit that it shares with other consumers."""
        self._has_runs = not AWAITS
        """Whether its listeners take messages in runs, as those in threads can. With asyncio, an app sets it."""
        self._grace = grace
        self._max_delivery = membership.config.backoff.max_delivery
        self._listeners: dict[str, tuple[Callable[..., Any], bool]] = {}
        self._dispatchers: dict[str, Dispatcher] = {}
        self._subscriptions: dict[str, Subscription] = {}
        self._timer: Timer | None = None
        self._serving = False
        self._binder = PatternBinder(access_point, self._unbind)

    @converting
    def bind_queue(self, queues: str | Iterable[str], listener: Callable[..., Any], *, batch: bool = False) -> None:
        """Subscribe to queues with a listener. If the consumer is not started, this takes effect when it starts.

        Binding a queue again replaces its listener.

        A `*` in a name matches any characters, and new queues that match are picked up within seconds. A pattern skips
        the library's auxiliary queues, unless it has the same ending as they do: `.dead-letter`, `.answers`,
        `.job-states`, `.job-notes`, `.job-cancellations`, `.schedule-owners` or `app.task-queues`.

        Args:
            queues: One queue, a list of queues, or a pattern such as `orders.*`.
            listener: The function to call, as `listener(message, context)`. With asyncio, it may be a coroutine
                function. A plain function runs in the event loop there, and must not block.
            batch: Call `listener(messages, context)` with a list of messages instead. Default: False.

        Raises:
            OMSDestinationException: A queue does not exist and may not be created (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: A queue name is invalid, or the listener is a generator (`ErrorKind.BAD_ARGUMENT`).
            OMSUnsupportException: A name is a pattern, and the system cannot list its queues (`ErrorKind.UNSUPPORTED`).
        """
        check_listener(listener, awaits=AWAITS)
        for queue in self._full_names(queues):
            bind = partial(self._bind, listener, batch)
            if is_pattern(queue):
                self._binder.add(queue, bind, started=self._serving)
            else:
                bind(queue)

    def _bind(self, listener: Callable[..., Any], batch: bool, queue: str) -> None:
        self._listeners[queue] = (listener, batch)
        self._bound.add(queue)
        dispatcher = self._dispatchers.get(queue)
        if dispatcher is not None:
            if dispatcher.batch == batch:
                dispatcher.listener = listener
                return
            self._dispatchers.pop(queue).stop(self._grace)
        if self._serving:
            self._serve(queue)

    @converting
    def unbind_queue(self, queues: str | Iterable[str]) -> None:
        """Unsubscribe from queues. This waits up to `grace` seconds for running listener calls."""
        for queue in self._full_names(queues):
            (self._binder.remove if is_pattern(queue) else self._unbind)(queue)

    def _unbind(self, queue: str) -> None:
        self._bound.discard(queue)
        self._listeners.pop(queue, None)
        if queue in self._dispatchers:
            self._dispatchers.pop(queue).stop(self._grace)

    def suspend(self, timeout: Seconds | None = None) -> None:
        """Pause receiving. Listener calls that are already running finish.

        Args:
            timeout: Resume after this many seconds. With None or 0, the consumer waits for `resume`. Default: None.

        Raises:
            OMSRuntimeException: The consumer is not started (`ErrorKind.CLOSED`).
        """
        self._require_started()
        length = wait_seconds(timeout or 0.0, "timeout")
        self._stop_timer()
        self.resumed.clear()
        for dispatcher in list(self._dispatchers.values()):
            dispatcher.suspend()
        if length:
            self._timer = Timer(length, self.resumed.set)

    def resume(self) -> None:
        """Resume receiving after `suspend`.

        Raises:
            OMSRuntimeException: The consumer is not suspended (`ErrorKind.BAD_ARGUMENT`).
        """
        if not self.is_suspended():
            raise error(Code.BAD_REQUEST, "the consumer is not suspended", next_step="Call is_suspended() first")
        self._stop_timer()
        self.resumed.set()

    def is_suspended(self) -> bool:
        """Return whether the consumer is suspended."""
        return not self.resumed.is_set()

    def problems(self, *, outages: bool = True) -> list[str]:
        """List the consumer's current problems, for a health check.

        Args:
            outages: Also report that the broker is unavailable. Pass False to get only the problems that a restart may
                fix. Default: True.

        Returns:
            One string for each problem, which starts with its queue. The list is empty if the consumer is healthy or
            suspended.
        """
        return [
            f"{queue}: {problem}"
            for queue, dispatcher in list(self._dispatchers.items())
            for problem in dispatcher.problems(outages=outages)
        ]

    troubles = problems  # its name up to 0.2.0

    def obstacles(self) -> list[str]:
        """List what blocks some messages although the consumer is healthy. Each entry starts with its queue."""
        found = [(queue, self._subscriptions[queue].obstacle()) for queue in list(self._dispatchers)]
        return [f"{queue}: {obstacle}" for queue, obstacle in found if obstacle is not None]

    def _has_messages(self) -> bool:
        """Return whether a listener runs, or a message waits for one."""
        return any(dispatcher.has_messages() for dispatcher in list(self._dispatchers.values()))

    def _received(self) -> int:
        """Return how many messages have come for the listeners that are bound now."""
        return sum(dispatcher.received for dispatcher in list(self._dispatchers.values()))

    def flush(self) -> None:
        """Wait until every acknowledgement made so far is durable."""
        for dispatcher in list(self._dispatchers.values()):
            dispatcher.flush()

    def interceptors(self) -> Sequence[ConsumerInterceptor]:
        """Return the consumer's interceptors, in the order in which they were added."""
        return self._interceptors

    def _serve(self, queue: str) -> None:
        subscription = self._subscribe(queue)
        driver = self._access_point.get_driver()
        try:
            partitioned = self.concurrency is None and self._is_partitioned(driver, queue)
        except BaseException:
            subscription.close()
            raise
        describe = driver.describe_group if self._access_point.is_own else partial(self._describe_elsewhere, driver)
        failure_handler = FailureHandler(
            describe, queue, self.group, self._max_delivery, self.intervals, driver.traits.max_lease
        )
        self._subscriptions[queue] = subscription
        self._dispatchers[queue] = Dispatcher(
            self,
            subscription,
            Reception(subscription, queue, self.group, self.intervals),
            failure_handler,
            *self._listeners[queue],
            queue=queue,
            partitioned=partitioned,
            hands_back=self._access_point.is_own or subscription.release_buffered is not None,
            owns_partitions=driver.traits.group_offsets == "assigned",
            describe=partial(describe, queue, self.group),
        )

    def _describe_elsewhere(self, driver: Driver, queue: str, group: str) -> GroupInfo:
        """Describe a group on another system. One that stores no settings reports the defaults, and ours apply."""
        info = driver.describe_group(queue, group)
        return replace(info, config=self._membership.config) if info.config.backoff == Backoff() else info

    def _is_partitioned(self, driver: Driver, queue: str) -> bool:
        try:
            count: int = call(driver.partition_count, queue)
        except OMSRuntimeException:  # the right to receive may not include this
            return True
        return count > 1

    def _open(self) -> None:
        self.resumed.set()
        self._binder.forget()
        try:
            for queue in sorted(self._listeners):
                self._serve(queue)
            self._serving = True
            self._binder.start()
        except BaseException:
            self._serving = False
            self._stop_dispatchers()
            raise
        self._access_point.attach(self)

    def _close(self) -> None:
        self._serving = False
        self._binder.stop()
        self._access_point.detach(self)
        self._stop_timer()
        self.resumed.set()
        self._stop_dispatchers()

    def _stop_dispatchers(self) -> None:
        for queue, dispatcher in self._dispatchers.items():
            self._subscriptions[queue].forget_failures()  # their messages came again long ago
            dispatcher.wind_down()
        deadline = monotonic() + self._grace
        while self._dispatchers:
            self._dispatchers.popitem()[1].stop(max(deadline - monotonic(), 0.0))

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.stop()
            self._timer = None
