"""`oms restore`."""

from __future__ import annotations

import os
import shutil
import stat
from itertools import pairwise
from typing import TYPE_CHECKING

import click

from openmessaging.cli.backup import bar, when
from openmessaging.cli.options import json_option, moment, warn_if_for_root_alone
from openmessaging.cli.output import print_fields, print_json
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.system.clock import timestamp_of
from openmessaging.system.files import CLUTTER

if TYPE_CHECKING:
    from openmessaging.storage.backup_series import Restorable


@click.command("restore")
@click.argument("backup")
@click.option("--store", required=True, metavar="DIR", help="The directory to restore into. It must be new or empty.")
@click.option("--to", metavar="TIME|INDEX", help="Restore up to this time or entry index. Default: the last entry.")
@json_option
def command(backup: str, store: str, to: str | None, as_json: bool) -> None:
    """Restore a backup into a new store.

    BACKUP is the directory that `oms backup` wrote. Groups are restored with their positions; messages in flight are
    delivered again. Users and their permissions always come from the latest backup. All data is checked, and a failed
    restore leaves nothing behind.
    """
    from openmessaging.broker.maintenance.restore import digest_of, index_at, is_backed_up_state
    from openmessaging.model.driver.backup import USERS_FILE
    from openmessaging.storage.backup_series import restorable, series_for, series_in
    from openmessaging.storage.files import failed, replace_whole
    from openmessaging.storage.restore import restore_backup
    from openmessaging.system import SystemDisk, ownership

    disk = SystemDisk()
    series = series_in(disk, backup)
    newest = next(iter(series.values()))
    last = newest.points[-1]
    index, time_ms = _restore_point(to, last.index, last.time_ms)
    source = series_for(series, index, time_ms)
    _check_empty(store)

    # The store is built next to its final place and then renamed, so that a failure leaves nothing behind.
    parent = os.path.dirname(os.path.abspath(store))
    made = f"{os.path.abspath(store)}.restoring-{os.getpid()}"
    try:
        disk.make_directory(made)
        if os.path.isdir(store):  # it was prepared for the server's user
            ownership.hand_over(made, store, stat.S_IFDIR, stat.S_IMODE(os.stat(store).st_mode) | stat.S_IRWXU)

        with bar("restored") as show:
            if time_ms is not None:
                index = index_at(disk, source, time_ms)
            _check_not_in_gap(restorable(series), index, time_ms)
            restored = restore_backup(disk, source, made, index, show)
        if newest.users:  # an earlier series may know keys that have been revoked since
            replace_whole(disk, os.path.join(made, USERS_FILE), [newest.users])

        digest = digest_of(disk, made)
        if restored.expected is not None and not is_backed_up_state(disk, made, digest, restored.expected):
            step = "Restore with this backup's own release, or from another backup"
            raise error(
                Code.STORAGE_SERVICE_ERROR,
                f"the restored state is not what was backed up at entry {restored.index}",
                next_step=step,
            )

        _remove_empty(store)
        disk.rename(made, store)
        disk.sync_directory(parent)
    except OSError as failure:
        raise failed(f"cannot restore to {store}", failure) from failure
    finally:
        shutil.rmtree(made, ignore_errors=True)

    warn_if_for_root_alone(store)
    users = restored.users or bool(newest.users)
    verified = restored.expected is not None
    digest = restored.expected or digest
    if as_json:
        fields = {"index": restored.index, "entries": restored.entries, "size_bytes": restored.size_bytes}
        found = {"digest": digest, "verified": verified, "users": users}
        print_json({"store": os.path.abspath(store), **fields, **found})
        return

    print_fields(
        {
            "store": store,
            "up to entry": restored.index,
            "entries checked": f"{restored.entries:,}",
            "bytes of the log": f"{restored.size_bytes:,}",
            "digest": digest + (", as backed up" if verified else ""),
            "users": "as at the last backup" if users else "none",
        }
    )


def _restore_point(to: str | None, last_index: int, last_ms: int) -> tuple[int, int | None]:
    """Parse --to into an index and a time in milliseconds. If a time is given, the index is that of the last entry."""
    index = last_index
    time_ms = None
    if to is not None and to.isdecimal():
        index = int(to)
    elif to is not None:
        time_ms = round(timestamp_of(moment(to)) * 1_000_000) // 1000

    if index > last_index or (time_ms is not None and time_ms > last_ms):
        step = "Leave out --to to restore up to that entry"
        raise bad_argument(f"the backup ends with entry {last_index}, at {when(last_ms)}", next_step=step)
    return index, time_ms


def _check_empty(store: str) -> None:
    """Refuse a path that exists, unless it is a directory with nothing but `CLUTTER` in it."""
    if os.path.exists(store) and (not os.path.isdir(store) or set(os.listdir(store)) - CLUTTER):
        step = "Name a new directory, or move the existing one aside first"
        raise bad_argument(f"{store} is not empty", next_step=step)


def _remove_empty(store: str) -> None:
    """Remove the empty directory and its `CLUTTER`, if it exists."""
    if os.path.isdir(store):
        for name in CLUTTER.intersection(os.listdir(store)):
            os.remove(os.path.join(store, name))
        os.rmdir(store)


def _check_not_in_gap(spans: list[Restorable], index: int, time_ms: int | None) -> None:
    """Refuse a restore point that lies between two of the ranges that can be restored."""
    for before, after in pairwise(spans):
        is_later = index > before.last_index if time_ms is None else time_ms > before.to_ms
        if is_later and index < after.first_index:
            text = "that moment cannot be restored: the store freed its messages between two backups"
            step = (
                f"The nearest are `--to {before.last_index}` ({when(before.to_ms)}) "
                f"and `--to {after.first_index}` ({when(after.from_ms or 0)})"
            )
            raise bad_argument(text, next_step=step)
