"""The id of a single store, by which readers and backup directories know it. A restored store gets a new one."""

from __future__ import annotations

import hashlib
import os.path
from contextlib import suppress

from openmessaging.storage.files import STORE_ID, contents, replace_whole
from openmessaging.storage.log import Log


def store_id(log: Log) -> str:
    """A store's id, which is made at its first use. On a full disk it lasts only while the store is open."""
    path = os.path.join(log.root, STORE_ID)
    made = hashlib.sha256(log.salt.to_bytes(8)).hexdigest()[:32]
    with suppress(OSError):
        if (found := contents(log.disk, path).strip()).isalnum():
            return found.decode()
        replace_whole(log.disk, path, [made.encode(), b"\n"])
    return made
