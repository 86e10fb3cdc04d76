"""The embedded driver for threads.

Each method calls straight into the store in the caller's thread, without an event loop or a thread switch. The asyncio
driver in `aio.py` wraps this one.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Callable, Sequence
from functools import partial

from openmessaging.broker.admin import Admin
from openmessaging.broker.atomic.transactions import Settled
from openmessaging.broker.atomic.transactor import Transactor
from openmessaging.broker.calls.mailboxes import OnReply
from openmessaging.broker.engine import Engine, ended_ranges
from openmessaging.broker.entry import Entry, Extend
from openmessaging.broker.group import Group
from openmessaging.broker.jobs import pacing
from openmessaging.broker.maintenance.backups import BackupAdmin
from openmessaging.broker.receiving.in_flight import counted_offsets
from openmessaging.broker.runner import Runner
from openmessaging.broker.store import Store
from openmessaging.broker.wakeups import Place, Wake
from openmessaging.drivers.interface import OWN_TRAITS
from openmessaging.model.driver.replay import Page, Refused
from openmessaging.model.driver.rpc import RequestSink, ServiceInfo, no_responders
from openmessaging.model.driver.timed_call import TimedCall
from openmessaging.model.driver.transaction import InDoubt, Preparation, Settlement
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, bad_receipt
from openmessaging.model.limits import MAX_BODY_BYTES
from openmessaging.model.spi import (
    Capability,
    Delivery,
    Done,
    DriverDefaults,
    OutgoingBatch,
    Placement,
    ProducerEpoch,
    SubscriptionDefaults,
    SubscriptionSpec,
)
from openmessaging.system.clock import Flag

CAPABILITIES = frozenset(Capability)


class _Send(TimedCall):
    """The driver's `send` method. `within` is the same with a timeout in seconds, and `now` is its fast path."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self.now = runner.send_fast  # type: ignore[method-assign, assignment] # no call in between: it is the hot path

    def __call__(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        return self.within(-1, batches)

    def within(self, timeout: float, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store the batches. A sender that adds jobs faster than they are indexed then waits for the index."""
        placements = self._runner.send(batches, timeout)
        if pacing.outruns_index(self._runner, batches):
            pacing.catch_up(self._runner, batches)
        return placements


class BlockingEmbeddedDriver(Admin, BackupAdmin, DriverDefaults):
    """The blocking driver for a store in this process. Thread-safe."""

    traits = OWN_TRAITS
    capabilities = CAPABILITIES
    max_body_bytes = MAX_BODY_BYTES
    in_process = True

    def __init__(self, store: Store, release: Callable[[], None]) -> None:
        super().__init__(store.runner)
        self.transactor = Transactor(store.runner)
        self.mailboxes = store.mailboxes
        self.close_mailbox = store.mailboxes.close
        self.post = store.mailboxes.post
        self.deliver_direct = store.direct_requests.give
        self.pass_on = store.direct_requests.pass_on
        self.in_flight_tracker = store.in_flight_tracker
        self.signer = store.maintenance.signer
        self.send = _Send(store.runner)
        """Store all batches or none, and return when they are as durable as the store's flush mode says."""
        self._release: Callable[[], None] | None = release

    def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store batches and acknowledge messages atomically, in one log entry."""
        return self.transactor.commit(batches, self.settled(settlements))

    def open_producer(self, name: str) -> ProducerEpoch:
        """Open a named producer."""
        return self.transactor.open_producer(name)

    def prepare(self, preparation: Preparation) -> None:
        """Store a message that stays invisible until it is committed."""
        self.transactor.prepare(preparation)

    def end_transaction(self, transaction_id: str, commit: bool) -> Placement | None:
        """Commit or roll back a prepared message."""
        return self.transactor.end(transaction_id, commit)

    def check_transactions(self, producer: str, max_messages: int) -> list[InDoubt]:
        """Return the prepared messages of a producer that are due for a status check."""
        return self.transactor.checks(producer, max_messages)

    def poll_checks(self, producer: str, max_messages: int, asker: str, held: Sequence[str]) -> list[InDoubt]:
        """Record the transactions that a producer holds open, and return the checks that are due for it."""
        return self.transactor.checks(producer, max_messages, asker, held)

    def list_transactions(self) -> list[InDoubt]:
        """Return all prepared messages that are neither committed nor rolled back."""
        return self.transactor.in_doubt()

    def settled(self, settlements: Sequence[Settlement]) -> list[Settled]:
        """Convert settlements to the broker's form. Raises `ErrorKind.BAD_ARGUMENT` for one from another store."""
        found: list[Settled] = []
        for settlement in settlements:
            subscription = settlement.subscription
            if getattr(subscription, "runner", None) is not self.runner:
                step = "Acknowledge it with its consumer, after the transaction"
                raise bad_receipt(
                    "the message was received elsewhere, so this transaction cannot acknowledge it", next_step=step
                )

            group: Group = subscription.group  # type: ignore[attr-defined] # both embedded subscriptions have it
            found.append(Settled(group.id, settlement.lease_id, settlement.offsets, settlement.passage))
        return found

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Append one batch now; `done` is called when it is durable."""
        runner = self.runner
        placements: list[Placement] = []

        def stage() -> bool:
            placements.extend(runner.stage_send_locked((batch,)))
            return True

        def on_committed(error: OMSRuntimeException | None) -> None:
            done(placements[0] if error is None else None, error)

        try:
            runner.submit_soon(stage, on_committed, inline=False)
        except OMSRuntimeException as refusal:
            runner.confirm_leadership(refusal)
            raise

    def open_mailbox(
        self, take: OnReply, serves: tuple[str, str] | None = None, sink: RequestSink | None = None
    ) -> str:
        """Open a mailbox of this process."""
        address = secrets.token_hex(8)
        self.mailboxes.open(address, take, serves, sink)
        return address

    def services(self, queue: str | None = None) -> list[ServiceInfo]:
        """Return the services running in this process."""
        return self.mailboxes.services(queue)

    def has_mailbox(self, address: str, _seen_ms: int = 0) -> bool:
        """Whether a mailbox is open."""
        return self.mailboxes.has(address)

    def ask(self, batch: OutgoingBatch, done: Done) -> None:
        """Send a request. Raises `ErrorKind.NO_SERVICE` if no service serves its queue."""
        if not self.mailboxes.services(batch.destination):
            raise no_responders(batch.destination)
        self.submit(batch, done)

    def partition_count(self, destination: str) -> int:
        """Return the number of a queue's partitions. The queue is created on first use."""
        return self.ensure_queue(destination)

    def subscribe(self, spec: SubscriptionSpec) -> BlockingSubscription:
        """Join or create a consumer group. In a cluster, only a confirmed leader may accept or refuse the member."""
        try:
            group = self.join(spec)
        except OMSRuntimeException as refusal:
            self.runner.confirm_leadership(refusal)
            raise

        self.runner.confirm_leadership()
        return BlockingSubscription(self, group, spec)

    def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read from an offset, waiting at the end of the partition."""
        return until(
            self.runner,
            wait,
            lambda wake: self.browse(destination, partition, offset, max_messages, wake),
            lambda wake: self.forget_browser(destination, partition, wake),
        )

    def read_page(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0, history: str = ""
    ) -> Page:
        """Read from an offset, after checking that `history` still matches the partition.

        The check is repeated after the read, because the queue may be replaced while the read waits.
        """
        page, is_at_end = self.page(destination, partition, offset, history, [])
        if max_messages < 1 or (is_at_end and wait <= 0):
            return page

        deliveries = self.read(destination, partition, offset, max_messages, wait)
        return self.page(destination, partition, offset, page.history, deliveries)[0]

    def close(self) -> None:
        """Release the store, which its last user closes. A second call does nothing."""
        release, self._release = self._release, None
        if release is not None:
            release()


class BlockingSubscription(SubscriptionDefaults):
    """A blocking subscription to a consumer group."""

    def __init__(self, driver: BlockingEmbeddedDriver, group: Group, spec: SubscriptionSpec) -> None:
        self._driver = driver
        self.runner = driver.runner
        self.group = group
        self.remote = spec.outside
        self.holder = spec.holder
        self.place = Place(self.runner.engine.next_lease_id - 1)
        self._broadcast = spec.broadcast
        self.in_flight_tracker = None if spec.outside else driver.in_flight_tracker()
        """Records which messages the consumer has started to process."""
        self.runner.consumers[self] = group.id

    def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages as soon as there are any, or an empty list after `wait` seconds."""
        return until(self.runner, wait, partial(self.poll, max_messages, max_bytes), self.forget)

    def poll(self, max_messages: int, max_bytes: int, wake: Wake | None) -> list[Delivery] | None:
        """Lease the messages that are available now, or register `wake`. Returns and raises as `Runner.receive`."""
        return self.runner.receive(self.group, max_messages, max_bytes, wake, self.remote, self.place, self.holder)

    def forget(self, wake: Wake) -> None:
        """Unregister a callback of `poll`."""
        self.runner.forget_receiver(self.group, wake)

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Acknowledge offsets of a lease."""
        self.runner.ack(self.group.id, lease_id, offsets)

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Mark messages as failed."""
        group_id = self.group.id
        self._fail(
            lease_id,
            offsets,
            lambda engine, now_ms, left: engine.decide_nack(now_ms, group_id, lease_id, left, delay, reason),
        )

    def reject(self, lease_id: int, offsets: Sequence[int] | None, reason: str) -> None:
        """Dead-letter messages now."""
        group_id = self.group.id
        self._fail(
            lease_id,
            offsets,
            lambda engine, now_ms, left: engine.decide_reject(now_ms, group_id, lease_id, left, reason),
        )

    def _fail(
        self, lease_id: int, offsets: Sequence[int] | None, decide: Callable[[Engine, int, Sequence[int] | None], Entry]
    ) -> None:
        """Fail the given offsets of a lease, or all of them for None.

        The dead letters may not fit into one log entry, so `decide` is called again for those that remain.
        """
        runner = self.runner
        while offsets is None or offsets:
            left = offsets
            entry = runner.update_lease(lambda engine, now_ms, left=left: decide(engine, now_ms, left))  # type: ignore[misc]

            ended = ended_ranges(entry, lease_id)
            if ended is None or lease_id not in runner.engine.leases:
                return
            if offsets is not None:
                offsets = [offset for offset in offsets if not any(start <= offset < end for start, end in ended)]

    def release(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Release unprocessed messages."""
        group_id = self.group.id
        self.runner.update_lease(lambda engine, now_ms: engine.decide_release(now_ms, group_id, lease_id, offsets))

    def abandon(self, lease_id: int, first: int, behind: int, reason: str) -> None:
        """End the lease of a dead consumer; see `openmessaging.endpoint.spi.Subscription.abandon`."""
        leases = self.runner.engine.leases
        lease = leases.get(lease_id)
        if lease is None:
            return

        # Messages that the consumer may have started count as a failed attempt. The others are only released.
        counted = counted_offsets(lease, first, behind)
        if counted:
            self.nack(lease_id, counted, 0.0, reason)
        if lease_id in leases:
            self.release(lease_id, None)

    def move(
        self,
        lease_id: int,
        offsets: Sequence[int] | None,
        target: str | None,
        max_redrives: int,
        allowed: Callable[[str], bool] | None = None,
    ) -> list[Refused]:
        """Redrive dead letters atomically. Returns those not moved, including any whose queue is not `allowed`."""
        group_id = self.group.id
        refused: list[Refused] = []

        def decide(engine: Engine, now_ms: int) -> Entry:
            entry, not_moved = engine.decide_move(now_ms, group_id, lease_id, offsets, target, max_redrives, allowed)
            refused.extend(not_moved)
            return entry

        self.runner.change(decide)
        return refused

    def extend(self, lease_id: int, invisible_time: float) -> int:
        """Extend a lease and return its new deadline in ms."""
        group_id = self.group.id
        entry = self.runner.update_lease(
            lambda engine, now_ms: engine.decide_extend(now_ms, group_id, lease_id, invisible_time)
        )
        return next(operation.deadline_ms for operation in entry.operations if isinstance(operation, Extend))

    def flush(self) -> None:
        """Return when every settlement made so far is durable."""
        self.runner.flush()

    def close(self) -> None:
        """Leave the group, deleting it if it is a broadcast group."""
        self.runner.consumers.pop(self, None)
        if self._broadcast:
            self._broadcast = False
            with contextlib.suppress(OMSDestinationException):  # It was already deleted with its queue.
                self._driver.delete_group(self.group.queue.name, self.group.name)


def until(
    runner: Runner, wait: float, take: Callable[[Wake | None], list[Delivery] | None], forget: Callable[[Wake], None]
) -> list[Delivery]:
    """Call `take` until it returns messages, for up to `wait` seconds.

    If there are no messages, `take` registers the wake-up callback that it is given, and `forget` removes that callback
    again. `take` returns None if it has more to scan.
    """
    if wait <= 0:
        while (found := take(None)) is None:
            pass
        return found

    clock = runner.clock.monotonic
    deadline = clock() + wait
    while True:
        arrived = Flag()
        found = take(arrived.set)
        if found:
            return found

        has_more_to_scan = found is None
        if has_more_to_scan and clock() < deadline:
            continue

        try:
            was_woken = arrived.wait(max(0.0, deadline - clock()))
        except BaseException:
            forget(arrived.set)
            raise

        if not was_woken:
            forget(arrived.set)
            return []
