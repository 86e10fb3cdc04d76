"""The window jobs of a store, found by their checkpoint queues.

Anyone may name a queue `window.NAME` and send anything to it, so what is not a checkpoint is passed over in silence.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from openmessaging.broker.maintenance.figures import StoreFigures
from openmessaging.endpoint.window_metrics import WindowStatus, status_of
from openmessaging.model.batch import decode_one
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.formats.window_checkpoint import FORMATS, PREFIX, Checkpoint
from openmessaging.system.threads import in_thread

_MARK = f"://{PREFIX}"
_decode = msgspec.json.Decoder(Checkpoint).decode


async def stored_windows(figures: StoreFigures, queues: Iterable[str]) -> list[WindowStatus]:
    """The status of each job whose checkpoint queue is among `queues` (full names), in that order."""
    candidates = [each for each in queues if _MARK in each]
    if not candidates:
        return []
    return await in_thread(lambda: [status for each in candidates if (status := _status(figures, each))])


def _status(figures: StoreFigures, queue: str) -> WindowStatus | None:
    try:
        newest = figures.newest_batch(queue)
    except OMSRuntimeException:  # deleted meanwhile, or the store has closed
        return None
    if newest is None or (checkpoint := _checkpoint(newest.data)) is None:
        return None
    offsets = {each: figures.offsets(each) for each in checkpoint.layout.times}
    status = status_of(queue.replace(_MARK, "://"), checkpoint, offsets, figures.age(newest.store_ms))
    # JSON has integers of any size, which neither a sample nor MessagePack can hold.
    fits = all(abs(each) < 1 << 63 for each in msgspec.structs.astuple(status) if isinstance(each, int))
    return status if fits else None


def _checkpoint(batch: bytes) -> Checkpoint | None:
    """Decode a checkpoint. It is alone in an uncompressed batch, so no other batch has to be unpacked."""
    decoded = decode_one(batch)
    if decoded is None:
        return None
    try:
        found = _decode(decoded[2][0].data)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
    return found if found.format in FORMATS and (found.layout.size or found.layout.gap) else None
