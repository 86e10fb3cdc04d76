"""`oms cluster`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

import click

from openmessaging.cli.cluster_recover import recover
from openmessaging.cli.cluster_status import status, url_option
from openmessaging.cli.options import connection, duration, json_option
from openmessaging.cli.output import counted, escape_controls, print_result
from openmessaging.drivers.oms.admin import ClusterAdmin
from openmessaging.model.errors import Code, error
from openmessaging.wire.cluster import ClusterStatus

_POLL_INTERVAL = 0.5
"""Seconds between looks at a learner's progress."""


@click.group("cluster")
def command() -> None:
    """Show the nodes of a cluster, add and remove them, and move the leadership."""


command.add_command(status)
command.add_command(recover)


@command.command("transfer")
@click.argument("node", required=False)
@url_option
@json_option
def transfer(node: str | None, url: str | None, as_json: bool) -> None:
    """Make NODE the leader. Without NODE, choose the most up-to-date follower."""
    after = _run(url, lambda admin: admin.transfer(node))
    _report(after, as_json, f"node {after.leader} leads" if after.leader else "an election is running")


@command.command("add")
@click.argument("node")
@click.option("--cluster", "file", required=True, metavar="FILE", help="A cluster file with the node's addresses.")
@click.option(
    "--timeout",
    type=duration,
    default="30s",
    show_default=True,
    help="Stop waiting if the node does not answer within this time.",
)
@url_option
@json_option
def add(node: str, file: str, timeout: float, url: str | None, as_json: bool) -> None:
    """Add NODE, and wait until it has caught up and votes.

    Start the node first, with an empty store. It continues to catch up if this command is interrupted.
    """
    from openmessaging.server.cluster.file import read_cluster_file

    at = read_cluster_file(file).addresses_of(node)

    async def add_and_wait(admin: ClusterAdmin) -> ClusterStatus:
        now, shown, heard = await admin.add(node, at.peer, at.tcp, at.http), "", time.monotonic()
        while True:
            member = next((each for each in now.members if each.node == node), None)
            if member is not None and member.role != "learner":
                return now
            dialled = member.peer if member else at.peer
            if member is not None and member.reachable:
                heard = time.monotonic()
                lacks = "answers" if member.lag is None else f"lacks {counted(member.lag, 'entry', 'entries')}"
                progress = "is receiving a snapshot" if member.installing else lacks
            elif time.monotonic() - heard < timeout:
                progress = f"has not answered yet at {dialled}"
            else:
                step = f"Start it or read its log; it votes once it has caught up. To undo: oms cluster remove {node}"
                if dialled != at.peer:
                    step = f"Write {at.peer} into the cluster file of every node; they read it again by themselves"
                raise error(
                    Code.REQUEST_TIMEOUT, f"node {node} is a learner, but does not answer at {dialled}", next_step=step
                )
            if progress != shown and not as_json:
                click.echo(f"node {node} {progress}", err=True)
            await asyncio.sleep(_POLL_INTERVAL)
            now, shown = await admin.status(), progress

    _report(_run(url, add_and_wait), as_json, f"node {node} has caught up and votes")


@command.command("remove")
@click.argument("node")
@url_option
@json_option
def remove(node: str, url: str | None, as_json: bool) -> None:
    """Remove NODE, whether it is running or not. The command fails if no running majority would remain."""
    after = _run(url, lambda admin: admin.remove(node))
    _report(after, as_json, f"node {node} is removed; stop it, and delete it from the cluster file")


def _run[T](url: str | None, work: Callable[[ClusterAdmin], Awaitable[T]]) -> T:
    where, attributes, _ = connection(url, create=True)

    async def connected() -> T:
        async with ClusterAdmin(where, attributes) as admin:
            return await work(admin)

    return asyncio.run(connected())


def _report(after: ClusterStatus, as_json: bool, text: str) -> None:
    print_result(after, escape_controls(text), as_json)
