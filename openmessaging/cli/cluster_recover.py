"""`oms cluster recover`."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Sequence
from contextlib import ExitStack

import click
import msgspec

from openmessaging.cli.options import confirm, connection, json_option, yes_option
from openmessaging.cli.output import escape_controls, print_json, print_table
from openmessaging.drivers.oms.admin import ClusterAdmin
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument
from openmessaging.runtime.drivers import resolve
from openmessaging.wire.cluster import ClusterStatus

_DIRECTORY = click.Path(exists=True, file_okay=False)


class Copy(msgspec.Struct, frozen=True, rename="camel"):
    """A node's log, in a directory or as the running node reports it."""

    node: str
    directory: str | None
    cluster_id: str
    last_term: int | None
    """None from a running node of release 0.2.0."""
    last_index: int
    size_bytes: int | None = None
    serving: bool = False
    damaged_index: int | None = None
    """The first damaged entry in a directory."""


@click.command("recover")
@click.argument("directory", type=_DIRECTORY)
@click.option(
    "--compare",
    multiple=True,
    type=_DIRECTORY,
    metavar="DIR",
    help="The directory of another surviving node; may be repeated.",
)
@click.option(
    "--url", envvar="OMS_URL", metavar="URL", help="Also compare with the running nodes at this URL.  [env: OMS_URL]"
)
@click.option("--dry-run", is_flag=True, help="Only show and compare the logs.")
@click.option("--force", is_flag=True, help="Recover even if another node has a newer log or is the leader.")
@yes_option
@json_option
def recover(
    directory: str, compare: tuple[str, ...], url: str | None, dry_run: bool, force: bool, yes: bool, as_json: bool
) -> None:
    """Make the stopped node in DIRECTORY the only member, after a majority was lost for good.

    Confirmed messages that had not reached this node are lost, so choose the surviving node with the highest last term.
    If several have that term, choose the one with the highest last index. The command refuses a log that is empty,
    damaged, or behind a log that it is compared with. The former members can join again only with new directories.
    """
    from openmessaging.ledger import recovery
    from openmessaging.storage.lock import StoreLock
    from openmessaging.system.disk import SystemDisk

    disk = SystemDisk()
    with ExitStack() as locks:
        held = {}
        for path in {os.path.realpath(each): each for each in reversed((directory, *compare))}.values():
            locks.callback(StoreLock.acquire(os.path.realpath(path)).release)
            held[path] = recovery.inspect(disk, path)
        copies = {
            path: Copy(
                each.node,
                path,
                each.cluster_id,
                each.last_term,
                each.last_index,
                each.size_bytes,
                damaged_index=each.damaged_index,
            )
            for path, each in held.items()
        }
        chosen = copies.pop(directory)
        others = [*reversed(copies.values()), *_running(url, held[directory].cluster, force)]
        compared = {each.node for each in (chosen, *others) if _comparable(each, chosen) or each.last_index < 0}
        unseen = sorted(set(held[directory].members) - compared)
        if not as_json:
            _show([chosen, *others], unseen)
        check_choice(chosen, [] if force else others)
        if not dry_run:
            confirm("Messages that only the other nodes have will be lost. Are those nodes gone for good?", yes)
            recovery.recover(disk, directory, random.SystemRandom())
    if as_json:
        print_json({"store": directory, "recovered": not dry_run, "logs": [chosen, *others], "notCompared": unseen})
    elif not dry_run:
        print(f"{directory} is now the only member; start it as before, then add empty nodes with `oms cluster add`")
        print("never start the former members with their old stores: together they would be a second cluster")


def check_choice(chosen: Copy, others: Sequence[Copy]) -> None:
    """Raise OMSRuntimeException (`Code.BAD_PARAMETER`) if recovering from a log would lose what another has (Raft
    paper, 5.4.1)."""
    from openmessaging.ledger.recovery import repair_step

    if chosen.last_index < 0:
        raise bad_argument(f"{chosen.directory} holds no entries", next_step="Name the directory of a survivor")
    for each in others:
        if each.serving:
            step = f"To bring node {chosen.node} back, start it; see `oms cluster status`. --force splits the cluster"
            raise bad_argument(f"node {each.node} leads, so the cluster needs no recovery", next_step=step)
        if each.directory and each.last_index >= 0 and not _comparable(each, chosen):
            reason = f"{each.directory} belongs to another cluster, or one of the two was recovered before"
            raise bad_argument(reason, next_step="Check the directories; their logs cannot be compared")
    best = max((each for each in (chosen, *others) if _comparable(each, chosen)), key=_rank)
    if best is chosen and chosen.damaged_index is None:
        return
    instead = best.directory or f"the directory of node {best.node}, after stopping it"
    step = f"Recover {instead}" if best.damaged_index is None else repair_step(instead)
    if chosen.damaged_index is not None:
        reason = f"{chosen.directory} is damaged at entry {chosen.damaged_index}"
    else:
        reason = (
            f"node {best.node} has more: its log ends in term {best.last_term} at index {best.last_index}, and that "
            f"of node {chosen.node} in term {chosen.last_term} at index {chosen.last_index}"
        )
        step += "; --force accepts the loss of the newer entries"
    raise bad_argument(reason, next_step=step)


def _rank(copy: Copy) -> tuple[int, int, bool]:
    return copy.last_term or 0, copy.last_index, copy.damaged_index is None


def _comparable(copy: Copy, chosen: Copy) -> bool:
    return copy.cluster_id == chosen.cluster_id and copy.last_term is not None


def _running(url: str | None, cluster: str, force: bool) -> list[Copy]:
    """The logs of the cluster's nodes that answer at a URL."""
    if not url or resolve(url).driver not in ("oms", "http", "https"):
        return []

    async def ask() -> list[ClusterStatus]:
        async with ClusterAdmin(*connection(url, create=True)[:2]) as admin:
            return await admin.statuses()

    try:
        views = asyncio.run(ask())
    except OMSRuntimeException as failure:
        no_nodes = failure.code == Code.CANNOT_BUILD_AN_ACCESS_POINT or failure.field == "url"  # or a single server
        if not (no_nodes or force):
            raise
        click.echo(escape_controls(f"no running node was compared: {failure.reason}"), err=True)
        return []
    return [
        Copy(each.node, None, each.cluster_id, each.last_term, each.last_index, serving=each.serving)
        for each in views
        if each.cluster == cluster
    ]


def _show(copies: Sequence[Copy], unseen: Sequence[str]) -> None:
    rows = [
        (each.node, each.directory or "(running)", each.cluster_id, each.last_term, each.last_index, each.size_bytes)
        for each in copies
    ]
    print_table(("node", "directory", "cluster id", "last term", "last index", "bytes"), rows)
    for each in copies:
        if each.damaged_index is not None:
            print(
                escape_controls(f"{each.directory} is damaged at entry {each.damaged_index}; later entries are counted")
            )
    if unseen:
        step = "If one of them has survived, run this with --dry-run on its directory first"
        print(escape_controls(f"not compared: {', '.join(unseen)}. {step}"))
