"""The options of a store. Its clients read them too, so this module imports nothing of the broker."""

from __future__ import annotations

from typing import Literal

import msgspec


class StoreOptions(msgspec.Struct, frozen=True):
    """The options with which a store runs. They are not stored, so they apply only to this opening.

    Attributes:
        flush: When a send returns. With `always`, it returns after its data is synced to the disk, so nothing is lost.
            With `interval`, it returns once the operating system has the data, and a power cut loses at most the last
            `flush_interval` seconds. With `never`, the operating system decides when to sync. A killed process loses
            nothing in any mode.
        flush_interval: The seconds between two syncs when `flush` is `interval`.
        auto_create: Whether the first send or subscription creates a missing queue.
        partitions: The number of partitions of a queue that is created automatically.
        segment_bytes: The size in bytes of a segment file of the log.
        proof_key: The path of an Ed25519 private key that signs the log, for `oms ledger prove`. Without a key, the log
            is not signed.
    """

    flush: Literal["always", "interval", "never"] = "always"
    flush_interval: float = 1.0
    auto_create: bool = True
    partitions: int = 1
    segment_bytes: int = 64 << 20
    proof_key: str = ""
