"""The embedded driver for asyncio.

It wraps the blocking driver of `threads.py` so that the event loop does not have to wait. Sends are batched by
`sender.py`, and receives wait for messages in `until`. The other operations, which `openmessaging.wire.operations`
lists, are forwarded to the blocking driver, in a thread if they can block.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Sequence
from functools import partial, wraps
from inspect import iscoroutinefunction, signature
from typing import TYPE_CHECKING, Any

from openmessaging.broker.atomic.resends import ResendSearch
from openmessaging.broker.jobs import pacing
from openmessaging.broker.jobs.service import JobService
from openmessaging.broker.ownership import queues_of
from openmessaging.broker.runner import Runner
from openmessaging.broker.wakeups import Wake
from openmessaging.drivers.embedded.sender import Sender, call_in
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver, BlockingSubscription
from openmessaging.drivers.interface import OWN_TRAITS
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.replay import Page, Refused
from openmessaging.model.driver.rpc import no_responders
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import (
    Delivery,
    Done,
    Driver,
    DriverDefaults,
    OutgoingBatch,
    Placement,
    SubscriptionDefaults,
    SubscriptionSpec,
)
from openmessaging.system.loops import runs_here, settle
from openmessaging.system.supervisor import detach
from openmessaging.system.threads import in_thread
from openmessaging.wire.operations import JOB_STORE_OPERATIONS, OPERATIONS

_SEARCH_SECONDS = 3.0
"""Seconds for which the resends after an outage share one `ResendSearch`, before its memory is freed."""


class EmbeddedDriver(DriverDefaults):
    """The asyncio driver for a store in this process. May be used from several event loops."""

    traits = OWN_TRAITS
    in_process = True

    def __init__(self, blocking: BlockingEmbeddedDriver) -> None:
        self._blocking = blocking
        self.runner = blocking.runner
        self._senders: dict[asyncio.AbstractEventLoop, Sender] = {}
        self._search: ResendSearch | None = None
        self._searching = threading.Lock()

        # These need no event loop, so the blocking driver's attributes and methods serve as they are.
        self.capabilities = blocking.capabilities
        self.max_body_bytes = blocking.max_body_bytes
        self.deliver_direct = blocking.deliver_direct
        self.mailboxes = blocking.mailboxes
        self.open_mailbox = blocking.open_mailbox
        self.close_mailbox = blocking.close_mailbox
        self.post = blocking.post
        self.has_mailbox = blocking.has_mailbox
        self.services = blocking.services
        self.totals = blocking.totals
        self.signer = blocking.signer
        self.seen_by_route = blocking.seen_by_route

        jobs = JobService(self.runner, blocking.nodes_without_limits)
        for name in JOB_STORE_OPERATIONS:
            setattr(self, name, getattr(jobs, name))

    if TYPE_CHECKING:  # a real `__getattr__` would slow down every attribute lookup

        def __getattr__(self, name: str) -> Callable[..., Any]: ...

    def _sender(self) -> Sender:
        """Return the sender of the running event loop, and create it on first use."""
        loop = asyncio.get_running_loop()
        sender = self._senders.get(loop)
        if sender is not None:
            return sender

        for other_loop in list(self._senders):
            if other_loop.is_closed():
                self._senders.pop(other_loop, None)

        sender = self._senders[loop] = Sender(self.runner, self._blocking.transactor, loop)
        return sender

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:  # noqa: ARG002 - all are allowed
        """Return no problems, since an embedded store has no accounts."""
        return []

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store all batches or none."""
        placements = await self._sender().send(batches)
        if pacing.outruns_index(self.runner, batches):
            await in_thread(pacing.catch_up, self.runner, batches)
        return placements

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store batches and acknowledge messages atomically."""
        return await self._sender().send(batches, self._blocking.settled(settlements))

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue a batch; `done` is called when it is durable."""
        if batch.batch.count >= pacing.BULK and pacing.outruns_index(self.runner, (batch,)):
            done = partial(self._answer_after_indexing, batch, done)
        self._sender().submit(batch, done)

    def _answer_after_indexing(
        self, batch: OutgoingBatch, done: Done, placement: Placement | None, failure: BaseException | None
    ) -> None:
        """Hold back the answer to a large batch of jobs until the job index has caught up, to slow its sender down."""
        indexing = detach("job-indexing", in_thread(pacing.catch_up, self.runner, (batch,)))
        indexing.add_done_callback(lambda _: done(placement, failure))

    def ask(self, batch: OutgoingBatch, done: Done) -> None:
        """Send a request. Raises `ErrorKind.NO_SERVICE` if no service serves its queue."""
        placement = None if self._sender().has_queued else self._blocking.pass_on(batch)
        if placement is not None:
            done(placement, None)
        elif self.services(batch.destination):
            self.submit(batch, done)
        else:
            raise no_responders(batch.destination)

    def send_now(self, batch: OutgoingBatch) -> Placement | None:
        """Store a batch synchronously, if that takes no longer than a fast sync."""
        if batch.batch.count >= pacing.BULK and pacing.outruns_index(self.runner, (batch,)):
            return None
        return (self._senders.get(asyncio.get_running_loop()) or self._sender()).send_now(batch)

    def soon(self, callback: Callable[[], object]) -> None:
        """Run `callback` at the end of this event-loop iteration, before submitted batches are written."""
        self._sender().soon(callback)

    async def find_sent(self, batch: OutgoingBatch, since_ms: int) -> Placement | None:
        """Find a retried batch among those stored at or after `since_ms`."""
        if self._sender().has_queued:  # The first attempt may still be queued for the end of this iteration.
            await asyncio.sleep(0)

        search = self._search
        if search is None:
            search = self._search = ResendSearch(self.runner)
            asyncio.get_running_loop().call_later(_SEARCH_SECONDS, setattr, self, "_search", None)

        def find() -> Placement | None:
            with self._searching:
                return search.find(batch, since_ms)

        return await in_thread(find)

    def queues_of(self, kind: str, name: str) -> list[str]:
        """Return the queues that a named resource belongs to."""
        return queues_of(self.runner, kind, name)

    def stored_bytes(self, wanted: Callable[[str], bool]) -> int:
        """Return the bytes stored in queues whose names match `wanted`. Not thread-safe."""
        return self.runner.live.of(wanted)

    def is_leased(self, lease_id: int) -> bool:
        """Whether a lease holds messages that are not settled."""
        return lease_id in self.runner.engine.leases

    def written(self) -> Awaitable[object] | None:
        """Return None if all changes so far would survive a process crash, else an awaitable that waits for that.

        In a cluster, this takes a replicated commit. If this node loses the leadership, the call or the awaitable
        raises `Code.SERVICE_NOT_AVAILABLE` or `Code.FLUSH_TO_DISK_TIMED_OUT`.
        """
        loop = asyncio.get_running_loop()
        done: asyncio.Future[None] = loop.create_future()
        is_written = self.runner.write_through(partial(call_in, loop, self._end_write, done))
        return None if is_written else done

    def _end_write(self, done: asyncio.Future[None], failure: OMSRuntimeException | None) -> None:
        """Resolve the future that `written` returned."""
        if done.cancelled():
            return

        if failure is not None and self.runner.replicated:
            done.set_exception(failure)
        else:  # A single node goes on delivering from memory after a failed write.
            done.set_result(None)

    def partition_count(self, destination: str) -> int:
        """Return the number of a queue's partitions. The queue is created on first use."""
        return self._blocking.partition_count(destination)

    async def subscribe(self, spec: SubscriptionSpec) -> EmbeddedSubscription:
        """Join or create a consumer group."""
        return EmbeddedSubscription(await in_thread(self._blocking.subscribe, spec), self.runner)

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read from an offset, waiting at the end of the partition."""
        blocking = self._blocking
        while (reached := blocking.skip_aborted(destination, partition, offset)) > offset:
            offset = reached
            await asyncio.sleep(0)

        return await until(
            wait,
            lambda wake: blocking.browse(destination, partition, offset, max_messages, wake),
            lambda wake: blocking.forget_browser(destination, partition, wake),
        )

    async def read_page(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0, history: str = ""
    ) -> Page:
        """Read from an offset, after checking that `history` still matches the partition.

        The check is repeated after the read, because the queue may be replaced while the read waits.
        """
        page, is_at_end = self._blocking.page(destination, partition, offset, history, [])
        if max_messages < 1 or (is_at_end and wait <= 0):
            return page

        deliveries = await self.read(destination, partition, offset, max_messages, wait)
        return self._blocking.page(destination, partition, offset, page.history, deliveries)[0]

    async def close(self) -> None:
        """Release the store; its last user closes it."""
        await in_thread(self._blocking.close)


def _forwarder(name: str, blocks: bool) -> Callable[..., Awaitable[Any]]:
    """Build the coroutine method that calls the blocking driver's method of the same name."""

    @wraps(getattr(Driver, name))
    async def forward(self: EmbeddedDriver, *arguments: Any, **named: Any) -> Any:
        if named:  # The store's methods may name their parameters differently, so all are passed by position.
            arguments = signature(forward).bind(self, *arguments, **named).args[1:]

        method = getattr(self._blocking, name)
        if blocks or self.runner.replicated:  # In a cluster a read blocks too, until a majority confirms it.
            return await in_thread(method, *arguments)
        return method(*arguments)

    return forward


# Give `EmbeddedDriver` a forwarding method for each operation that it does not implement itself.
for _name, _operation in OPERATIONS.items():
    if iscoroutinefunction(getattr(Driver, _name, None)) and not hasattr(EmbeddedDriver, _name):
        setattr(EmbeddedDriver, _name, _forwarder(_name, _operation.blocks))


class EmbeddedSubscription(SubscriptionDefaults):
    """An asyncio subscription to a consumer group."""

    extends_anywhere = True

    def __init__(self, blocking: BlockingSubscription, runner: Runner) -> None:
        self._blocking = blocking
        self.runner = runner
        self.group = blocking.group
        self.in_flight_tracker = blocking.in_flight_tracker

        # These do not wait for the disk, so the event loop calls them directly.
        self.poll = blocking.poll
        self.forget = blocking.forget
        self.ack = blocking.ack
        self.nack = blocking.nack
        self.reject = blocking.reject
        self.release = blocking.release
        self.abandon = blocking.abandon
        self.extend = blocking.extend

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages as soon as there are any, or an empty list after `wait` seconds.

        Nothing is leased during the wait, so cancelling is safe.
        """
        return await until(wait, partial(self.poll, max_messages, max_bytes), self.forget)

    def has_woken_consumer(self) -> bool:
        """Return whether a consumer of the group was woken and has not polled yet."""
        return self.group.id in self.runner.receivers.notified

    def has_single_attempt(self) -> bool:
        """Return whether the group delivers each message only once."""
        return self.group.config.backoff.max_delivery == 1

    def check_permission(self) -> None:
        """Do nothing, since an embedded store has no accounts."""

    def lease_holders(self) -> dict[int, int]:
        """Return the holder of each lease of the group, by lease id."""
        return self.runner.lease_holders(self.group.id)

    async def move(
        self,
        lease_id: int,
        offsets: Sequence[int] | None,
        target: str | None,
        max_redrives: int,
        allowed: Callable[[str], bool] | None = None,
    ) -> list[Refused]:
        """Redrive dead letters; see `BlockingSubscription.move`."""
        return await in_thread(self._blocking.move, lease_id, offsets, target, max_redrives, allowed)

    async def flush(self) -> None:
        """Return when every settlement made so far is durable."""
        await in_thread(self._blocking.flush)

    async def close(self) -> None:
        """Leave the group, deleting it if it is a broadcast group."""
        await in_thread(self._blocking.close)


async def until(
    wait: float,
    take: Callable[[Wake | None], list[Delivery] | None],
    forget: Callable[[Wake], None],
) -> list[Delivery]:
    """Call `take` until it returns messages, for up to `wait` seconds.

    If there are no messages, `take` registers the wake-up callback that it is given, and `forget` removes that callback
    again. `take` returns None if it has more to scan. It is then called again after yielding to the event loop.
    """
    if wait <= 0:
        while (found := take(None)) is None:  # noqa: ASYNC110 - each call makes progress; this is not polling
            await asyncio.sleep(0)
        return found

    loop = asyncio.get_running_loop()
    deadline = loop.time() + wait
    while True:
        arrived: asyncio.Future[bool] = loop.create_future()
        wake: Wake = partial(_wake, loop, arrived)
        found = take(wake)
        if found:
            return found

        has_more_to_scan = found is None
        if has_more_to_scan and loop.time() < deadline:
            await asyncio.sleep(0)
            continue

        timer = loop.call_at(deadline, settle, arrived, False, None)
        try:
            was_woken = await arrived
            if not was_woken:
                forget(wake)
                return []
        except BaseException:
            forget(wake)
            raise
        finally:
            timer.cancel()


def _wake(loop: asyncio.AbstractEventLoop, arrived: asyncio.Future[bool]) -> None:
    """Wake a waiting `until`. This may be called from any thread."""
    if runs_here(loop):
        settle(arrived, True, None)  # The loop is already awake, and resumes the waiter in its next iteration.
    else:
        call_in(loop, settle, arrived, True, None)
