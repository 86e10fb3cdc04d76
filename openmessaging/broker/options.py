"""The options of a store. Its clients read them too, so this module imports nothing of the broker."""

from __future__ import annotations

from typing import Literal

import msgspec


class StoreOptions(msgspec.Struct, frozen=True):
    """How a store is run; none of it is stored.

    Attributes:
        flush: When a send returns. `always`: after its data is synced to the disk; nothing is lost. `interval`: once
            the operating system has it, with a sync every `flush_interval` seconds; a power cut loses at most that.
            `never`: the same, but the operating system decides when to sync. A killed process loses nothing in any
            mode.
        flush_interval: Seconds between syncs with `interval`.
        auto_create: Whether the first send or subscription creates a missing queue.
        partitions: Partitions of queues created that way.
        segment_bytes: Size of a segment file of the log.
        proof_key: Path of an Ed25519 private key that signs the log, for `oms ledger prove`. Empty: off.
    """

    flush: Literal["always", "interval", "never"] = "always"
    flush_interval: float = 1.0
    auto_create: bool = True
    partitions: int = 1
    segment_bytes: int = 64 << 20
    proof_key: str = ""
