"""`oms backup`."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from openmessaging.cli.options import connected, store_options
from openmessaging.cli.output import print_fields, print_json, print_table
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSTimeOutException, error

if TYPE_CHECKING:
    from openmessaging.storage.backup import Progress, Written
    from openmessaging.storage.backup_series import Restorable
    from openmessaging.system.disk import Disk

_LISTED = 5
_ATTEMPTS = 3
"""Attempts at a backup of a cluster whose leader changes meanwhile."""


@click.command("backup")
@click.argument("target")
@click.option("--store", metavar="DIR", help="The store's directory; an alternative to --url.")
@store_options
def command(target: str, store: str | None, url: str | None, as_json: bool) -> None:
    """Back up a store into a directory, while it is in use.

    The backup holds every message that was confirmed before the command began. It includes the users and the hashes of
    their keys if the users file is in the store's directory. The command lists the times that `oms restore` can
    restore.

    A later backup into the same TARGET copies only what is new, so you can run it on a timer. It is a full copy again
    if a cluster has a new leader, or if the store has already freed data that was written since the last backup.
    """
    from openmessaging.model.spi import Capability
    from openmessaging.runtime.requirements import require
    from openmessaging.storage.backup import check_target
    from openmessaging.storage.backup_series import restorable, series_in
    from openmessaging.storage.files import failed
    from openmessaging.storage.lock import StoreLock
    from openmessaging.system import SystemDisk

    disk = SystemDisk()
    if store and click.get_current_context().get_parameter_source("url") is click.core.ParameterSource.COMMANDLINE:
        raise click.UsageError("give --store or --url, not both")
    with connected(f"oms:embedded://{store}" if store else url) as access_point, bar("backed up") as show:
        driver = access_point.get_driver()
        require(driver.capabilities, Capability.BACKUP)
        try:
            check_target(disk, target)
            try:
                lock = StoreLock.acquire(target)
            except OMSRuntimeException as held:
                if held.kind != ErrorKind.LOCKED:
                    raise
                step = "Another backup is still writing there: let it end"
                raise error(
                    Code.SERVICE_NOT_AVAILABLE, held.reason.removeprefix("the store "), next_step=step, kind=held.kind
                ) from held
            try:
                written = _back_up(disk, target, driver, show)
                spans = restorable(series_in(disk, target))
            finally:
                lock.release()
        except OMSTimeOutException:
            raise  # the server's error, not the disk's
        except OSError as failure:
            raise failed(f"cannot back up into {target}", failure) from failure
    if as_json:
        fields = {name: getattr(written, name) for name in written.__struct_fields__}
        print_json({"target": os.path.abspath(target), **fields, "restorable": spans})
        return
    print_fields(
        {
            "backup": target,
            "up to entry": written.index,
            "made at": when(written.time_ms),
            "restores to": "any entry" if written.first_index < 0 else f"any entry from {written.first_index} on",
            "copied bytes": f"{written.copied_bytes:,}",
            "bytes of the log": f"{written.size_bytes:,}",
            "digest": written.digest,
        }
    )
    print()
    print_table(("restorable from", "to", "entries"), [_row(each) for each in spans[-_LISTED:]])
    if len(spans) > _LISTED:
        print(f"and {len(spans) - _LISTED:,} earlier ranges, which --json lists")


def _row(span: Restorable) -> tuple[str, str, str]:
    entries = f"{max(span.first_index, 0)} to {span.last_index}" if span.last_index >= 0 else "none"
    return "the beginning" if span.from_ms is None else when(span.from_ms), when(span.to_ms), entries


def _back_up(disk: Disk, target: str, driver: Any, show: Progress) -> Written:
    from openmessaging.broker.maintenance.last_backup import report_completed
    from openmessaging.storage.backup_series import write_cluster_backup, write_store_backup

    for attempt in range(1, _ATTEMPTS + 1):
        cluster = getattr(driver, "cluster", None)
        try:
            plan = driver.begin_backup()
            cluster = getattr(driver, "cluster", None) or cluster
            read = partial(driver.read_backup, plan.id)
            try:
                if cluster is None:
                    written, anew = write_store_backup(disk, target, plan, read, show)
                else:
                    written, anew = write_cluster_backup(disk, target, cluster.id, plan, read, show)
            except (OMSRuntimeException, OSError) as failure:
                # Or a backup that fails every minute would keep the store from ever freeing space.
                if not (
                    isinstance(failure, OMSTimeOutException)
                    or getattr(failure, "code", 0) == Code.SERVICE_NOT_AVAILABLE
                ):
                    with suppress(OMSRuntimeException):
                        driver.end_backup(plan.id)
                raise
            report_completed(read)
            driver.end_backup(plan.id)
            if anew and cluster is not None:
                click.echo("oms backup: a full copy, since this leader's log continues no earlier one", err=True)
            break
        except OMSRuntimeException:
            now = getattr(driver, "cluster", None)
            if cluster is None or attempt == _ATTEMPTS or (now is not None and now.term == cluster.term):
                raise
            click.echo("oms backup: the leader was lost; beginning again", err=True)
    return written


def when(time_ms: int) -> str:
    """Format a time for `--to`."""
    from datetime import datetime

    return datetime.fromtimestamp(time_ms / 1000).astimezone().isoformat(timespec="milliseconds")


@contextmanager
def bar(label: str) -> Iterator[Callable[[int, int], None]]:
    """Show a progress bar on a terminal. Yields a function to call with the bytes done and the total."""
    if not sys.stderr.isatty():
        yield lambda done, total: None  # noqa: ARG005 - nothing to show
        return
    from rich.console import Console
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn(label), BarColumn(), DownloadColumn(), TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task(label, total=None)
        yield lambda done, total: progress.update(task, total=max(total, 1), completed=done)
