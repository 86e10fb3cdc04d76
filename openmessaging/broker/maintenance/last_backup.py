"""The time at which a store was last backed up. It is a file of one node, and no part of the log or of a backup."""

from __future__ import annotations

import os.path
from collections.abc import Callable
from contextlib import suppress

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.storage.files import contents, replace_whole
from openmessaging.system import Disk

COMPLETED = -3
"""A client reads this position once its backup is complete. Ending a backup does not tell whether it has failed."""
_FILE = "last-backup"


def report_completed(read: Callable[[int, int, int], bytes]) -> None:
    """Tell a store that its backup is complete. The backup is good even if the store misses this, as 0.5.0 does."""
    with suppress(OMSRuntimeException):
        read(COMPLETED, 0, 0)


def record(disk: Disk, root: str, now_ms: int) -> None:
    """Note that a backup was completed. On a full disk, the earlier time stays."""
    with suppress(OSError):
        replace_whole(disk, os.path.join(root, _FILE), [b"%d\n" % now_ms])


def time_ms(disk: Disk, root: str) -> int | None:
    """Return when the last backup was completed, or None if that is not known."""
    try:
        return int(contents(disk, os.path.join(root, _FILE)))
    except OSError, ValueError:
        return None
