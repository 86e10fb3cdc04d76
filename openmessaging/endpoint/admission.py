"""Admits the connections of a listener within its limits, and keeps room for probes and admins beyond them.

Nobody knows who a new connection is until it has spoken. So at a limit, it gets a *spare* seat, on which it may only
do what an operator needs. The spare seats never run out: a new connection takes that of the oldest one. Only an admin
can keep a spare seat, and admins get at most half of them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from openmessaging.endpoint.process_limits import SocketBudget, no_room
from openmessaging.model.errors import OMSRuntimeException

logger = logging.getLogger("openmessaging.server")

type Evict = Callable[[OMSRuntimeException], None]
"""Tells a client an error, and closes its socket at once."""


class Seat:
    """The place of one connection in a `Seating`."""

    __slots__ = ("_has_socket", "_is_taken", "evict", "is_kept", "is_spare", "seating", "user")

    def __init__(self, seating: Seating, evict: Evict, has_socket: bool) -> None:
        self.seating = seating
        self.evict = evict
        self.is_spare = True
        self.is_kept = False
        """Whether it is a spare seat that no new connection can take."""
        self.user = ""
        """Who last signed in, for a protocol in which each request does so."""
        self._has_socket = has_socket
        self._is_taken = True

    def make_regular(self) -> bool:
        """Exchange a spare seat for a regular one if there is room now. Return whether the seat is regular."""
        if self.is_spare and self._is_taken and self.seating.take(has_socket=self._has_socket):
            self.seating.spares.pop(self, None)
            self.is_spare = self.is_kept = False
        return not self.is_spare

    def keep(self) -> bool:
        """Protect the spare seat of an admin from new connections. Return False if admins have their share already."""
        kept = sum(each.is_kept for each in self.seating.spares)
        if kept < self.seating.sockets.spare // 2:
            self.is_kept = True
        return self.is_kept

    def leave(self) -> None:
        """Free the seat. Calling this again has no effect."""
        if self._is_taken and not self.is_spare:
            self.seating.free(has_socket=self._has_socket)
        self.seating.spares.pop(self, None)
        self._is_taken = False


class Seating:
    """The connections of one listener. It is used by one event loop.

    Args:
        sockets: The budget that all listeners share.
        limit: The most regular connections of this listener.
        protocol: What to call them in errors.
        setting: The name of the limit in the configuration.
    """

    def __init__(self, sockets: SocketBudget, limit: int, protocol: str, setting: str) -> None:
        self.sockets = sockets
        self.spares: dict[Seat, None] = {}
        """The spare seats that are taken, the oldest first."""
        self._limit = limit
        self._protocol = protocol
        self._setting = setting
        self._taken = 0
        self._has_warned = False

    def enter(self, evict: Evict, *, has_socket: bool = True) -> Seat:
        """Seat a new connection. One that is tunnelled through another listener has no socket of its own."""
        seat = Seat(self, evict, has_socket)
        if seat.make_regular():
            return seat

        oldest = next((each for each in self.spares if not each.is_kept), None)
        if oldest is not None and len(self.spares) >= self.sockets.spare:
            oldest.leave()
            oldest.evict(self.refusal())
        self.spares[seat] = None
        return seat

    def take(self, *, has_socket: bool = True) -> bool:
        """Count a regular connection. Return False if a limit is reached."""
        if self._taken >= self._limit:
            if not self._has_warned:
                self._has_warned = True
                logger.warning("%s. `oms connections` shows who holds them", self.refusal().reason)
            return False
        if has_socket and not self.sockets.enter():
            return False

        self._taken += 1
        return True

    def free(self, *, has_socket: bool = True) -> None:
        """Undo `take`."""
        self._taken -= 1
        if has_socket:
            self.sockets.leave()
        if self._taken <= self._limit // 2:
            self._has_warned = False

    def refusal(self) -> OMSRuntimeException:
        """Build the error for a client that has no regular seat. It names the limit that is reached."""
        if self._taken < self._limit:
            return self.sockets.refusal()
        return no_room(f"{self._protocol} connections have reached {self._setting}, which is {self._limit:,}")
