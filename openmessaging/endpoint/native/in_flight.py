"""Tracking of in-flight messages, which are requeued when their client disconnects and does not come back.

One of them may have crashed the client. Clients report which messages they have started to process, and only those
count as delivery attempts. For clients that do not report this, such as 0.1.0, all count.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial

from openmessaging.broker.entry import SHARES_DIRECTORY
from openmessaging.endpoint.native.acknowledgements import ReleasedLeases
from openmessaging.endpoint.spi import Subscription
from openmessaging.endpoint.timing import Timing
from openmessaging.model.driver.in_flight import LeaseProgress
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import detach
from openmessaging.wire.bodies import AT_ONCE, SOON

CRASH_WINDOW = 30.0
"""Seconds after a crash during which the group's other members report starts immediately. One of them will receive the
poison message, whose attempt may not have been counted."""
_MANY = 1_000
"""Number of tracked leases above which settled ones are pruned."""
_PER_ITERATION = 50
"""Leases requeued per event-loop iteration."""


def holder_id(user: str, named: int, *, shares_directory: bool) -> int:
    """The holder to store for the one that a client has `named`; 0 for none.

    It depends on the user, so that nobody gets another account's leases by naming the same number.
    """
    if not named:
        return 0

    digest = hashlib.blake2b(f"{named}:{user}".encode(), digest_size=8).digest()
    holder = int.from_bytes(digest) >> 1  # the log's integers are signed
    if shares_directory:
        return holder | SHARES_DIRECTORY
    return holder & ~SHARES_DIRECTORY


class GroupMember:
    """A client's subscription to a consumer group."""

    __slots__ = ("group", "holder", "is_new", "reports_starts", "subscription")

    def __init__(self, subscription: Subscription, queue: str, group: str, holder: int) -> None:
        self.subscription = subscription
        self.group = queue, group
        self.holder = holder
        """What marks its leases in the store; 0 if the client does not resume leases."""
        self.is_new = True
        """Whether nothing was delivered yet. A message that crashed the previous process comes first."""
        self.reports_starts = False
        """Whether the client has ever reported starting a message."""

    def record(self, lease_id: int, begun: tuple[int, int] | None = None, skipped: Sequence[int] = ()) -> None:
        """If the client dies with this process, record for the store's next owner which messages it has begun."""
        tracker = self.subscription.in_flight_tracker
        report = None if tracker is None else tracker.fetched(lease_id)
        if report is None or begun is None:
            return

        if isinstance(report, LeaseProgress):
            report.skip(skipped)
        report(*begun)


class RecentCrashes:
    """Consumer groups in which a client crashed recently."""

    def __init__(self) -> None:
        self._groups: dict[tuple[str, str], asyncio.TimerHandle] = {}

    def __contains__(self, group: tuple[str, str]) -> bool:
        return group in self._groups

    def add(self, group: tuple[str, str]) -> None:
        """Record a crash for `CRASH_WINDOW` seconds."""
        if (before := self._groups.pop(group, None)) is not None:
            before.cancel()
        self._groups[group] = asyncio.get_running_loop().call_later(CRASH_WINDOW, self._groups.pop, group)


@dataclass(eq=False, repr=False)
class InFlightTracker:
    """The in-flight messages of one client, across reconnects."""

    _is_leased: Callable[[int], bool]
    """Whether a lease has unsettled messages."""
    _returned: ReleasedLeases
    """Records the requeued leases."""
    _crashes: RecentCrashes
    """Shared by all clients."""
    _gone: Callable[[], object]
    """Called after everything was requeued because the client did not reconnect."""
    _timing: Timing

    def __post_init__(self) -> None:
        self._leases: dict[int, GroupMember] = {}
        self._begun: dict[int, tuple[int, int]] = {}
        """Per lease, the half-open range of offsets being processed."""
        self._skipped: dict[int, Sequence[int]] = {}
        """Per lease, the offsets that have not started although a later one has. Most leases have no entry."""
        self._unconfirmed: set[int] = set()
        """The leases that were on their way when a connection ended."""
        self._prune_at = _MANY
        self._connections = 0
        self._timer: asyncio.TimerHandle | None = None
        self._requeuing: asyncio.Task[None] | None = None

    def add(self, member: GroupMember, lease_ids: Iterable[int]) -> None:
        """Track leases that the client has received."""
        self._leases.update(dict.fromkeys(lease_ids, member))
        if len(self._leases) > self._prune_at:
            self._prune_at = 2 * len(self.leases()) + _MANY

    def add_unconfirmed(self, member: GroupMember, lease_ids: list[int]) -> None:
        """Track leases that may not have arrived. Unless the client resumes them, they are released uncounted."""
        self._unconfirmed.update(lease_ids)
        self.add(member, lease_ids)

    async def resume(self, member: GroupMember, named: set[int], keep_up_to: int) -> list[int]:
        """Track a member's leases that are `named` or have ids up to `keep_up_to`, and release its others uncounted.

        Returns the named leases that have ended.
        """
        if self._requeuing is not None:  # the client is late, and must hear of all that it has lost
            await shielded(self._requeuing)

        holders = member.subscription.lease_holders()
        for lease_id, holder in holders.items():
            if holder != member.holder:
                continue

            self._unconfirmed.discard(lease_id)
            if lease_id in named or lease_id <= keep_up_to:
                self._leases[lease_id] = member
                member.record(lease_id)
            else:
                self._release(member, lease_id)

        # A lease that an earlier release granted has no holder. It stays valid, but nobody can claim it.
        return sorted(lease_id for lease_id in named if holders.get(lease_id) not in (0, member.holder))

    def forget_resumable(self) -> None:
        """Stop tracking the leases that the client can resume on the next server."""
        self._keep({each: owner for each, owner in self._leases.items() if not owner.holder})

    def leases(self) -> dict[int, GroupMember]:
        """Forget the settled leases, and return the others."""
        self._keep({each: owner for each, owner in self._leases.items() if self._is_leased(each)})
        return self._leases

    def keep(self, member: GroupMember) -> None:
        """Stop tracking a closed consumer. Its messages stay leased until they time out."""
        self._keep({each: owner for each, owner in self._leases.items() if owner is not member})

    def _keep(self, leases: dict[int, GroupMember]) -> None:
        self._leases = leases
        self._unconfirmed.intersection_update(leases)
        self._begun = {each: bounds for each, bounds in self._begun.items() if each in leases}
        self._skipped = {each: offsets for each, offsets in self._skipped.items() if each in leases}

    def report_mode(self, member: GroupMember) -> int:
        """Return how soon the client must report starting the messages being delivered now."""
        at_once = member.is_new or member.group in self._crashes or member.subscription.has_single_attempt()
        member.is_new = False
        return AT_ONCE if at_once else SOON

    def begun(self, leases: Iterable[tuple[int, int, int]], skipped: Iterable[tuple[int, Sequence[int]]] = ()) -> None:
        """Record the messages that the client is about to process. The arguments are the fields of `Started`."""
        skipped_by_lease = dict(skipped)
        for lease_id, first, end in leases:
            member = self._leases.get(lease_id)
            if member is None:
                continue

            member.reports_starts = True
            self._begun[lease_id] = first, end

            not_started = skipped_by_lease.get(lease_id, ())
            if not_started:
                self._skipped[lease_id] = not_started
            else:
                self._skipped.pop(lease_id, None)

            member.record(lease_id, (first, end), not_started)

    def enter(self) -> None:
        """Register a connection of the client."""
        self._connections += 1
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def leave(self) -> None:
        """Unregister a connection. After the last one, start the reconnect timer."""
        self._connections -= 1
        if not self._connections:
            self._timer = asyncio.get_running_loop().call_later(
                self._timing.reconnect_grace if self._leases else 0.0, self._reconnect_timeout
            )

    def _reconnect_timeout(self) -> None:
        """Requeue the messages as failed attempts, because one of them may have crashed the client."""

        async def requeue() -> None:
            await self._requeue(self._fail)
            if not self._connections:
                self._gone()

        self._requeuing = detach("requeue", requeue())

    def _fail(self, member: GroupMember, lease_id: int) -> None:
        self._crashes.add(member.group)
        failed = "the connection of its consumer ended"
        if lease_id in self._unconfirmed:
            member.subscription.release(lease_id, None)
        elif member.reports_starts:
            for offset in self._skipped.pop(lease_id, ()):
                with contextlib.suppress(OMSRuntimeException):  # The client may have settled it unstarted.
                    member.subscription.release(lease_id, (offset,))
            member.subscription.abandon(lease_id, *self._begun.pop(lease_id, (0, 0)), failed)
        else:
            member.subscription.nack(lease_id, None, 0.0, failed)

    def lost(self, member: GroupMember, lease_id: int) -> None:
        """Release a lease whose connection closed before the client confirmed receipt."""
        self._crashes.add(member.group)
        self._release(member, lease_id)

    def _release(self, member: GroupMember, lease_id: int) -> None:
        self._returned.add(lease_id)
        with contextlib.suppress(OMSRuntimeException):
            member.subscription.release(lease_id, None)

    async def end(self) -> None:
        """At shutdown, release the leases that cannot be resumed. They are redelivered right after a restart."""
        if self._timer is not None:
            self._timer.cancel()
        if self._requeuing is not None:
            await asyncio.wait([self._requeuing])
        self.forget_resumable()
        await self._requeue(lambda member, lease_id: member.subscription.release(lease_id, None))

    async def _requeue(self, settle: Callable[[GroupMember, int], object]) -> None:
        leases, self._leases = self._leases, {}
        for number, (lease_id, member) in enumerate(leases.items(), 1):
            if self._is_leased(lease_id):
                self._returned.add(lease_id)
                with contextlib.suppress(OMSRuntimeException):  # already settled, or left to expire
                    settle(member, lease_id)
            if not number % _PER_ITERATION:
                await asyncio.sleep(0)  # yield to other tasks


class InFlightTrackers:
    """The in-flight trackers of all clients of a server."""

    def __init__(self, is_leased: Callable[[int], bool], returned: ReleasedLeases, timing: Timing) -> None:
        self._timing = timing
        self._is_leased = is_leased
        self._returned = returned
        self._crashes = RecentCrashes()
        self._clients: dict[object, InFlightTracker] = {}

    def of(self, user: str, channel: str) -> InFlightTracker:
        """Return a client's tracker. It survives reconnects if the client names its channel."""
        key: object = (user, channel) if channel else object()
        found = self._clients.get(key)
        if found is None:
            gone = partial(self._clients.pop, key, None)
            found = self._clients[key] = InFlightTracker(
                self._is_leased, self._returned, self._crashes, gone, self._timing
            )
        return found

    async def end(self) -> None:
        """Release the leases of all clients that cannot resume them."""
        for each in list(self._clients.values()):
            await each.end()
