"""`oms mirror`: copy queues from one messaging system to another."""

from __future__ import annotations

import asyncio
import hashlib
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import click

from openmessaging.cli.options import confirm, connection, json_option, position, user_data, yes_option
from openmessaging.cli.output import counted, print_result
from openmessaging.mirror.mirror import Mirror
from openmessaging.mirror.plan import Plan
from openmessaging.model.arguments.url_options import with_options
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.access_point import connect
from openmessaging.runtime.drivers import resolve
from openmessaging.runtime.positions import as_text
from openmessaging.system.signals import StopSignals


@click.command("mirror")
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO")
@click.option(
    "--queues",
    multiple=True,
    metavar="QUEUE",
    help="Queue to copy; may be repeated. Default: all queues in the namespace.",
)
@click.option(
    "--once/--follow",
    default=True,
    help="Copy the messages that exist now (the default), or copy new ones too until Ctrl-C.",
)
@click.option(
    "--from",
    "start",
    default="earliest",
    metavar="POSITION",
    help="Where to begin in queues that are new to this mirror: earliest, latest, offset:N or a time.",
)
@click.option(
    "--name", help="Name under which progress is stored; a new name starts over. Default: derived from both URLs."
)
@click.option(
    "--state",
    type=click.Path(dir_okay=False, path_type=Path),
    help="File for positions if TO cannot store them. Default: in the user's data directory.",
)
@yes_option
@json_option
def command(
    source: str,
    target: str,
    queues: tuple[str, ...],
    once: bool,
    start: str,
    name: str | None,
    state: Path | None,
    yes: bool,
    as_json: bool,
) -> None:
    """Copy queues from one messaging system to another.

    FROM and TO are directories or URLs, such as ./orders and kafka://HOST.

    Messages keep their ids, times, keys, properties, headers and order. Before it begins, the command lists what TO
    cannot represent. Run the same command again to resume, even after a crash.
    """
    begin = as_text(position(start))
    copied, said = asyncio.run(_mirror(source, target, queues, not once, begin, name, state, yes))
    print_result({"copied": copied, "losses": said}, f"copied {counted(copied, 'message')}", as_json)


def _identity(where: str) -> str:
    """The URL from which a mirror's default name is derived.

    `./orders` in two working directories must not share positions, and `orders/` must resume those of `./orders`.
    A full `oms:` URL counts as written, because existing positions are stored under it. Of its options, only
    those count that lead to other queues.
    """
    # With a key, the NAME of `nats://NAME@HOST` is not taken for a token, and so stays in the URL.
    point = resolve(where, {"ACCOUNT_KEY": "unused"})
    if point.driver == "embedded" and point.url != where:
        return f"oms:embedded://{os.path.abspath(point.path or '')}"
    if point.driver == "postgresql":  # its URLs may leave any part to the environment
        schema = str(point.options.get("schema", "public"))
        return f"postgresql:{sorted(point.addresses)}/{point.region or point.account_id}/{schema}/{point.namespace}"
    places = {name: value for name, value in point.options.items() if name in ("database", "vhost")}
    return with_options(point.url.partition("?")[0], places) if point.query else point.url


async def _mirror(
    source: str,
    target: str,
    queues: tuple[str, ...],
    follow: bool,
    start: str,
    name: str | None,
    state: Path | None,
    yes: bool,
) -> tuple[int, list[str]]:
    digest = hashlib.sha256(f"{_identity(source)} {_identity(target)}".encode()).hexdigest()[:12]
    here, ours, _ = connection(source, False)
    there, theirs, _ = connection(target, True)
    async with connect(here, ours) as begin, connect(there, theirs) as end:
        # A target that has the positions keeps mirrors of one name apart, so their files must be apart too.
        in_target = Capability.BROWSE in begin.capabilities and Capability.UNIQUE in end.capabilities
        stem = f"{name}.{digest}" if name and in_target else name or digest
        state = state or user_data() / "mirrors" / f"{stem}.json"
        mirror = Mirror(begin, end, name=name or digest, state=state, start=start, follow=follow)
        plan = await mirror.plan(queues)
        if not plan.is_lossless:
            for line in losses(plan):
                click.echo(line, err=True)
            await asyncio.to_thread(confirm, "Copy anyway?", yes)
        copied = 0
        with _bars(plan) as show:

            def count(queue: str, more: int) -> None:
                nonlocal copied
                copied += more
                show(queue, more)

            running = asyncio.ensure_future(mirror.run(plan, count))
            if follow:
                with StopSignals() as signals, suppress(asyncio.CancelledError):
                    stopped = asyncio.ensure_future(signals.came.wait())
                    stopped.add_done_callback(lambda _: running.cancel())
                    await running
            else:
                await running
        return copied, losses(plan)


def losses(plan: Plan) -> list[str]:
    """Describe the features that the target cannot represent."""
    lines = [f"TO: {text}" for text in plan.losses]
    return lines + [f"{step.queue}: {text}" for step in plan.steps for text in step.losses]


@contextmanager
def _bars(plan: Plan) -> Iterator[Callable[[str, int], object]]:
    """A bar per queue on a terminal."""
    if not sys.stderr.isatty():
        yield lambda *_: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True)) as progress:
        tasks = {step.queue: progress.add_task(step.queue, total=step.source.messages or None) for step in plan.steps}
        yield lambda queue, more: progress.advance(tasks[queue], more)
