"""State shared by all connections of the native protocol."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

import msgspec

from openmessaging.endpoint.admission import Seating
from openmessaging.endpoint.metrics import Metrics
from openmessaging.endpoint.native.acknowledgements import ReleasedLeases
from openmessaging.endpoint.native.busy_poll import BusyPoll
from openmessaging.endpoint.native.in_flight import InFlightTrackers
from openmessaging.endpoint.native.settings import Limits
from openmessaging.endpoint.process_limits import SocketBudget
from openmessaging.endpoint.security import Security
from openmessaging.endpoint.spi import Driver
from openmessaging.endpoint.throttle import ReadThrottle
from openmessaging.endpoint.timing import Timing
from openmessaging.wire import VERSION, Welcome, software

if TYPE_CHECKING:
    from openmessaging.endpoint.native.connection import Connection

Handler = Callable[..., Awaitable[object]]
"""Executes an operation. It takes the client's guarded driver, then the operation's arguments."""


class SendOrder:
    """Keeps one client's sends in order across reconnects.

    After reconnecting, a client resends whatever was not confirmed. The server may not have noticed the disconnect
    yet: sends still buffered on the old connection would be stored after the duplicate check, and so twice.
    """

    def __init__(self) -> None:
        self.starting = 0
        """Number of send tasks that have not started yet. Later sends must not overtake them."""
        self.held = 0
        """Number of sends that wait for a duplicate check, their own or an earlier one."""
        self.resend_lock = asyncio.Lock()
        """Held during the duplicate check of one connection's resends."""
        self._hang_up: Callable[[], object] | None = None

    def switch_to(self, hang_up: Callable[[], object]) -> None:
        """Switch to a new connection and abort the previous one."""
        last, self._hang_up = self._hang_up, hang_up
        if last is not None:
            last()


class ClientInfo(msgspec.Struct, frozen=True, rename="camel"):
    """A connected client."""

    client: str
    """The name that the client reports; empty before the handshake."""
    address: str
    """HOST:PORT; empty on a Unix socket."""
    user: str
    """The authenticated user; empty before the handshake."""
    since_ms: int
    """When it connected, ms since the epoch."""
    groups: list[tuple[str, str]]
    """Queues (full names) and groups that it consumes."""
    storing_bytes: int
    """Bytes of unconfirmed sends."""
    reads: bool
    """Whether the client is reading from its socket. Deliveries pause while it is not."""


def as_address(peername: object) -> str:
    """Format a transport's `peername` as HOST:PORT; empty for a Unix socket."""
    if not isinstance(peername, tuple):
        return ""
    host, port = peername[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@dataclass(eq=False, repr=False)
class ConnectionState:
    """State shared by all connections of a server."""

    driver: Driver
    limits: Limits
    now_ms: Callable[[], int]
    metrics: Metrics
    security: Security
    own: str
    sockets: SocketBudget
    throttle: ReadThrottle
    timing: Timing

    def __post_init__(self) -> None:
        self.handlers: dict[str, Handler] = {}
        """Further operations, by name, which a higher layer implements. All must be repeatable."""
        self.list_holders: Callable[[], object] | None = None
        """Answers `connection_holders`. Without it, the server has no connections for administration."""
        self.connections: set[Connection] = set()
        self.seating = Seating(self.sockets, self.limits.max_connections, "native", "limits.max_connections")
        self.draining = False
        self.busy_poll = BusyPoll(self.limits.busy_poll)
        self.changed = asyncio.Event()
        """Set whenever a connection has no unconfirmed sends left, or has closed."""
        self.ending: set[asyncio.Task[None]] = set()
        """Cleanup tasks of disconnected clients."""
        self.returned = ReleasedLeases()
        self.in_flight_tracker = InFlightTrackers(self.driver.is_leased, self.returned, self.timing)
        self._orders: WeakValueDictionary[tuple[str, str], SendOrder] = WeakValueDictionary()

    def switch_to(self, driver: Driver) -> None:
        """Serve another driver, and forget what the clients of the previous one held."""
        self.driver = driver
        self.in_flight_tracker = InFlightTrackers(driver.is_leased, self.returned, self.timing)
        self._orders.clear()

    async def until(self, done: Callable[[], bool], seconds: float) -> bool:
        """Wait up to `seconds` for `done` to become true, and return its result."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not done():
                    self.changed.clear()
                    await self.changed.wait()
        return done()

    def ended(self, task: asyncio.Task[None]) -> None:
        """Remove the finished cleanup task of a client."""
        self.ending.discard(task)
        self.changed.set()

    def order_of(self, user: str, channel: str) -> SendOrder:
        """Return the send order of a client, which survives reconnects."""
        return self._orders.setdefault((user, channel), SendOrder()) if channel else SendOrder()

    def welcome(self) -> Welcome:
        """Build the response to HELLO."""
        return Welcome(
            VERSION,
            software(),
            sorted(self.driver.capabilities),
            self.driver.max_body_bytes,
            self.limits.max_frame_bytes,
            int(self.limits.heartbeat * 1000),
            self.now_ms(),
        )
