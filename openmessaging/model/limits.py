"""Size limits of bodies, batches, log entries and network frames.

Each limit is below that of its container, so a message that was accepted can always be dead-lettered, copied to every
target of a route, and delivered to a client.
"""

from __future__ import annotations

MAX_BODY_BYTES = 4 << 20
"""Default limit of a message body."""
BATCH_BYTES = 1 << 20
"""Target size of batches that the store builds itself. Reading one message reads its whole batch."""
MAX_BATCH_BYTES = 4 << 20
"""A larger batch of several messages is split into batches of `BATCH_BYTES`."""
READ_BYTES = 8 << 20
"""Limit of one read, unless its first message is larger."""
GATHERED_BYTES = 8 << 20
"""A producer halves a larger batch that it collected from single sends."""
MOVED_BYTES = 8 << 20
"""Target size of log entries that the store builds itself (dead letters, due and expired messages)."""
MOVED_BATCHES = 10_000
"""Maximum batches in such an entry."""
MAX_FRAME_BYTES = 32 << 20
"""Largest frame of the native protocol, which limits an atomic send over the network."""
MAX_ANSWER_BYTES = 65 << 20
"""Largest response that a client accepts: servers of 0.1.0 send any stored batch in one piece."""
MAX_ENTRY_BYTES = 64 << 20
"""Largest log entry, which limits an atomic send to an embedded store."""
