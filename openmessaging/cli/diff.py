"""`oms diff`: compare queues of two messaging systems."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import click

from openmessaging.cli.options import connection, json_option
from openmessaging.cli.output import counting, print_json, print_table
from openmessaging.mirror.diff import Difference, compare
from openmessaging.runtime.aio.access_point import connect

DIFFERENT = 4
"""Exit code, see `oms --help`."""


@click.command("diff")
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO")
@click.option(
    "--queues",
    multiple=True,
    metavar="QUEUE",
    help="Queue to compare; may be repeated. Default: all queues in FROM's namespace.",
)
@json_option
def command(source: str, target: str, queues: tuple[str, ...], as_json: bool) -> int:
    """Compare queues of two messaging systems.

    FROM and TO are directories or URLs, such as ./orders and kafka://HOST.

    The command counts and lists the messages that are missing, extra, duplicated or changed in TO. It also lists the
    keys whose messages are in a different order. The exit code is 4 when something differs. Positions, store times and
    delivery counts are not compared.
    """
    with counting("read") as count:
        found = asyncio.run(_compare(source, target, queues, count))
    if as_json:
        print_json(found)
    else:
        _print(found)
    return 0 if all(each.is_none for each in found) else DIFFERENT


async def _compare(
    source: str, target: str, queues: tuple[str, ...], count: Callable[[int], object]
) -> list[Difference]:
    here, ours, _ = connection(source, False)
    there, theirs, _ = connection(target, False)
    async with connect(here, ours) as begin, connect(there, theirs) as end:
        names = queues or sorted(await begin.resource_manager().list_queues())
        return [await compare(begin, end, queue, count) for queue in names]


def _print(found: list[Difference]) -> None:
    columns = ("queue", "from", "to", "missing", "extra", "repeated", "changed", "reordered")
    rows = [
        (each.queue, each.source, each.target, each.missing, each.extra, each.repeated, each.changed, each.reordered)
        for each in found
    ]
    print_table(columns, rows)
    for each in found:
        for kind, examples in each.examples.items():
            for example in examples:
                print(f"{each.queue}: {kind} {example}")
