"""The driver for the native protocol.

Methods not defined here are sent as a CALL of the same name; see `openmessaging/wire/operations.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import msgspec

from openmessaging.drivers.interface import OWN_TRAITS
from openmessaging.drivers.oms.channel import Channel, PendingSend
from openmessaging.drivers.oms.direct import DirectSession
from openmessaging.drivers.oms.jobs import call_job_operation
from openmessaging.drivers.oms.subscription import OmsSubscription, listed
from openmessaging.model.driver.checking import NotChecked, Problem, Use
from openmessaging.model.driver.rpc import RequestSink, RpcMessage
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException
from openmessaging.model.spi import (
    Capability,
    Delivery,
    Done,
    DriverDefaults,
    OutgoingBatch,
    Placement,
    SubscriptionSpec,
)
from openmessaging.system.loops import settle
from openmessaging.wire.bodies import ClusterView, LeaseOf
from openmessaging.wire.operations import JOB_STORE_OPERATIONS, OPERATIONS

logger = logging.getLogger("openmessaging.driver")
MAILBOX_CACHE_MS = 250
"""How long a recently seen mailbox is assumed to be open."""


class OmsDriver(DriverDefaults):
    """A driver that talks to a server over a `Channel`."""

    traits = OWN_TRAITS
    deliver_direct = None

    def __init__(self, channel: Channel) -> None:
        assert channel.link is not None
        welcome = channel.link.welcome
        self._channel = channel
        self._loop = asyncio.get_running_loop()
        self.capabilities = frozenset(Capability(each) for each in welcome.capabilities if each in set(Capability))
        self.max_body_bytes = welcome.max_body_bytes
        self.max_send_bytes = channel.link.max_send_bytes
        self.submit = channel.submit
        self.soon = channel.soon
        self.begin_direct = partial(DirectSession.begin, channel, self._loop)
        self._mailboxes: dict[str, OmsMailbox] = {}

    @property
    def cluster(self) -> ClusterView | None:
        """The leader's cluster view at connection time; None for a single server, and while there is no connection."""
        link = self._channel.link
        return None if link is None else link.welcome.cluster

    def __getattr__(self, name: str) -> Any:
        if name in OPERATIONS:
            call = partial(self._channel.call, name)
        elif name in JOB_STORE_OPERATIONS:
            call = partial(call_job_operation, self._channel, name)
        else:
            raise AttributeError(name)
        setattr(self, name, call)
        return call

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """List the rights that the user lacks. Servers of 0.1 and 0.2 cannot tell."""
        try:
            return msgspec.convert(await self._channel.call_session_retrying("check_uses", uses), list[Problem])
        except OMSRuntimeException as failure:
            if (failure.code, failure.field) != (Code.BAD_PARAMETER, "operation"):
                raise
            return [NotChecked.of("the user's rights (servers up to 0.2 cannot list them)", "Upgrade the server")]

    # ---- sending -----------------------------------------------------------------------------------------------------

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store all batches or none."""
        return await self._send(batches)

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store batches and acknowledge messages atomically."""

        def place() -> list[LeaseOf]:
            """Built per attempt, since subscription ids change with each connection."""
            return [
                LeaseOf(each.subscription.number, each.lease_id, listed(each.offsets), each.passage)  # type: ignore[attr-defined] # this driver's
                for each in settlements
            ]

        return await self._send(batches, place)

    async def _send(
        self, batches: Sequence[OutgoingBatch], settlements: Callable[[], list[LeaseOf]] | None = None
    ) -> list[Placement]:
        stored: asyncio.Future[list[Placement]] = self._loop.create_future()
        number = self._channel.send(PendingSend(batches, partial(settle, stored), settlements))
        try:
            return await stored
        except asyncio.CancelledError:
            self._channel.cancel_send(number)
            raise

    def ask(self, batch: OutgoingBatch, done: Done) -> None:
        """Send a request. The server refuses it with `Code.SERVICE_NOT_AVAILABLE` if no service serves its queue."""
        self._channel.submit(batch, done, True)

    def send_now(self, _: OutgoingBatch) -> Placement | None:
        """Return None: a network send cannot complete synchronously."""
        return None

    # ---- receiving ---------------------------------------------------------------------------------------------------

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read from an offset, waiting at the end of the partition.

        Retries with fewer messages if the response is too large, which happens with first-release servers.
        """
        while True:
            try:
                found: list[Delivery] = await self._channel.call(
                    "read", destination, partition, offset, max_messages, wait
                )
                return found
            except OMSRuntimeException as failure:
                if failure.code != Code.MESSAGE_BODY_TOO_LARGE or max_messages == 1:
                    raise
                max_messages = max(max_messages // 8, 1)

    async def subscribe(self, spec: SubscriptionSpec) -> OmsSubscription:
        """Join a consumer group."""
        subscription = OmsSubscription(self._channel, spec)
        await subscription.open()
        return subscription

    # ---- mailboxes ---------------------------------------------------------------------------------------------------

    async def open_mailbox(
        self,
        take: Callable[[RpcMessage], object],
        serves: tuple[str, str] | None = None,
        sink: RequestSink | None = None,
    ) -> str:
        """Open a mailbox, which keeps its address across reconnects."""
        mailbox = OmsMailbox(self._channel, serves, sink)
        await mailbox.open(take)
        self._mailboxes[mailbox.address] = mailbox
        return mailbox.address

    def post(self, address: str, message: RpcMessage) -> Awaitable[bool]:
        """Send an RPC message. Sending starts even if the result is not awaited."""
        return self._channel.notify("post", address, message)

    async def close_mailbox(self, address: str) -> None:
        """Close a mailbox."""
        mailbox = self._mailboxes.pop(address, None)
        if mailbox is not None:
            await mailbox.close()

    def has_mailbox(self, address: str, seen_ms: int = 0) -> bool | Awaitable[bool]:
        """Whether a mailbox is open. Skips the round trip if it was seen within `MAILBOX_CACHE_MS`."""
        link = self._channel.link
        if link is not None and 0 <= link.server_ms() - seen_ms < MAILBOX_CACHE_MS:
            return True
        return self._channel.call("has_mailbox", address)

    async def close(self) -> None:
        """Disconnect."""
        await self._channel.close()


class OmsMailbox:
    """A remote mailbox. The client picks its address, so it survives reconnects. `take` runs in the driver's loop."""

    def __init__(self, channel: Channel, serves: tuple[str, str] | None, sink: RequestSink | None) -> None:
        self._channel = channel
        self.address = secrets.token_hex(16)
        self._sink = sink
        self._arguments = self.address, serves, 0 if sink is None else sink.capacity

    async def open(self, take: Callable[[RpcMessage], object]) -> None:
        """Register the mailbox with the server."""
        self._channel.add_mailbox(self.address, take, self._sink)
        await self._channel.call_session_retrying("open_mailbox", *self._arguments)
        self._channel.resume(self)

    async def resume(self) -> None:
        """Register it again after a reconnect."""
        await self._channel.call_on_opening("open_mailbox", *self._arguments)

    def deny(self, failure: OMSSecurityException) -> None:
        """Log that the server refused to reopen it."""
        logger.warning("a mailbox was closed, because the server refused to reopen it: %s", failure)

    def wake(self) -> None:
        """Do nothing: a mailbox has no pending work."""

    async def close(self) -> None:
        """Unregister the mailbox."""
        self._channel.forget(self)
        self._channel.remove_mailbox(self.address)
        if self._channel.link is not None:
            with contextlib.suppress(ConnectionError):  # it ended with its connection
                await self._channel.call_session("close_mailbox", self.address)
