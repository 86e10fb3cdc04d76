"""`oms cluster status`."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

import click
from msgspec import to_builtins

from openmessaging.cli.failure import FAILED
from openmessaging.cli.options import connection, duration, json_option
from openmessaging.cli.output import escape_controls, print_json, print_table
from openmessaging.drivers.oms.admin import SLOW_NODE, ClusterAdmin
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.wire.cluster import ClusterStatus, MemberStatus

if TYPE_CHECKING:
    from openmessaging.server.cluster.verdict import Verdict

_POLL_INTERVAL = 0.25
_CHECK_WAIT = 10.0
"""Seconds to wait for the nodes to check their links and disks."""
_COLUMNS = "node", "role", "state", "lag", "lag bytes", "last term", "last index", "address", "version"
url_option = click.option(
    "--url", envvar="OMS_URL", metavar="URL", help="Any of the nodes: oms://HOST:PORT,…  [env: OMS_URL]"
)


@click.command("status")
@click.option(
    "--wait", type=duration, default="0s", help="Wait up to this long for the cluster to become healthy (exit code 0)."
)
@url_option
@json_option
def status(wait: float, url: str | None, as_json: bool) -> int:
    """Show the nodes, what is wrong, and which of them may be stopped.

    The exit code is 0 if any one node may be stopped, and 1 otherwise. Warnings do not change the exit code.

    A node may be stopped when the cluster has three or more voters and its leader commits. Every member must be ready
    and up to date, and able to write to its disk and to connect to every other member. Clocks, certificates and users
    must also pass their checks.
    """
    where, attributes, _ = connection(url, create=True)
    views, judged = asyncio.run(_ask(ClusterAdmin(where, attributes, slow_node=max(wait, SLOW_NODE)), wait))
    best, nodes = views[0], {each.node: each for each in reversed(views)}
    if as_json:
        problems = [each.text for each in judged.findings if not each.warning]
        versions = {node: each.version for node, each in nodes.items()}
        whole = {"problems": problems, "findings": judged.findings, "mayStop": judged.may_stop}
        print_json({**to_builtins(best), **whole, "versions": versions, "nodes": nodes})
        return 0 if judged.safe else FAILED
    leader = f"node {best.leader} leads" if best.leader else "no leader"
    print(escape_controls(f"cluster {best.cluster}: {leader} in term {best.term}"))
    print_table(_COLUMNS, [_row(each, nodes.get(each.node), best) for each in best.members])
    for each in judged.findings:
        print(escape_controls(f"{'warning' if each.warning else 'problem'}: {each.text}. {each.next_step}"))
    if judged.safe:
        print("any one node may be stopped")
        return 0
    spare = " or ".join(judged.may_stop)
    print(escape_controls(f"the cluster would go on without node {spare}") if spare else "do not stop a node")
    return FAILED


async def _ask(admin: ClusterAdmin, wait: float) -> tuple[list[ClusterStatus], Verdict]:
    """Ask until the nodes have made the checks that the first question starts, and `wait` is over."""
    from openmessaging.server.cluster.verdict import verdict

    began = time.monotonic()
    async with admin:
        while True:
            try:
                views = await admin.statuses()
            except OMSRuntimeException as failure:
                if failure.code != Code.CANNOT_BUILD_AN_ACCESS_POINT or time.monotonic() - began >= wait:
                    raise
            else:
                elapsed = time.monotonic() - began
                judged = verdict(views, admin.denied_by, min(elapsed, _CHECK_WAIT))
                checking = elapsed < _CHECK_WAIT and any(each.kind == "unchecked" for each in judged.findings)
                if judged.safe or (elapsed >= wait and not checking):
                    return views, judged
            await asyncio.sleep(_POLL_INTERVAL)


def _row(member: MemberStatus, own: ClusterStatus | None, best: ClusterStatus) -> tuple[object, ...]:
    last = (own.last_term, own.last_index) if own else (None, None)
    lag = member.lag, best.lag_bytes.get(member.node)
    return member.node, member.role, _state(member, own), *lag, *last, member.tcp, own and own.version


def _state(member: MemberStatus, own: ClusterStatus | None) -> str:
    if member.installing:
        return "receiving a snapshot"
    if own is not None and own.role in ("joining", "failed"):
        return "empty" if own.role == "joining" and own.last_index < 0 else own.role
    return "up" if (own is not None if member.reachable is None else member.reachable) else "no answer"
