"""A driver wrapper that enforces one identity's permissions and quotas.

Calls are checked against `operations.TABLE`. Sends and fetches have their own fast methods, which cost one set lookup
after the first check.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.broker.wakeups import Wake
from openmessaging.endpoint.security.grants import GRANTABLE, Action
from openmessaging.endpoint.security.identity import Identity
from openmessaging.endpoint.security.jobs import GuardedJobs
from openmessaging.endpoint.security.operations import ANYWHERE, TABLE, Rule, needs_of
from openmessaging.endpoint.security.quotas import REFUSED_AFTER, admit_next_steps
from openmessaging.endpoint.spi import Driver
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.replay import Delivery, Refused
from openmessaging.model.driver.rpc import DirectRequest, Mailboxes, RequestSink, RpcMessage, ServiceInfo
from openmessaging.model.driver.settings import has_backlog_limits
from openmessaging.model.driver.transaction import Preparation, Settlement
from openmessaging.model.errors import Code, ErrorKind, OMSDestinationException, OMSRuntimeException, error
from openmessaging.model.spi import (
    Done,
    DriverDefaults,
    OutgoingBatch,
    Placement,
    Subscription,
    SubscriptionDefaults,
    SubscriptionSpec,
)
from openmessaging.system.loops import is_awaitable
from openmessaging.wire.operations import JOB_STORE_OPERATIONS

if TYPE_CHECKING:
    from openmessaging.broker.calls.mailboxes import OnReply
    from openmessaging.endpoint.security.audit import Audit

_VIEWS = 10_000
"""Maximum number of table views tracked. A view lives for a minute."""
_STORING = frozenset({"advance_copy", "begin_copy", "create_schedule", "create_route"})
"""Operations that store more data than they receive. Refused while a rate or storage quota is exhausted."""
_SEND, _RECEIVE = int(Action.SEND), int(Action.RECEIVE)


class OpenResources:
    """Open mailboxes and views, which are not persisted. Shared by all guards."""

    def __init__(self) -> None:
        self.mailboxes: dict[str, tuple[str, str | None]] = {}
        """(user name, served queue) by mailbox address."""
        self.views: dict[int, tuple[str, str]] = {}
        """(user name, queue) by the number of an open view."""

    def note_view(self, number: int, user: str, queue: str) -> None:
        """Record an open view, evicting the oldest at the limit."""
        self.views[number] = user, queue
        if len(self.views) > _VIEWS:
            del self.views[next(iter(self.views))]


class Guard(DriverDefaults):
    """A driver for one identity.

    Raises OMSSecurityException (`Code.FORBIDDEN`) for denied calls, `Code.UNAUTHORIZED` once the identity ends.
    """

    def __init__(self, driver: Any, identity: Identity, open_resources: OpenResources, audit: Audit) -> None:
        self._driver = driver
        self._open_resources = open_resources
        self._audit = audit
        self.identity = identity
        self.capabilities = driver.capabilities
        self.max_body_bytes = driver.max_body_bytes
        self.in_process = driver.in_process
        self.mailboxes = GuardedMailboxes(self, driver.mailboxes)
        self._sendable = identity.passed[_SEND]
        self._usage = identity.usage

    # ---- checking ----------------------------------------------------------------------------------------------------

    def need(self, operation: str, action: int, resource: str, *, audited: bool = False) -> None:
        """Authorize an action on a resource.

        Raises OMSSecurityException (`Code.FORBIDDEN`), or the error that ended the identity.
        """
        identity = self.identity
        if resource in identity.passed[action] and not audited:
            return
        if identity.ended is not None:
            raise identity.ended
        if not (identity.somewhere(action) if resource is ANYWHERE else identity.mask(resource) & action):
            raise self._denied(operation, action, resource)
        if identity.note(action, resource) or audited:
            self._audit.allowed(identity, operation, action, resource)

    def _denied(self, operation: str, action: int, resource: str) -> OMSRuntimeException:
        self._audit.denied(self.identity, operation, action, resource)
        return forbidden(self.identity, action, resource)

    def may(self, action: int, resource: str) -> bool:
        """Whether an action is allowed. Not audited."""
        return bool(self.identity.mask(resource) & action)

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """List the missing rights. Not audited, since nothing is attempted."""
        needs = dict.fromkeys(need for use in uses for need in needs_of(use))
        refusals = [forbidden(self.identity, *need) for need in needs if not self.may(*need)]
        return [Problem(each.reason, each.next_step) for each in refusals]

    def lookup(self, kind: str, name: Any) -> Sequence[str]:
        """Return the queues that a named resource belongs to."""
        if kind == "mailbox":
            _, queue = self._open_resources.mailboxes.get(name, ("", None))
            return [queue] if queue else []
        if kind == "view":
            return [self._open_resources.views[name][1]] if name in self._open_resources.views else []
        found: Sequence[str] = self._driver.queues_of(kind, name)
        return found

    def __getattr__(self, name: str) -> Any:
        if name in JOB_STORE_OPERATIONS:
            call = getattr(GuardedJobs(self, self._driver), name)
        elif name in TABLE:
            call = self._checked(name, TABLE[name])
        else:
            raise AttributeError(f"a guarded driver has no {name!r}: an operation needs a rule in `operations.TABLE`")
        setattr(self, name, call)
        return call

    def _checked(self, name: str, rule: Rule) -> Callable[..., Any]:
        """Wrap a driver method with the checks of its rule."""
        method = getattr(self._driver, name)
        signature = _signature(name)

        def call(*arguments: Any, **named: Any) -> Any:
            given = signature.bind(*arguments, **named)
            given.apply_defaults()
            for action, resource in rule.needs(self.lookup, given.arguments):
                enough = rule.instead and self.may(rule.instead, resource)
                self.need(name, rule.instead if enough else action, resource, audited=rule.audited)
            if name in _STORING and self._usage is not None:
                self._usage.check()
            result = method(*arguments, **named)
            if rule.keep is None:
                return result
            return self._filtered_later(result, rule) if is_awaitable(result) else self._filtered(result, rule)

        return call

    def _filtered(self, items: Iterable[Any], rule: Rule) -> list[Any]:
        assert rule.keep is not None
        action, resource = rule.keep
        return [item for item in items if self.identity.mask(resource(item)) & action]

    async def _filtered_later(self, items: Any, rule: Rule) -> list[Any]:
        return self._filtered(await items, rule)

    async def delete_namespace(self, name: str) -> None:
        """Delete a namespace. One with limits takes an admin, since it could be created again without them."""
        self.need("delete_namespace", Action.MANAGE, f"{name}://", audited=True)

        info = await self._driver.describe_namespace(name)
        if has_backlog_limits(info.config):
            self.need("delete_namespace", Action.ADMIN, "")

        await self._driver.delete_namespace(name)

    # ---- sending -----------------------------------------------------------------------------------------------------

    def _admit(self, operation: str, batches: Sequence[OutgoingBatch]) -> None:
        for batch in batches:
            if batch.destination not in self._sendable:
                self.need(operation, _SEND, batch.destination)
        usage = self._usage
        if usage is not None and usage.counts:
            usage.check(batch.destination for batch in batches)
            for batch in batches:
                usage.take(batch.batch.count, len(batch.batch.payload))

    def partition_count(self, destination: str) -> int | Awaitable[int]:
        """Count a queue's partitions. Clients ask before a send, so one that would be refused creates no queue."""
        self.need("partition_count", Action.USE, destination)
        sends = destination in self._sendable or self.may(_SEND, destination)
        if sends and (self._usage is None or not self._usage.is_full()):
            return self._driver.partition_count(destination)  # type: ignore[no-any-return] # whichever driver
        return self._count_existing(destination)

    async def _count_existing(self, destination: str) -> int:
        try:
            await self._driver.describe_queue(destination)
        except OMSDestinationException:
            # A window creates its sources by this call, with these two rights.
            if not (self.may(Action.BROWSE, destination) and self.may(Action.MANAGE, destination)):
                self.need("partition_count", _SEND, destination)
                self._admit("partition_count", ())
        found = self._driver.partition_count(destination)
        count: int = await found if is_awaitable(found) else found
        return count

    async def admit(self, operation: str, batches: Sequence[OutgoingBatch]) -> None:
        """Authorize batches and count them.

        Raises as `need`, and `Code.STORAGE_SERVICE_BUSY` after a pause if a quota is used up.
        """
        try:
            self._admit(operation, batches)
        except OMSRuntimeException as failure:
            if failure.kind == ErrorKind.QUOTA_EXCEEDED:
                await asyncio.sleep(REFUSED_AFTER)
            raise

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store all batches or none."""
        await self.admit("send", batches)
        return await self._driver.send(batches)  # type: ignore[no-any-return] # whichever driver

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue a batch for sending."""
        usage = self._usage
        if batch.destination not in self._sendable or (usage is not None and usage.counts):
            try:
                self._admit("submit", (batch,))
            except OMSRuntimeException as failure:
                if failure.kind != ErrorKind.QUOTA_EXCEEDED:
                    raise
                asyncio.get_running_loop().call_later(REFUSED_AFTER, done, None, failure)
                return
        self._driver.submit(batch, done)

    def ask(self, batch: OutgoingBatch, done: Done) -> None:
        """Send a request."""
        self._admit("ask", (batch,))
        self._driver.ask(batch, done)

    def send_now(self, batch: OutgoingBatch) -> Placement | None:
        """Store a batch synchronously. Returns None if a quota applies, so that `submit` counts it."""
        if batch.destination not in self._sendable:
            self.need("send_now", _SEND, batch.destination)
        if self._usage is not None and self._usage.counts:
            return None
        return self._driver.send_now(batch)  # type: ignore[no-any-return] # whichever driver

    async def prepare(self, preparation: Preparation) -> None:
        """Store a message that stays invisible until it is committed."""
        self._admit("prepare", (preparation.batch,))
        await self._driver.prepare(preparation)

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Commit batches and acknowledgements. The latter were authorized with their subscriptions."""
        if settlements:
            await admit_next_steps(self, "commit", batches)
        else:
            self._admit("commit", batches)
        inner = [
            msgspec.structs.replace(each, subscription=each.subscription.inner)
            if isinstance(each.subscription, GuardedSubscription)
            else each
            for each in settlements
        ]
        return await self._driver.commit(batches, inner)  # type: ignore[no-any-return] # whichever driver

    # ---- subscriptions, views and mailboxes --------------------------------------------------------------------------

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group."""
        resource = f"{spec.destination}/{spec.group}"
        self.need("subscribe", _RECEIVE, resource)
        return GuardedSubscription(self, await self._driver.subscribe(spec), resource)

    async def open_view(self, destination: str) -> Any:
        """Open a snapshot of a queue."""
        self.need("open_view", Action.BROWSE, destination)
        view = await self._driver.open_view(destination)
        self._open_resources.note_view(view.id, self.identity.name, destination)
        return view

    async def close_view(self, view_id: int) -> None:
        """Close a view if it belongs to this user. Numbers can be guessed, and a view that stays open expires."""
        user, queue = self._open_resources.views.get(view_id, (None, ANYWHERE))
        self.need("close_view", Action.BROWSE, queue)
        if user == self.identity.name:
            del self._open_resources.views[view_id]
            await self._driver.close_view(view_id)

    async def open_mailbox(
        self, take: OnReply, serves: tuple[str, str] | None = None, sink: RequestSink | None = None
    ) -> str:
        """Open a mailbox."""
        self.mailboxes.check_serves(serves)
        opened = self._driver.open_mailbox(take, serves, self.mailboxes.guarded(serves, sink))
        address: str = await opened if is_awaitable(opened) else opened
        self._open_resources.mailboxes[address] = self.identity.name, serves[0] if serves else None
        return address

    def post(self, address: str, message: RpcMessage) -> Any:
        """Send an RPC message. This bypasses the table for speed, since every reply passes through here."""
        served = self._open_resources.mailboxes.get(address, ("", None))[1]
        if served is None:
            self.need("post", _RECEIVE, ANYWHERE)
        else:
            self.need("post", _SEND, served)
        return self._driver.post(address, message)

    def close_mailbox(self, address: str) -> Any:
        """Close a mailbox if it belongs to this user."""
        if self._open_resources.mailboxes.get(address, ("",))[0] != self.identity.name:
            return _nothing()
        del self._open_resources.mailboxes[address]
        return self._driver.close_mailbox(address) or _nothing()

    async def close(self) -> None:
        """Do nothing: the server owns the underlying driver."""


class GuardedSubscription(SubscriptionDefaults):
    """A subscription that stops delivering when its permission is revoked. Received messages can still be settled."""

    def __init__(self, guard: Guard, inner: Any, resource: str) -> None:
        self._guard = guard
        self._resource = resource
        self._receivable = guard.identity.passed[_RECEIVE]
        self.inner = inner
        self.forget = inner.forget
        self.has_woken_consumer = inner.has_woken_consumer
        self.has_single_attempt = inner.has_single_attempt
        self.ack = inner.ack
        self.nack = inner.nack
        self.reject = inner.reject
        self.release = inner.release
        self.abandon = inner.abandon
        self.lease_holders = inner.lease_holders
        self.extend = inner.extend
        self.flush = inner.flush
        self.close = inner.close

    def check_permission(self) -> None:
        """Raise OMSSecurityException if the user may no longer receive from the group."""
        if self._resource not in self._receivable:
            self._guard.need("fetch", _RECEIVE, self._resource)

    def poll(self, max_messages: int, max_bytes: int, wake: Wake | None) -> list[Delivery] | None:
        """Lease the messages that are available now, or register `wake`."""
        self.check_permission()
        found: list[Delivery] | None = self.inner.poll(max_messages, max_bytes, wake)
        return found

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages as soon as there are any."""
        self.check_permission()
        found: list[Delivery] = await self.inner.fetch(max_messages, max_bytes, wait)
        if found and not self._may():
            for delivery in found:  # the permission was revoked during the wait
                self.inner.release(delivery.lease_id, None)
            self._guard.need("fetch", _RECEIVE, self._resource)
        return found

    def _may(self) -> bool:
        return self._resource in self._receivable or self._guard.may(_RECEIVE, self._resource)

    async def move(
        self, lease_id: int, offsets: Sequence[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        """Redrive dead letters. Each names its own original queue, so the store checks the permission per queue."""
        if target is not None:
            self._guard.need("move", _SEND, target)
        guard = self._guard
        moved: list[Refused] = await self.inner.move(
            lease_id, offsets, target, max_redrives, lambda queue: guard.may(_SEND, queue)
        )
        return moved


class GuardedSink:
    """A request sink that gets no more requests once the permission on its group is revoked."""

    def __init__(self, identity: Identity, sink: RequestSink, resource: str) -> None:
        self.capacity = sink.capacity
        self._identity = identity
        self._sink = sink
        self._resource = resource

    def offer(self, *, sure: bool = False) -> Callable[[DirectRequest], object] | None:
        """Return a free worker, as `RequestSink.offer` does."""
        identity = self._identity
        if identity.ended is not None or not (
            self._resource in identity.passed[_RECEIVE] or identity.mask(self._resource) & _RECEIVE
        ):
            return None
        return self._sink.offer(sure=sure)


class GuardedMailboxes:
    """The server's mailboxes, with ownership checks because clients choose the addresses."""

    def __init__(self, guard: Guard, inner: Any) -> None:
        self._guard = guard
        self._inner = inner

    def check_serves(self, serves: tuple[str, str] | None) -> None:
        """Authorize opening a mailbox. A service needs RECEIVE on its group, a requester SEND on any queue."""
        if serves is not None:
            self._guard.need("open_mailbox", _RECEIVE, f"{serves[0]}/{serves[1]}")
        else:
            self._guard.need("open_mailbox", _SEND, ANYWHERE)

    def open(
        self, address: str, take: OnReply, serves: tuple[str, str] | None, sink: RequestSink | None = None
    ) -> None:
        """Open a mailbox at an address.

        Raises OMSSecurityException (`Code.FORBIDDEN`) if it belongs to another user.
        """
        self.check_serves(serves)
        open_resources, name = self._guard._open_resources, self._guard.identity.name
        owner = open_resources.mailboxes.get(address, (None,))[0]
        if owner != name and (owner is not None or self._inner.has(address)):
            raise error(
                Code.FORBIDDEN, "this mailbox is another user's", next_step="Use a random address", field="address"
            )
        open_resources.mailboxes[address] = name, serves[0] if serves else None
        self._inner.open(address, take, serves, self.guarded(serves, sink))

    def guarded(self, serves: tuple[str, str] | None, sink: RequestSink | None) -> RequestSink | None:
        """Wrap a service's request sink with a permission check."""
        return sink if sink is None or serves is None else GuardedSink(self._guard.identity, sink, "/".join(serves))

    def services(self, queue: str) -> list[ServiceInfo]:
        """Return a queue's services. Requires SEND on the queue."""
        self._guard.need("ask", _SEND, queue)
        found: list[ServiceInfo] = self._inner.services(queue)
        return found

    def has(self, address: str) -> bool:
        """Whether a mailbox is open."""
        found: bool = self._inner.has(address)
        return found

    def post(self, address: str, message: RpcMessage) -> bool:
        """Send an RPC message from the server itself, unchecked."""
        found: bool = self._inner.post(address, message)
        return found

    def close(self, address: str, take: OnReply | None = None) -> None:
        """Close a mailbox if it belongs to this user."""
        if self._guard._open_resources.mailboxes.get(address, ("",))[0] == self._guard.identity.name:
            self._inner.close(address, take)
            if not self._inner.has(address):
                del self._guard._open_resources.mailboxes[address]


def forbidden(identity: Identity, action: int, resource: str) -> OMSRuntimeException:
    """Build the error for a denied action (`Code.FORBIDDEN`)."""
    word = next((name for name, each in GRANTABLE.items() if each & action), "use")
    where = "anything" if resource is ANYWHERE else resource or "the server"
    pattern = "*" if not resource or resource is ANYWHERE else f"{resource}*" if resource.endswith("://") else resource
    step = f"Somebody who may has to grant it: oms user grant {identity.name} '{word} {pattern}'"
    return error(Code.FORBIDDEN, f"{identity.name} has no right to {word} {where}", next_step=step)


async def _nothing() -> None:
    pass


@cache
def _signature(name: str) -> inspect.Signature:
    """Return the signature of a driver method, without `self`."""
    signature = inspect.signature(getattr(Driver, name, None) or getattr(Mailboxes, name))
    return signature.replace(parameters=list(signature.parameters.values())[1:])
