"""The extensions to the driver interface that a server needs from its store."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Protocol

from openmessaging.broker.calls.mailboxes import Mailboxes
from openmessaging.broker.maintenance.statistics import QueueTotals
from openmessaging.broker.wakeups import Wake
from openmessaging.model.driver.rpc import RpcMessage
from openmessaging.model.spi import Delivery, Done, OutgoingBatch, Placement, SubscriptionSpec
from openmessaging.model.spi import Driver as AnyDriver
from openmessaging.model.spi import Subscription as AnySubscription

if TYPE_CHECKING:
    from openmessaging.broker.runner import Runner
    from openmessaging.ledger.proofs.signer import Signer


class Subscription(AnySubscription, Protocol):
    """A subscription that also supports fetches without a task, and recovery from a consumer crash."""

    def poll(self, max_messages: int, max_bytes: int, wake: Wake | None) -> list[Delivery] | None:
        """Lease the messages that are available now. If there are none, register `wake` to be called once.

        Returns None, and registers nothing, if there is more to scan: call it again. Raises as `fetch`.
        """
        ...

    def forget(self, wake: Wake) -> None:
        """Unregister a callback of `poll`. If it was called already, the next consumer is woken in its place."""
        ...

    def has_woken_consumer(self) -> bool:
        """Return whether a consumer of the group was woken and has not polled yet."""
        ...

    def has_single_attempt(self) -> bool:
        """Return whether the group delivers each message only once, whatever settings this consumer has asked for."""
        ...

    def check_permission(self) -> None:
        """Raise OMSSecurityException if the user may no longer receive from the group."""
        ...

    def lease_holders(self) -> dict[int, int]:
        """Return the holder of each lease of the group, by lease id; 0 if it is unknown."""
        ...

    def abandon(self, lease_id: int, first: int, behind: int, reason: str) -> None:
        """End the lease of a consumer that died while processing the offsets from `first` to `behind` (exclusive).

        Those messages count as failed, and earlier ones may. The rest are released without counting the attempt.
        """
        ...


class LocalStore(Protocol):
    """Access to a driver's in-process store. The defaults are those of a driver without one."""

    @property
    def runner(self) -> Runner | None:
        """The store's runner."""
        return None

    @property
    def signer(self) -> Signer | None:
        """What signs the store's tree heads; None also if it keeps no proofs."""
        return None

    @property
    def stored_bytes(self) -> Callable[[Callable[[str], bool]], int] | None:
        """Returns the bytes stored in the queues whose names pass a test. Not thread-safe."""
        return None


class Driver(AnyDriver, LocalStore, Protocol):
    """A driver that can detect retried sends and open mailboxes at client-chosen addresses."""

    mailboxes: Mailboxes

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join or create a consumer group."""
        ...

    def written(self) -> Awaitable[object] | None:
        """Return None if all changes so far would survive a process crash, else an awaitable that waits for that."""

    def ask(self, batch: OutgoingBatch, done: Done) -> None:
        """As `Mailboxes.ask`."""

    def post(self, address: str, message: RpcMessage) -> bool:
        """As `Mailboxes.post`."""

    def is_leased(self, lease_id: int) -> bool:
        """Whether a lease holds messages that are not settled."""

    async def find_sent(self, batch: OutgoingBatch, since_ms: int) -> Placement | None:
        """Find a batch stored at or after `since_ms` (store clock); return None if it was not stored."""

    def queues_of(self, kind: str, name: str) -> list[str]:
        """Return the full names of the queues that a named resource, such as a route or schedule, belongs to."""

    def totals(self) -> Sequence[QueueTotals]:
        """Return each queue's counts of stored, settled and waiting messages."""
