"""Transaction types of the driver interface: acknowledgements committed with sends, and prepared messages."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from openmessaging.model.arguments.conversion import StoredSeconds
from openmessaging.model.driver.routing import RouteResult
from openmessaging.model.spi import OutgoingBatch

SHARED_PRODUCER_ID = "default"
"""The default producer id. Unrelated programs share it if they do not set an id of their own."""


class Settlement(msgspec.Struct, frozen=True, gc=False):
    """Messages of a lease that `Driver.commit` settles."""

    subscription: object
    """The subscription (asyncio or blocking) that fetched them, from the same system."""
    lease_id: int
    offsets: Sequence[int] | None
    """None: all remaining messages of the lease."""
    passage: RouteResult | None = None
    """For a route's subscription, the routing result of the whole commit. Set on only one of its settlements."""


class TransactionCheck(msgspec.Struct, frozen=True):
    """When a producer is asked whether to commit a prepared message that is still undecided."""

    first: StoredSeconds = 6.0
    """Seconds from `prepare` to the first check. Default: 6."""
    interval: StoredSeconds = 30.0
    """Seconds between checks, and to wait after the last one. Default: 30."""
    limit: int = 15
    """The message becomes a dead letter after this many checks without a decision. Default: 15."""
    expire: StoredSeconds = 86_400.0
    """The message becomes a dead letter after this many seconds, even if nobody was asked. Default: 86,400."""


class Preparation(msgspec.Struct, frozen=True, gc=False):
    """A message to store invisibly until it is committed or rolled back."""

    batch: OutgoingBatch
    """A batch containing only this message."""
    transaction_id: str
    producer: str
    """Producer id: any producer of this id may be asked."""
    check: TransactionCheck


class InDoubt(msgspec.Struct, frozen=True, gc=False):
    """A prepared message without a decision."""

    transaction_id: str
    destination: str
    """Full name of the queue it is meant for."""
    partition: int | None
    producer: str
    prepared_ms: int
    checks: int
    """Number of status checks so far."""
    next_check_ms: int
    data: bytes
    """The encoded batch."""
