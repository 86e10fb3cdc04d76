"""Emulated transactions. The sends are one commit of `commits.py`, which also stores a `Receipt` in the shared state
for each message that the transaction acknowledges.

The messages are acknowledged only when all sends are stored. One that is redelivered before that has a receipt, so it
is acknowledged without reaching the application, and no second transaction can acknowledge it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate, groupby
from typing import NamedTuple

import msgspec

from openmessaging.drivers.emulation.commits import CLAIM_MS, KEEP, Commits
from openmessaging.drivers.emulation.layer import Layer, LayerSubscription
from openmessaging.drivers.emulation.lookup import partitions_of
from openmessaging.drivers.emulation.replica import View, digest, encoded
from openmessaging.drivers.emulation.state import COMMITS_QUEUE, shared_state, state_obstacle
from openmessaging.drivers.mapping import unpacked
from openmessaging.model import dead_letter
from openmessaging.model.batch import HOLE, encode_own, with_own
from openmessaging.model.driver.checking import Problem, Unanswered, Use
from openmessaging.model.driver.replay import Delivery, Refused, contents
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.jobs.table import HeldJob
from openmessaging.model.spi import Capability, Driver, OutgoingBatch, Placement, Subscription, SubscriptionSpec
from openmessaging.system.supervisor import supervise

KEEP_ACKNOWLEDGED = 300.0
"""Seconds for which a receipt is kept after the system confirmed the ack, for consumers that had already fetched the
message."""
_KEYS_AT_ONCE = 500
_PRUNE_LEASES_ABOVE = 1_000


class Receipt(msgspec.Struct, frozen=True, array_like=True):
    """The record that a transaction has acknowledged a message of a group."""

    commit_id: str
    attempt: int
    acknowledged_ms: int = 0
    """The time at which the system confirmed the ack; 0 until then."""

    def covers(self, attempt: int, fetched_ms: int) -> bool:
        """Whether a delivery is a duplicate of the acknowledged one, rather than a deliberate replay.

        An earlier attempt can arrive late, if its consumer was paused while it was in transit.
        """
        return not self.acknowledged_ms or fetched_ms <= self.acknowledged_ms or attempt != self.attempt


_receipt = msgspec.msgpack.Decoder(Receipt).decode


class _Held(NamedTuple):
    """A message that a consumer has not settled."""

    key: str
    """The key of its receipt."""
    lease_id: int
    offset: int
    attempt: int
    fetched_ms: int

    def receipt(self, view: View) -> Receipt | None:
        data = view.get(self.key)
        found = None if data is None else _receipt(data)
        return found if found is not None and found.covers(self.attempt, self.fetched_ms) else None


class _Lease(msgspec.Struct):
    deliveries: list[Delivery]
    left: set[int]
    fetched_ms: int
    until_ms: int


def _prefix(queue: str, group: str) -> str:
    return f"receipt/{digest(queue, group)[:11]}"


class TransactionLayer(Layer):
    """The emulation of transactions."""

    provides = frozenset((Capability.TRANSACTIONS,))
    shares_commits = False
    """Concurrent commits may send in any order."""

    def __init__(self, inner: Driver, adds: frozenset[Capability]) -> None:
        super().__init__(inner, adds)
        self.commits = Commits(shared_state(self.native, COMMITS_QUEUE), "transaction", inner)
        self._allowed: set[str] = set()
        """Queues to which this account is known to be allowed to send."""

    @classmethod
    def obstacle(cls, inner: Driver, capability: Capability) -> str | None:  # noqa: ARG003 - it provides one
        """Return why the system cannot store commits; None if it can."""
        return state_obstacle(inner)

    async def problems(self, uses: Sequence[Use]) -> list[Problem]:
        """Check that the account may use the queue `oms-commits`, if the program is transactional or both receives and
        sends."""
        commits = any(use.transactional for use in uses)
        if not commits and not (any(use.sends for use in uses) and any(use.group for use in uses)):
            return []
        return [
            Problem(each.reason, f"{each.next_step}. Or do not emulate `transactions`", commits) if each.fatal else each
            for each in await self.commits.state.problems(self.native)
        ]

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group."""
        subscription = TransactionalSubscription(self, await self.subscribe_below(spec), spec)
        self.commits.watch()
        return subscription

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store batches and acknowledge messages, all or none. Raises as `Driver.commit` and `Commits.run`."""
        if not settlements and _is_unique_send(batches):
            return await self.inner.commit(batches, ())  # The system deduplicates such a send itself.
        if any(isinstance(each.subscription, HeldJob) for each in settlements):  # A job table bypasses this layer.
            return await self.inner.commit(batches, settlements)

        await self._check_producers(batches)
        batches = [msgspec.structs.replace(each, unique=None) for each in batches]
        held = self._held(settlements)
        if not held and sum(each.batch.count for each in batches) <= 1:
            return await self.inner.send(batches) if batches else []

        await self._check_queues({each.destination for each in batches})
        parts = [await self._parts(each) for each in batches]
        placements = await self._commit_with_receipts([each for some in parts for each in some], held)

        # A batch that was split has the placement of its first part.
        first_parts = accumulate(map(len, parts), initial=0)
        return [placements[first] for first in first_parts if first < len(placements)]

    async def _commit_with_receipts(
        self, batches: Sequence[OutgoingBatch], held: dict[TransactionalSubscription, list[_Held]]
    ) -> list[Placement]:
        """Commit the batches together with a receipt for each held message, and then acknowledge those messages.

        If a message already has a receipt, an earlier transaction has handled it, and nothing is sent.
        """
        repeated: list[tuple[TransactionalSubscription, _Held]] = []

        def decide(view: View, commit_id: str) -> Sequence[OutgoingBatch]:
            for subscription, messages in held.items():
                subscription.require_held(messages)

            receipts = [(owner, each, each.receipt(view)) for owner, messages in held.items() for each in messages]
            repeated[:] = [(owner, each) for owner, each, receipt in receipts if receipt is not None]
            for _, each, receipt in receipts:
                if receipt is not None:
                    self.commits.require_sent(view, receipt.commit_id)
                elif not repeated:
                    view.put(each.key, encoded(Receipt(commit_id, each.attempt)), KEEP)
            return () if repeated else batches

        placements = await self.commits.run(decide)
        if repeated:
            for subscription, each in repeated:
                subscription.acknowledge([each])
            text = (
                f"{len(repeated)} of the messages were acknowledged by an earlier transaction, so this one is dropped"
            )
            raise bad_argument(text, next_step="Handle the other messages when they are redelivered", field="receipt")

        for subscription, messages in held.items():
            subscription.acknowledge(messages)
        return placements

    async def _parts(self, batch: OutgoingBatch) -> list[OutgoingBatch]:
        """Split a batch for an exchange, which may take some of its messages and refuse others."""
        if batch.batch.count == 1 or not await self.is_exchange(batch.destination):
            return [batch]
        now_ms = self.commits.state.now_ms()
        return [msgspec.structs.replace(batch, batch=encode_own([each], now_ms)) for each in unpacked(batch)]

    def _held(self, settlements: Sequence[Settlement]) -> dict[TransactionalSubscription, list[_Held]]:
        held: dict[TransactionalSubscription, list[_Held]] = {}
        for each in settlements:
            subscription = each.subscription
            if not isinstance(subscription, TransactionalSubscription) or subscription.layer is not self:
                step = "Receive it through the access point of the producer"
                raise bad_argument("a message comes from another access point", next_step=step, field="receipt")
            held.setdefault(subscription, []).extend(subscription.held(each.lease_id, each.offsets))
        return held

    async def _check_producers(self, batches: Sequence[OutgoingBatch]) -> None:
        """Raise `ErrorKind.FENCED` for a fenced producer, if the system has named producers (`check_producer`)."""
        if (check := getattr(self.native, "check_producer", None)) is not None:
            uniques = [each.unique for each in batches if each.unique is not None]
            for name, epoch in {(each.producer, each.epoch) for each in uniques if each.producer is not None}:
                await check(name, epoch)

    async def _check_queues(self, queues: set[str]) -> None:
        """Check that all target queues exist and may be written, because a commit cannot be undone once partly sent."""
        if len(queues) < 2:
            return
        if unchecked := sorted(queues - self._allowed):
            for queue in unchecked:
                await partitions_of(self.inner, queue)
            problems = await self.inner.check_uses([Use(queue, sends=True) for queue in unchecked])
            for problem in problems:
                if problem.fatal:
                    raise error(Code.FORBIDDEN, problem.reason, next_step=problem.next_step)
            if not any(isinstance(each, Unanswered) for each in problems):
                self._allowed.update(unchecked)

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group, and delete its receipts so that replayed messages can be acknowledged again."""
        await self.inner.seek_group(queue, group, to)
        await self._forget(queue, group)

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group and its receipts."""
        await self.inner.delete_group(queue, group)
        await self._forget(queue, group)

    async def _forget(self, queue: str, group: str) -> None:
        def delete(keys: list[str], view: View) -> None:
            for key in keys:
                view.delete(key)

        keys = list(await self.commits.state.scan(_prefix(queue, group), fresh=True))
        for at in range(0, len(keys), _KEYS_AT_ONCE):
            await self.commits.state.update(partial(delete, keys[at : at + _KEYS_AT_ONCE]))

    async def close(self) -> None:
        """Stop completing commits, and close the driver below."""
        try:
            await self.commits.close()
        finally:
            await self.inner.close()


class TransactionalSubscription(LayerSubscription):
    """A subscription that tracks the messages of each lease, and drops redelivered ones that a transaction has
    acknowledged."""

    def __init__(self, layer: TransactionLayer, inner: Subscription, spec: SubscriptionSpec) -> None:
        super().__init__(layer, inner)
        self._commits = layer.commits
        self._state = layer.commits.state
        self._spec = spec
        self._prefix = _prefix(spec.destination, spec.group)
        self._leases: dict[int, _Lease] = {}
        self._prune_above = _PRUNE_LEASES_ABOVE
        self._screening: asyncio.Task[list[Delivery]] | None = None
        """The task that looks up the receipts of a fetch. All its messages wait for that, to keep their order."""
        self._screened: list[Delivery] = []
        self._unconfirmed: list[str] = []
        self._confirming: asyncio.Task[None] | None = None
        self._failure: OMSRuntimeException | None = None

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages as soon as there are any, or an empty list after `wait` seconds."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + wait
        while True:
            if self._screening is None:
                deliveries = await self.inner.fetch(max_messages, max_bytes, wait)
                self._remember(deliveries)
                if all(each.attempt == 1 for each in deliveries):
                    return deliveries
                self._screened, self._screening = deliveries, loop.create_task(self._screen(deliveries))
            screening = self._screening
            await asyncio.wait([screening], timeout=min(max(deadline - loop.time(), 1.0), 1e8))
            if not screening.done() or self._screening is not screening:
                return []
            self._screening = None
            wait = deadline - loop.time()
            if screening.result() or wait <= 0:
                return screening.result()

    def _remember(self, deliveries: list[Delivery]) -> None:
        now_ms = self._state.now_ms()
        if len(self._leases) > self._prune_above:
            self._leases = {number: lease for number, lease in self._leases.items() if lease.until_ms > now_ms}
            self._prune_above = max(2 * len(self._leases), _PRUNE_LEASES_ABOVE)
        until_ms = now_ms + round(self._spec.config.invisible_time * 1000)
        for each in deliveries:
            lease = self._leases.setdefault(each.lease_id, _Lease([], set(), now_ms, until_ms))
            lease.deliveries.append(each)
            lease.left.update(range(each.base_offset + each.first, each.base_offset + each.last))

    async def _screen(self, deliveries: list[Delivery]) -> list[Delivery]:
        """Return deliveries without the messages that have receipts."""
        try:
            view = await self._state.view()
        except OMSRuntimeException:
            return deliveries  # safe, because a commit checks the receipts again
        leases = {each.lease_id for each in deliveries}.intersection(self._leases)
        found = [each for lease_id in leases for each in self.held(lease_id, None) if each.receipt(view)]
        gone: set[tuple[int, int]] = set()
        for message in found:
            try:
                if not await self._commits.update(partial(self._is_committed, message)):
                    continue
                self.acknowledge([message])
            except OMSRuntimeException as failure:
                with suppress(OMSRuntimeException):
                    self.nack(message.lease_id, [message.offset], CLAIM_MS / 1000, str(failure))
            gone.add((message.lease_id, message.offset))
        return [part for each in deliveries for part in _without(each, gone)] if gone else deliveries

    def _is_committed(self, message: _Held, view: View) -> bool:
        receipt = message.receipt(view)
        if receipt is not None:
            self._commits.require_sent(view, receipt.commit_id)
        return receipt is not None

    def held(self, lease_id: int, offsets: Sequence[int] | None) -> list[_Held]:
        """Return unsettled messages of a lease (None: all). Raises `Code.BAD_PARAMETER` if one is settled."""
        lease = self._lease(lease_id, offsets or ())
        wanted = lease.left if offsets is None else set(offsets)
        found: list[_Held] = []
        for delivery in lease.deliveries:
            header, shared, records = contents(delivery)
            first = delivery.base_offset + delivery.first
            for offset in sorted(each for each in wanted if first <= each < delivery.base_offset + delivery.last):
                place = offset - delivery.base_offset
                if records[place] is not HOLE:
                    own = with_own(header, shared, records[place], place)
                    # Other clients may give several messages one id, and a redriven message keeps its own.
                    redrives = (own.properties or {}).get(dead_letter.REDRIVES)
                    identity = digest((own.headers or {})["messageId"], redrives, own.message_key, own.data)
                    found.append(_Held(self._prefix + identity, lease_id, offset, delivery.attempt, lease.fetched_ms))
        return found

    def require_held(self, messages: Sequence[_Held]) -> None:
        """Raise `Code.BAD_PARAMETER` if one of the messages is settled, or if its lease is over."""
        for lease_id, offsets in _by_lease(messages):
            self._lease(lease_id, offsets)
            self.inner.ack(lease_id, ())

    def _lease(self, lease_id: int, offsets: Sequence[int]) -> _Lease:
        lease = self._leases.get(lease_id)
        if lease is None or not lease.left.issuperset(offsets):
            text = f"lease {lease_id} of group {self._spec.group} is over, or one of its messages is already settled"
            raise bad_argument(
                text,
                next_step="Acknowledge the message only in the transaction, and before its lease expires",
                field="receipt",
            )
        return lease

    def acknowledge(self, messages: Sequence[_Held]) -> None:
        """Acknowledge messages that have receipts. Never raises: if the lease has expired, their redelivery is
        dropped."""
        for lease_id, offsets in _by_lease(messages):
            with suppress(OMSRuntimeException):
                self._lease(lease_id, offsets)
                self.ack(lease_id, offsets)
                self._unconfirmed += [each.key for each in messages if each.lease_id == lease_id]
        if self._unconfirmed and (self._confirming is None or self._confirming.done()):
            self._confirming = supervise("receipt-confirmation", self._confirm)

    async def _confirm(self) -> None:
        """Flush the acks, then mark their receipts as confirmed and cut their TTL to `KEEP_ACKNOWLEDGED`."""

        def confirm(keys: list[str], view: View) -> None:
            for key in keys:
                if (data := view.get(key)) is not None:
                    receipt = msgspec.structs.replace(_receipt(data), acknowledged_ms=view.now_ms)
                    view.put(key, encoded(receipt), KEEP_ACKNOWLEDGED)

        while self._unconfirmed:
            keys, self._unconfirmed = self._unconfirmed, []
            try:
                await self.inner.flush()
            except OMSRuntimeException as failure:
                self._failure = self._failure or failure  # `flush` raises it only once, so keep it for the consumer
                continue
            for at in range(0, len(keys), _KEYS_AT_ONCE):
                with suppress(OMSRuntimeException):  # then they stay until they expire
                    await self._state.update(partial(confirm, keys[at : at + _KEYS_AT_ONCE]))

    def _settled(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        lease = self._leases.get(lease_id)
        if lease is not None:
            lease.left.difference_update(offsets or ())
            if offsets is None or not lease.left:
                del self._leases[lease_id]

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Acknowledge offsets of a lease."""
        self.inner.ack(lease_id, offsets)
        self._settled(lease_id, offsets)

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Mark messages as failed."""
        self.inner.nack(lease_id, offsets, delay, reason)
        self._settled(lease_id, offsets)

    def reject(self, lease_id: int, offsets: Sequence[int] | None, reason: str) -> None:
        """Dead-letter messages now."""
        self.inner.reject(lease_id, offsets, reason)
        self._settled(lease_id, offsets)

    def release(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Release unprocessed messages."""
        self.inner.release(lease_id, offsets)
        self._settled(lease_id, offsets)

    def extend(self, lease_id: int, invisible_time: float) -> int:
        """Extend a lease, and return its new deadline in ms."""
        deadline_ms = self.inner.extend(lease_id, invisible_time)
        if lease_id in self._leases:
            self._leases[lease_id].until_ms = self._state.now_ms() + round(invisible_time * 1000)
        return deadline_ms

    async def move(
        self, lease_id: int, offsets: Sequence[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        """Redrive dead letters."""
        refused = await self.inner.move(lease_id, offsets, target, max_redrives)
        if lease_id in self._leases:
            asked = self._leases[lease_id].left if offsets is None else offsets
            self._settled(lease_id, list(set(asked).difference(each.offset for each in refused)))
        return refused

    def forget_failures(self) -> None:
        """Keep the next `flush` from raising for settlements that have failed already."""
        self._failure = None
        super().forget_failures()

    async def flush(self) -> None:
        """Wait until all settlements so far are durable; raises the first failure since the last call."""
        if self._confirming is not None:
            await asyncio.wait([self._confirming])
        failure, self._failure = self._failure, None
        await self.inner.flush()
        if failure is not None:
            raise failure

    async def close(self) -> None:
        """Release the messages that were held back, and leave the group."""
        if self._screening is not None:
            self._screening.cancel()
            self._screening = None
            for lease_id in {each.lease_id for each in self._screened}:
                with suppress(OMSRuntimeException):
                    self.release(lease_id, None)
        try:
            if self._confirming is not None:
                await asyncio.wait([self._confirming], timeout=1.0)
        finally:
            if self._confirming is not None:
                self._confirming.cancel()
            await self.inner.close()


def _is_unique_send(batches: Sequence[OutgoingBatch]) -> bool:
    """Whether the batches all go to one queue, and one of them asks to be deduplicated."""
    return any(each.unique for each in batches) and len({each.destination for each in batches}) == 1


def _by_lease(messages: Sequence[_Held]) -> Iterator[tuple[int, list[int]]]:
    for lease_id, run in groupby(messages, lambda each: each.lease_id):
        yield lease_id, [each.offset for each in run]


def _without(delivery: Delivery, gone: set[tuple[int, int]]) -> Iterator[Delivery]:
    def is_gone(place: int) -> bool:
        return (delivery.lease_id, delivery.base_offset + place) in gone

    for dropped, run in groupby(range(delivery.first, delivery.last), is_gone):
        if not dropped:
            places = list(run)
            yield msgspec.structs.replace(delivery, first=places[0], last=places[-1] + 1)
