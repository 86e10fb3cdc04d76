"""Small files that are read and written whole, and the errors for a failing disk and for damage."""

from __future__ import annotations

import os
from contextlib import closing

import google_crc32c
import msgspec

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.formats.stored import STORE_FILE
from openmessaging.storage.readable import Format
from openmessaging.system.disk import Disk

MEMBER = "MEMBER"
"""The file that makes a directory a member of a cluster."""
STORE_ID = "id"
"""The file with a store's id."""
RESTORED = "restored"
"""The empty file that marks a store which was restored from a backup and not opened since."""
_CHECK_DISK = "Check the directory's permissions, the free space and the disk"


def contents(disk: Disk, path: str) -> bytes:
    """Read a small file; empty if it is missing. Raises OSError."""
    if not disk.exists(path):
        return b""
    with closing(disk.open(path, read_only=True)) as file:
        return file.read_at(0, file.size())


def write_whole(disk: Disk, path: str, parts: list[bytes]) -> None:
    """Write and sync a small file, but not its directory. Raises OSError."""
    file = disk.open(path, create=True)
    file.truncate(0)
    file.write_at(0, parts)
    file.sync()
    file.close()


def replace_whole(disk: Disk, path: str, parts: list[bytes]) -> None:
    """Create or replace a small file, atomically and durably. Raises OSError."""
    write_whole(disk, path + ".tmp", parts)
    disk.rename(path + ".tmp", path)
    disk.sync_directory(os.path.dirname(path))


def write_record(disk: Disk, path: str, record: msgspec.Struct) -> None:
    """Store a struct as a CRC-32C followed by MessagePack, atomically and durably.

    Raises OSError; `Code.BAD_PARAMETER` for a record that could not be read back.
    """
    data, _ = Format(type(record)).encode(record)
    replace_whole(disk, path, [google_crc32c.value(data).to_bytes(4, "big"), data])


def read_record[Record: msgspec.Struct](disk: Disk, path: str, kind: type[Record]) -> Record | None:
    """Read what `write_record` stored; None if the file is missing. What it returns is durable.

    Raises `Code.STORAGE_SERVICE_ERROR` for damage, `Code.UNSUPPORTED_VERSION` for fields of another release; OSError.
    """
    if not disk.exists(path):
        return None
    disk.sync_directory(os.path.dirname(path))  # the writer may have died between the rename and this sync
    data = contents(disk, path)
    if len(data) <= 4 or google_crc32c.value(data[4:]) != int.from_bytes(data[:4], "big"):
        step = "Move this node's directory aside so that its cluster refills it, or restore a backup"
        raise damage_error(f"the store is damaged: {path}: its CRC does not match", next_step=step)

    STORE_FILE.check_msgpack(data[4:], path)
    try:
        return Format(kind).decode(data[4:])
    except msgspec.DecodeError as failure:
        step = "Open the store with the release that wrote it, or a newer one"
        raise error(Code.UNSUPPORTED_VERSION, f"{path} has an unknown format: {failure}", next_step=step) from failure


def failed(what: str, failure: OSError, *, next_step: str = _CHECK_DISK) -> OMSRuntimeException:
    """The error for a disk that fails."""
    return error(Code.STORAGE_SERVICE_ERROR, f"{what}: {failure.strerror or failure}", next_step=next_step)


def damage_error(reason: str, *, next_step: str) -> OMSRuntimeException:
    """The error for stored or received bytes that are damaged."""
    return error(Code.STORAGE_SERVICE_ERROR, reason, next_step=next_step, kind=ErrorKind.DAMAGED)
