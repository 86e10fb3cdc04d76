"""`oms delayed`."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import click

from openmessaging.cli.failure import NOTHING
from openmessaging.cli.options import connected, duration, moment, store_options, warn_if_past
from openmessaging.cli.output import as_time, print_json, print_result, print_table


@click.group("delayed")
def command() -> None:
    """List, cancel and reschedule messages that are not due yet."""


@command.command("list")
@click.argument("queue")
@click.option(
    "--max", "maximum", default=100, show_default=True, type=click.IntRange(min=1), help="Maximum number of messages."
)
@store_options
def list_delayed(queue: str, maximum: int, url: str | None, as_json: bool) -> None:
    """List messages of QUEUE that are not due yet."""
    with connected(url) as access_point:
        found = access_point.resource_manager().list_delayed(queue, maximum)
    if as_json:
        print_json(found)
    else:
        rows = [(each.message_id, as_time(each.due_ms), each.message_key, each.size_bytes) for each in found]
        print_table(("message id", "due", "key", "bytes"), rows)


@command.command("cancel")
@click.argument("queue")
@click.argument("ids", metavar="MESSAGE_ID", nargs=-1, required=True)
@store_options
def cancel(queue: str, ids: tuple[str, ...], url: str | None, as_json: bool) -> None:
    """Cancel delayed messages of QUEUE, so that they are never delivered.

    The exit code is 3 when one of them was already due, cancelled, or does not exist.
    """
    with connected(url) as access_point, access_point.create_producer() as producer:
        done = [(message_id, producer.cancel(queue, message_id)) for message_id in ids]
    _report(done, "cancelled", as_json)


@command.command("reschedule")
@click.argument("queue")
@click.argument("ids", metavar="MESSAGE_ID", nargs=-1, required=True)
@click.option(
    "--delay", type=duration, metavar="TIME", help="Deliver after this time from now, such as 90s, 10m or 1h30m."
)
@click.option("--at", "deliver_at", type=moment, metavar="WHEN", help="Deliver at this time, such as 2026-03-01T08:30.")
@store_options
def reschedule(
    queue: str, ids: tuple[str, ...], delay: float | None, deliver_at: datetime | None, url: str | None, as_json: bool
) -> None:
    """Change when delayed messages of QUEUE are delivered. Exit codes are those of `cancel`."""
    if (delay is None) == (deliver_at is None):
        raise click.UsageError("Give --delay or --at.")
    warn_if_past(deliver_at)
    with connected(url) as access_point, access_point.create_producer() as producer:
        done = [
            (message_id, producer.reschedule(queue, message_id, delay=delay, deliver_at=deliver_at))
            for message_id in ids
        ]
    _report(done, "rescheduled", as_json)


def _report(done: list[tuple[str, bool]], verb: str, as_json: bool) -> None:
    """Print the result for each message."""
    for message_id, well in done:
        document: dict[str, Any] = {"message_id": message_id, verb: well}
        print_result(document, f"{verb} {message_id}" if well else f"too late: no message {message_id} waits", as_json)
    if not all(well for _, well in done):
        click.get_current_context().exit(NOTHING)
