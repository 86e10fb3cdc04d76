"""`HeldDeliveries`: the deliveries that a worker holds while other runs have their jobs."""

from __future__ import annotations

from collections.abc import Collection

from openmessaging.runtime.aio.consuming.message import ReceivedMessage


class HeldDeliveries:
    """Tells the attempts of one worker whether to go on holding their deliveries."""

    def __init__(self) -> None:
        self._messages: dict[int, ReceivedMessage] = {}
        self._is_closed = False

    def add(self, message: ReceivedMessage) -> None:
        """Hold a delivery."""
        self._messages[id(message)] = message

    def remove(self, message: ReceivedMessage) -> None:
        """Stop holding a delivery."""
        self._messages.pop(id(message), None)

    def holds(self, message: ReceivedMessage) -> bool:
        """Return whether a delivery is still to be held."""
        return id(message) in self._messages and not self._is_closed

    def drop_lost(self, lease_ids: Collection[int]) -> None:
        """Stop holding the deliveries that the broker has taken back."""
        self._messages = {key: each for key, each in self._messages.items() if each.lease.id not in lease_ids}

    def close(self) -> None:
        """Stop holding any, because the worker stops."""
        self._is_closed = True
