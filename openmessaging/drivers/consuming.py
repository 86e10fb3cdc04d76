"""Building blocks for the consumer side of a driver for an external system.

Most systems deliver single messages, each with a receipt that settles it. A driver wraps that in a `Source`, which also
covers what the system does itself: redelivery after a crash and counting attempts. `ForeignSubscription` adds the rest
of the driver interface: leases, batched settlement, the group's back-off and dead-lettering.

`PushedSource` is a base for systems that push messages. `KeyOrder` keeps per-key order within one consumer.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
import secrets
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import accumulate, groupby, islice
from operator import attrgetter
from typing import Any, Protocol

import msgspec

from openmessaging.drivers.dead_letters import UnstoredLetters
from openmessaging.drivers.key_order import KeyOrder as KeyOrder
from openmessaging.drivers.mapping import packed
from openmessaging.drivers.partial import unexpected
from openmessaging.drivers.pushed import PAUSE_AFTER as PAUSE_AFTER
from openmessaging.drivers.pushed import RELEASE_AFTER as RELEASE_AFTER
from openmessaging.drivers.pushed import PushedSource as PushedSource
from openmessaging.drivers.settling import Action, Lease, Settlement, SettlementQueue
from openmessaging.model import dead_letter
from openmessaging.model.driver.losses import delivery_lost
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error, unsupported
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery, SubscriptionDefaults, SubscriptionSpec
from openmessaging.model.timing import FOREVER, check_nack_delay
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import detach, supervise

logger = logging.getLogger("openmessaging")

_KIND = attrgetter("partition", "attempt")
"""The attributes that all messages of one delivery share."""
_FIRST_NUMBER = -(1 << 62)
"""Leased messages are numbered from here, so that their numbers never collide with real offsets."""
_FIRST_LEASE_BITS = 47
"""Lease ids begin at a random number of this size, so that the receipt of another subscription matches no lease. The
emulation of priorities uses the higher bits."""

_PREFETCH_MIN, _PREFETCH_AFTER = 100, 3
"""Prefetching starts after `_PREFETCH_AFTER` consecutive full pulls of at least `_PREFETCH_MIN` messages each."""


class Received(msgspec.Struct, eq=False):
    """A message as delivered by the external system."""

    record: Record
    """The message itself. Set its headers `offset` and `storeTimestamp` if the system reports them."""
    receipt: Any
    """The system's handle for settling the message."""
    attempt: int = 1
    """The number of deliveries to the group, including this one."""
    partition: int = 0
    """The partition that the message came from."""
    until: float = 0.0
    """The event loop's time at which the system redelivers a buffered message. `ForeignSubscription` sets it."""


class Prefetched(Received):
    """A message whose lease began before its source returned it."""

    waited: float = 0.0
    """Seconds of its lease that have passed. Earlier messages must have waited at least as long."""


Gone = Callable[[Received], bool]
"""Returns True for each message that a consumer has lost."""


class Source(Protocol):
    """The system-specific part of a subscription.

    It may also have a coroutine function `probe`, as described for `SubscriptionDefaults.probe`. That is called only
    while no messages arrive.

    If it can learn that the system has taken messages back, it has a method `report_losses_to(callback)`. It then calls
    `callback` with a function that returns True for each such message. It may still be asked to acknowledge or release
    those, which must do no harm.

    Its settlements are made one at a time, in order. If a nack or a dead letter may have to wait for a publication, it
    sets `publishes_to_settle = True`. Acknowledgements and extensions then run beside those, and overtake them.

    If an uncounted nack has its messages delivered first and in order, it sets `releases_in_order = True`. Its
    subscription then has `SubscriptionDefaults.release_buffered`.
    """

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return up to `maximum` messages as soon as one is available, or none after `wait` seconds.

        A pull is never cancelled. `close` must end one that is waiting.
        """
        ...

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Acknowledge messages, and return when that is as durable as the system allows."""
        ...

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Have the system deliver messages again.

        Args:
            messages: The messages, as `pull` returned them.
            delay: The seconds to wait before they are delivered again.
            counted: Whether this delivery counts as an attempt, if the system offers the choice.
        """
        ...

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Keep messages invisible for `seconds` from now."""
        ...

    async def close(self) -> None:
        """Release resources and end a waiting `pull`."""
        ...


DeadLetter = Callable[[str, list[Record]], Awaitable[None]]
"""Stores dead letters durably in a queue (full name), creating the queue if needed."""
Bury = DeadLetter
"""The name of `DeadLetter` up to 0.2, for drivers that import it."""


class ForeignSubscription(SubscriptionDefaults):
    """A `Subscription` that adds leases, batched settlement, back-off and dead letters to a `Source`.

    ```python
    async def subscribe(self, spec):
        check_spec(spec)
        return ForeignSubscription(MySource(spec), spec, partial(dead_letter, self.put), redelivers=True)
    ```

    Args:
        source: Receives and settles messages in the messaging system.
        spec: The queue, the group and the group's settings.
        dead_letter: Stores dead letters durably in a queue, which it creates if needed. Required.
        redelivers: Whether the system itself delivers a message again when its invisible time ends. If it does not,
            this class nacks the message. Required.
        bury: The name of `dead_letter` in releases up to 0.2. Their name for `Source.nack`, `give_back`, works too.
        reject: Hands messages to the system's own dead-lettering, in place of `dead_letter`. Default: None.

    Raises:
        TypeError: `dead_letter` or `redelivers` is missing.
    """

    _leases_by_partition = False
    """Whether each partition of a fetch gets a lease of its own, because the system can take back just one."""

    def __init__(
        self,
        source: Source,
        spec: SubscriptionSpec,
        dead_letter: DeadLetter | None = None,
        redelivers: bool | None = None,
        *,
        bury: DeadLetter | None = None,
        reject: Callable[[Sequence[Received]], Awaitable[None]] | None = None,
    ) -> None:
        dead_letter = dead_letter or bury
        if dead_letter is None or redelivers is None:
            raise TypeError("ForeignSubscription needs the arguments `dead_letter` and `redelivers`")
        self._source = source
        self._nack = getattr(source, "give_back", None) or source.nack
        self._spec = spec
        self._dead_letter = dead_letter
        self._reject = reject
        self._redelivers = redelivers
        self._loop = asyncio.get_running_loop()
        self._pulling: asyncio.Task[None] | None = None
        self._prefetching = False
        """Whether the running pull is a prefetch, which does not wait for messages."""
        self._full_pulls = 0
        """The number of consecutive full pulls."""
        self._ready: deque[Received] = deque()
        """Messages pulled but not yet leased."""
        self._leases: dict[int, Lease] = {}
        self._next_lease = 1 + secrets.randbits(_FIRST_LEASE_BITS)
        self._next_number = _FIRST_NUMBER
        self._settlements = self._publishing = SettlementQueue(self._try_to_settle)
        if getattr(source, "publishes_to_settle", False):
            self._publishing = SettlementQueue(self._try_to_settle)
        self._failure: OMSRuntimeException | None = None
        self._expiry: asyncio.Task[None] | None = None
        self._closed = False
        self._is_source_closed = False
        self._probed_at: int | None = self._next_lease
        """`_next_lease` at the last health check, to tell whether messages have come since; None if it failed."""
        if (probe := getattr(source, "probe", None)) is not None:
            self.probe = partial(self._probe_if_idle, probe)
        if getattr(source, "releases_in_order", False):
            self.release_buffered = self._release_buffered
        self._on_lost: Callable[[frozenset[int]], None] | None = None
        if (report_losses_to := getattr(source, "report_losses_to", None)) is not None:
            report_losses_to(self._on_taken_back)
        lease = spec.config.invisible_time
        self._unstored: UnstoredLetters[Received] = UnstoredLetters(
            self.dead_letter_queue,
            self._store_dead_letters,
            partial(self._enqueue, Action.ACK),
            lambda messages: source.extend(messages, lease),
            lease,
        )

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages as soon as there are any, or an empty list after `wait` seconds.

        If the fetch is cancelled, its pull continues, and the next fetch gets the messages.
        """
        if self._unstored.is_full and self._unstored.failure is not None:
            raise self._unstored.failure
        deadline = self._loop.time() + wait
        while not self._ready:
            left = max(deadline - self._loop.time(), 0.0)
            if self._pulling is None:
                self._pulling = self._loop.create_task(self._pull(max_messages, left))
                self._prefetching = False
            pulling = self._pulling
            await asyncio.wait([pulling], timeout=left + 1.0 if left < 1e8 else None)
            if pulling.done() and self._pulling is pulling:
                self._pulling = None
                pulling.result()  # re-raises the pull's error
            if self._closed or self._loop.time() >= deadline:
                break
        found = self._deliver(max_messages, max_bytes)
        if self._full_pulls >= _PREFETCH_AFTER and not self._ready and self._pulling is None and not self._closed:
            self._pulling = self._loop.create_task(self._pull(max_messages, 0.0))
            self._prefetching = True
        return found

    async def _pull(self, maximum: int, wait: float) -> None:
        pulled = await self._source.pull(maximum, wait)
        self._full_pulls = self._full_pulls + 1 if len(pulled) >= max(maximum, _PREFETCH_MIN) else 0
        if self._prefetching or not self._closed:
            self._buffer(pulled)
        elif not self._is_source_closed:  # `close` is waiting for settlements, and so waits for this one too.
            self._enqueue(Action.RELEASE, list(pulled))

    def _buffer(self, pulled: Sequence[Received]) -> None:
        """Buffer pulled messages. Dead-letter those that used up their deliveries unsettled, typically by crashing
        their consumers."""
        until = self._loop.time() + self._spec.config.invisible_time
        last = self._spec.config.backoff.max_delivery
        exhausted: list[Received] = []
        skipped: list[Received] = []
        for message in pulled:
            if message.attempt > last:
                exhausted.append(message)
                continue
            message.until = until - message.waited if type(message) is Prefetched else until
            properties = message.record.properties
            if properties and dead_letter.ONLY_FOR in properties:
                if dead_letter.is_for_another(properties, self._spec.destination, self._spec.group):
                    skipped.append(message)
                    continue
                del properties[dead_letter.ONLY_FOR]
                properties.pop(dead_letter.ONLY_IN, None)
            self._ready.append(message)
        self._enqueue(Action.REJECT, exhausted, reason=f"its lease ended {last} times")
        self._enqueue(Action.ACK, skipped)
        self._schedule_expiry()

    def _deliver(self, max_messages: int, max_bytes: int) -> list[Delivery]:
        ready = self._ready
        now = self._loop.time()
        while self._redelivers and ready and ready[0].until <= now:
            ready.popleft()  # another consumer has it
        if not ready:
            return []
        # The oldest message is the first that the system will redeliver.
        deadline = ready[0].until if self._redelivers else now + self._spec.config.invisible_time
        taken = list(islice(ready, max_messages))
        sizes = [len(message.record.data) for message in taken]
        if sum(sizes) > max_bytes:
            fitting = sum(size <= max_bytes for size in accumulate(sizes))
            del taken[max(fitting, 1) :]
        if len(taken) == len(ready):
            ready.clear()
        else:
            for _ in taken:
                ready.popleft()
        return self._leased(taken, deadline)

    def _leased(self, taken: Sequence[Received], deadline: float) -> list[Delivery]:
        """Lease the messages of one fetch, and return their deliveries."""
        if not self._leases_by_partition:
            return self._open_lease(taken, deadline, ())

        partitions: dict[int, list[Received]] = {}
        for message in taken:
            partitions.setdefault(message.partition, []).append(message)

        siblings = range(self._next_lease, self._next_lease + len(partitions)) if len(partitions) > 1 else ()
        return [each for messages in partitions.values() for each in self._open_lease(messages, deadline, siblings)]

    def _open_lease(self, taken: Sequence[Received], deadline: float, siblings: Sequence[int]) -> list[Delivery]:
        """Deliveries of messages under one lease: one for each run with the same partition and attempt."""
        lease_id, self._next_lease = self._next_lease, self._next_lease + 1
        number, self._next_number = self._next_number, self._next_number + len(taken)
        hidden_until = deadline if self._redelivers else math.inf
        self._leases[lease_id] = Lease(lease_id, dict(enumerate(taken, number)), deadline, hidden_until, siblings)
        self._schedule_expiry()
        now_ms = time.time_ns() // 1_000_000
        deadline_ms = now_ms + int((deadline - self._loop.time()) * 1000)
        deliveries: list[Delivery] = []
        for (partition, attempt), run in groupby(taken, _KIND):
            place = {"partition": partition, "base_offset": number, "lease_id": lease_id, "attempt": attempt}
            records = [each.record for each in run]
            deliveries.append(packed(self._spec.destination, records, now_ms, deadline_ms=deadline_ms, **place))
            number += len(records)
        return deliveries

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Acknowledge the given offsets of a lease, or all of them for None. `flush` waits for the system."""
        lease = self._active_lease(lease_id)
        self._enqueue(Action.ACK, self._remove(lease, offsets))
        if lease.lost:
            self._refuse_lost(lease, offsets, Action.ACK)

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Have messages delivered again after `delay` seconds, or after the group's back-off for None.

        A message on its last attempt becomes a dead letter, with `reason`.
        """
        if delay is not None and delay > FOREVER:  # it would overflow in the background, where nobody hears of it
            check_nack_delay(delay)
        lease = self._active_lease(lease_id)
        backoff = self._spec.config.backoff
        groups: dict[int, list[Received]] = {}
        for message in self._remove(lease, offsets):
            groups.setdefault(message.attempt, []).append(message)
        for attempt, messages in groups.items():
            if attempt >= backoff.max_delivery:
                self._enqueue(Action.REJECT, messages, reason=reason)
            else:
                jitter = random.random()  # noqa: S311 - jitter
                self._enqueue(Action.NACK, messages, backoff.delay(attempt, jitter) if delay is None else delay)
        self._refuse_lost(lease, offsets, Action.RELEASE)

    def reject(self, lease_id: int, offsets: Sequence[int] | None, reason: str) -> None:
        """Dead-letter messages now."""
        lease = self._active_lease(lease_id)
        self._enqueue(Action.REJECT, self._remove(lease, offsets), reason=reason)
        self._refuse_lost(lease, offsets, Action.RELEASE)

    def release(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Release unprocessed messages without counting the attempt."""
        lease = self._active_lease(lease_id)
        self._enqueue(Action.RELEASE, self._remove(lease, offsets))
        self._let_go(self._remove_lost(lease, offsets))

    def extend(self, lease_id: int, invisible_time: float) -> int:
        """Extend a lease to `invisible_time` seconds from now, and return its new deadline in milliseconds."""
        asked = self._active_lease(lease_id)
        now = self._loop.time()
        fetched = filter(None, map(self._leases.get, asked.siblings or (lease_id,)))
        leases = [lease for lease in fetched if lease is asked or lease.deadline > now]
        for lease in leases:
            lease.deadline = now + invisible_time

        messages = [message for lease in leases for message in lease.left.values()]
        self._enqueue(Action.EXTEND, messages, invisible_time, leases=leases)
        self._schedule_expiry()

        # A lost lease is extended too, so that its late settlement is not mistaken for one after its deadline.
        if asked.lost and not asked.left and not asked.commits:
            raise delivery_lost(lease_id, self._spec.group)
        return time.time_ns() // 1_000_000 + int(invisible_time * 1000)

    @contextmanager
    def committing(self, lease_id: int, offsets: Sequence[int] | None) -> Iterator[list[Received]]:
        """Take messages out of a lease while `Driver.commit` acknowledges them.

        If the block raises, the messages return to the lease.

        Args:
            lease_id: The lease that holds the messages.
            offsets: Their offsets, or None for all messages of the lease.

        Yields:
            The messages, as the source returned them.

        Raises:
            OMSRuntimeException: The lease has expired or no longer holds one of the offsets
                (`ErrorKind.LEASE_EXPIRED`), or a message went to another consumer (`ErrorKind.REBALANCED`).
        """
        lease = self._active_lease(lease_id)
        if lease.lost and (offsets is None or not lease.lost.keys().isdisjoint(offsets)):
            raise delivery_lost(lease_id, self._spec.group)

        before = dict(lease.left)
        if offsets is not None and not lease.revoked and not before.keys() >= set(offsets):
            reason = f"a message of lease {lease_id} of group {self._spec.group} is already settled"
            raise error(Code.BAD_PARAMETER, reason, next_step="Acknowledge it in the transaction only", field="receipt")
        messages = self._remove(lease, offsets)
        taken = {number: message for number, message in before.items() if number not in lease.left}
        self._leases[lease_id] = lease
        lease.commits += 1
        try:
            yield messages
        except BaseException:
            lease.left.update(taken)
            self._leases[lease_id] = lease
            self._schedule_expiry()
            raise
        finally:
            lease.commits -= 1
            self._drop_if_empty(lease)

    def _drop_if_empty(self, lease: Lease) -> None:
        if not lease.left and not lease.lost and not lease.commits:
            self._leases.pop(lease.id, None)

    async def move(self, *_: Any) -> Any:
        """Raise `OMSUnsupportException`. On these systems, a redrive sends a dead letter and then acknowledges it."""
        raise unsupported("redrive", next_step="Use a system that has the capability `redrive`")

    def _active_lease(self, lease_id: int) -> Lease:
        lease = self._leases.get(lease_id)
        if lease is None or lease.deadline <= self._loop.time():
            reason = f"lease {lease_id} of group {self._spec.group} is over"
            raise error(
                Code.BAD_PARAMETER, reason, next_step="Settle within the invisible time, or extend it", field="receipt"
            )
        return lease

    def on_lost(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Have `callback` called in the event loop with the ids of leases that have expired or lost their messages.

        A lease that has lost only some is reported once the others are settled or lost too.
        """
        self._on_lost = callback

    def _report_lost(self, lease_ids: Sequence[int]) -> None:
        if lease_ids and self._on_lost is not None:  # It runs by itself, so that it may settle messages.
            self._loop.call_soon(self._on_lost, frozenset(lease_ids))

    def lose(self, gone: Callable[[Received], bool]) -> None:
        """Drop the messages that the system has given to another consumer, for example in a rebalance.

        Settling such a message afterwards raises an `OMSRuntimeException`, also in the application. The source hears
        no more of it.

        Args:
            gone: Returns True for each message to drop.
        """
        self._drop_unleased(gone)
        for lease, messages in self._take_from_leases(gone):
            lease.revoked = set(messages) | (lease.revoked or set())
            self._drop_if_empty(lease)

    def _on_taken_back(self, gone: Gone) -> None:
        """Note the messages that the source reports as lost. Settling them raises `DeliveryLost`."""
        self._let_go(self._drop_unleased(gone))
        for lease, messages in self._take_from_leases(gone):
            lease.lost.update(messages)

    def _drop_unleased(self, gone: Gone) -> list[Received]:
        """Remove and return the lost messages that are buffered, or wait for their dead letters to be stored."""
        dropped = list(filter(gone, self._ready))
        if dropped:
            self._ready = deque(message for message in self._ready if not gone(message))
        return dropped + self._unstored.drop(gone)

    def _take_from_leases(self, gone: Gone) -> list[tuple[Lease, dict[int, Received]]]:
        """Take lost messages out of their leases, and report the leases that hold no others."""
        found = []
        for lease in self._leases.values():
            lost = {number: message for number, message in lease.left.items() if gone(message)}
            if lost:
                lease.left = {number: message for number, message in lease.left.items() if number not in lost}
                found.append((lease, lost))

        self._report_lost([lease.id for lease, _ in found if not lease.left])
        return found

    def _refuse_lost(self, lease: Lease, offsets: Sequence[int] | None, action: Action) -> None:
        """Raise `DeliveryLost` if a settlement names lost messages."""
        lost = self._remove_lost(lease, offsets)
        if not lost:
            return

        if action is Action.ACK:  # Some systems still accept it. On the others, `flush` says that it came too late.
            self._enqueue(Action.ACK, lost)
        else:
            self._let_go(lost)
        raise delivery_lost(lease.id, self._spec.group)

    def _remove_lost(self, lease: Lease, offsets: Sequence[int] | None) -> list[Received]:
        numbers = list(lease.lost) if offsets is None else offsets
        lost = [lease.lost.pop(number) for number in numbers if number in lease.lost]
        self._drop_if_empty(lease)
        return lost

    def _let_go(self, lost: list[Received]) -> None:
        """Have the source forget lost messages, if it keeps each message until that is settled."""
        if not self._redelivers:
            self._enqueue(Action.RELEASE, lost)

    def _remove(self, lease: Lease, offsets: Sequence[int] | None) -> list[Received]:
        """Remove messages from a lease, skipping offsets that are already settled or lost."""
        if lease.revoked and (offsets is None or not lease.revoked.isdisjoint(offsets)):
            reason = f"messages of lease {lease.id} went to another consumer of group {self._spec.group}"
            raise error(
                Code.BAD_PARAMETER,
                reason,
                next_step="That consumer will receive them again",
                field="receipt",
                kind=ErrorKind.REBALANCED,
            )
        if offsets is None:
            messages, lease.left = list(lease.left.values()), {}
        else:
            messages = [lease.left.pop(offset) for offset in offsets if offset in lease.left]

        if not lease.left:
            if messages and (lease.lost or lease.revoked):
                self._report_lost([lease.id])
            self._drop_if_empty(lease)
        return messages

    def _enqueue(
        self,
        action: Action,
        messages: list[Received],
        delay: float = 0.0,
        reason: str = "",
        leases: Sequence[Lease] = (),
    ) -> None:
        if messages:
            queue = self._settlements if action is Action.ACK or action is Action.EXTEND else self._publishing
            queue.add(Settlement(action, messages, delay, reason, leases))

    async def _try_to_settle(self, step: Settlement) -> None:
        """Make a settlement, and keep its error for `flush`."""
        try:
            await self._settle(step)
        except Exception as cause:
            failure = unexpected(cause)
            if self._failure is None:
                text = "messages of %s will be redelivered to the group %s: %s"
                logger.warning(text, self._spec.destination, self._spec.group, failure)
                self._failure = failure

    async def _settle(self, step: Settlement) -> None:
        source, messages = self._source, step.messages
        match step.action:
            case Action.ACK:
                await source.acknowledge(messages)
            case Action.NACK:
                await self._nack(messages, step.delay, True)
            case Action.RELEASE:
                await self._nack(messages, 0.0, False)
            case Action.EXTEND:
                await self._extend(step)
            case Action.REJECT if self._reject is not None:
                await self._reject(messages)
            case Action.REJECT:
                records = [self._to_dead_letter(each, step.reason) for each in messages]
                try:
                    await self._store_dead_letters(messages, records)
                except OMSRuntimeException as failure:
                    self._unstored.add(messages, records, failure)
                else:
                    await self._acknowledge_dead_letters(messages)

    async def _extend(self, step: Settlement) -> None:
        hidden_until = self._loop.time() + step.delay
        await self._source.extend(step.messages, step.delay)
        if self._redelivers:
            for lease in step.leases:
                lease.hidden_until = hidden_until

    async def _write_dead_letters(self, messages: Sequence[Received], records: list[Record]) -> None:  # noqa: ARG002
        """Store one record for each message. A subclass may acknowledge the messages in the same transaction."""
        await self._dead_letter(self.dead_letter_queue, records)

    async def _acknowledge_dead_letters(self, messages: Sequence[Received]) -> None:
        await self._source.acknowledge(messages)

    async def _store_dead_letters(self, messages: Sequence[Received], records: list[Record]) -> None:
        try:
            await self._write_dead_letters(messages, records)
        except OMSRuntimeException:
            raise
        except Exception as cause:
            raise unexpected(cause) from cause

    async def _probe_if_idle(self, probe: Callable[[], Awaitable[object]]) -> None:
        """Ask the source, unless deliveries show that it works. After a failure they may come from a buffer."""
        if self._probed_at in (None, self._next_lease):
            self._probed_at = None
            await probe()
        self._probed_at = self._next_lease

    def obstacle(self) -> str | None:
        """Return the reason why dead letters cannot be stored at present, or None if they can."""
        failure = self._unstored.failure
        return None if failure is None else f"dead letters cannot be stored in {self.dead_letter_queue}: {failure}"

    def forget_failures(self) -> None:
        """Keep the next `flush` from raising for settlements that have failed already."""
        self._failure = None

    @property
    def dead_letter_queue(self) -> str:
        """The full name of the group's dead-letter queue."""
        return dead_letter.queue_of(self._spec.destination, self._spec.group)

    def _to_dead_letter(self, message: Received, reason: str) -> Record:
        record = message.record
        gained = dead_letter.gained(
            reason,
            self._spec.destination,
            self._spec.group,
            message.partition,
            message.attempt,
            time.time_ns() // 1_000_000,
            (record.headers or {}).get("offset"),
        )
        return Record(record.data, record.message_key, {**(record.properties or {}), **gained}, record.headers)

    def _schedule_expiry(self) -> None:
        """Set the timer for the next expiry of a lease or a buffered message."""
        if self._expiry is None and (self._leases or self._ready) and not self._closed:
            ends = [lease.next_check for lease in self._leases.values()]
            ends += [each.until for each in islice(self._ready, 1)]
            self._expiry = supervise("lease-expiry", partial(self._expire_at, min(ends)))

    async def _expire_at(self, deadline: float) -> None:
        await asyncio.sleep(deadline - self._loop.time())
        self._expire()

        self._expiry = None
        self._schedule_expiry()

    def _expire(self) -> None:
        now = self._loop.time()
        due = [lease for lease in self._leases.values() if lease.next_check <= now]
        self._report_lost([lease.id for lease in due if lease.left])

        for lease in due:
            if lease.deadline <= now:
                self._end_lease(lease)
            else:  # Its extension has not reached the system, which has made the messages visible again.
                lease.lost.update(lease.left)
                lease.left, lease.hidden_until = {}, math.inf

        stale: list[Received] = []
        while self._ready and self._ready[0].until <= now:
            stale.append(self._ready.popleft())
        if not self._redelivers:  # their fetch was abandoned, so let another consumer have them
            self._enqueue(Action.RELEASE, stale)

    def _end_lease(self, lease: Lease) -> None:
        """Have the messages of an expired lease delivered again, or dead-lettered after their last attempt."""
        del self._leases[lease.id]
        messages, lease.left = list(lease.left.values()), {}  # a commit that fails brings back only its own
        last = [each for each in messages if each.attempt >= self._spec.config.backoff.max_delivery]
        self._enqueue(Action.REJECT, last, reason="the lease expired")
        if not self._redelivers:
            self._enqueue(Action.NACK, [each for each in messages if each not in last])
        self._let_go(self._remove_lost(lease, None))

    async def flush(self) -> None:
        """Wait until every settlement made so far is durable.

        Raises:
            OMSRuntimeException: The first error of a settlement since the last call.
        """
        await self._settled()
        if self._unstored.is_system_busy:  # That may be over by now.
            await shielded(detach("dead-letter-flush", self._unstored.try_again()))
            await self._settled()

        failure, self._failure = self._failure or self._unstored.failure, None
        if failure is not None:
            raise failure

    async def close(self) -> None:
        """Release the buffered messages, and close the source.

        Open leases last until they expire. If the system does not redeliver by itself, they end now.
        """
        if self._closed:
            return
        self._closed = True
        try:
            await self._release_all()
        except asyncio.CancelledError:  # the close timed out: a source left open would keep its place in the group
            self._unstored.stop()
            detach("source-close", self._close_source())
            raise
        await self._close_source()

    async def _close_source(self) -> None:
        self._is_source_closed = True

        # Gathered first, so that its error counts as seen if closing is cancelled. The system redelivers its result.
        pulled = asyncio.gather(*filter(None, [self._pulling]), return_exceptions=True)
        await self._source.close()
        await pulled

    async def _release_buffered(self) -> None:
        if self._pulling is not None:  # What it brings would overtake the released messages.
            await asyncio.wait([self._pulling])

        buffered = list(self._ready)
        self._ready.clear()
        self._full_pulls = 0
        self._enqueue(Action.RELEASE, buffered)
        await self._settled()

    async def _release_all(self) -> None:
        if self._prefetching and self._pulling is not None:
            await asyncio.wait([self._pulling])
        if self._expiry is not None:
            self._expiry.cancel()
        held = list(self._ready)
        self._ready.clear()
        if not self._redelivers:
            held += [message for lease in self._leases.values() for message in lease.left.values()]
            self._leases.clear()
        self._enqueue(Action.RELEASE, held)
        await self._settled()
        unstored = self._unstored.stop()
        if not self._redelivers:  # counted, so that the next consumer dead-letters them without calling its listener
            self._enqueue(Action.NACK, unstored)
            await self._settled()

    async def _settled(self) -> None:
        while running := self._settlements.running or self._publishing.running:
            await asyncio.wait([running])
