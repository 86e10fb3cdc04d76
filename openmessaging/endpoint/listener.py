"""The interface through which a node starts, drains and closes each protocol that it serves.

The native protocol, HTTP and Kafka each have one listener. `server/host.py` defines what a listener may use of its
node.
"""

from __future__ import annotations

from typing import Protocol

from openmessaging.endpoint.spi import Driver


class Listener(Protocol):
    """The server side of one protocol. It is created in the event loop, once the node has a driver.

    A listener takes a slot in the node's `SocketBudget` for each client socket, directly or through a `Seating`. It
    charges what it delivers to the node's `ReadThrottle`.
    """

    protocol: str
    """The protocol's name in metrics, such as `http`."""

    @property
    def connections(self) -> int:
        """The number of connected clients."""
        ...

    @property
    def busy(self) -> bool:
        """Whether requests to the store are unanswered, or deliveries are on their way."""
        ...

    async def start(self) -> None:
        """Bind the listener's addresses and accept clients. Raises OSError if binding fails."""

    def drain(self) -> None:
        """Stop delivering messages, because the node is stopping.

        Clients can still settle the messages that they hold. Calling this again has no effect.
        """

    async def dismiss(self, grace: float) -> None:
        """Give the store's clients `grace` seconds to finish their requests, because the leadership is about to move.

        The listener keeps accepting clients, because the transfer may fail and a follower must tell clients where the
        leader is.
        """

    async def switch_to(self, store: Driver) -> None:
        """Serve another driver, and drop the clients and caches of the previous one.

        A cluster node calls this when it gains or loses the leadership.
        """

    async def close(self, grace: float) -> None:
        """Wait up to `grace` seconds for pending requests, disconnect, and release what the clients held.

        The node calls this after `drain` and before it closes the store, even if `start` failed or was never called.
        Calling this again has no effect.
        """
