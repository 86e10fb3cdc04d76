"""`oms dead-letter`."""

from __future__ import annotations

import click

from openmessaging.cli.failure import NOTHING
from openmessaging.cli.line import to_line
from openmessaging.cli.options import connected, quoted, store_options
from openmessaging.cli.output import as_text, as_time, counting, escape_controls, print_fields, print_json, print_table
from openmessaging.model.dead_letter import TRACEBACK
from openmessaging.runtime.positions import choice
from openmessaging.runtime.threads.admin.dead_letters import dead_letter_queue


@click.group("dead-letter")
def command() -> None:
    """List, show and redrive dead letters: messages that failed too often."""


@command.command("list")
@click.argument("queue")
@click.argument("group")
@store_options
def list_letters(queue: str, group: str, url: str | None, as_json: bool) -> None:
    """List the dead letters of GROUP of QUEUE that were not sent back, the oldest first."""
    with connected(url) as access_point:
        found = access_point.resource_manager().dead_letters(queue, group)
    if as_json:
        for message in found:
            print_json(to_line(message))
        return
    rows = [
        (
            message.message_id,
            as_time(_number(message.properties.get("dead-letter.time"))),
            message.properties.get("dead-letter.delivery-count"),
            message.message_key,
            message.properties.get("dead-letter.reason"),
        )
        for message in found
    ]
    print_table(("message id", "time", "deliveries", "key", "reason"), rows)


@command.command("show")
@click.argument("queue")
@click.argument("group")
@click.argument("message_id")
@store_options
@click.pass_context
def show(ctx: click.Context, queue: str, group: str, message_id: str, url: str | None, as_json: bool) -> None:
    """Show one dead letter of GROUP of QUEUE with properties, body and traceback; exit code 3 if it is missing."""
    with connected(url) as access_point:
        found = access_point.resource_manager().dead_letters(queue, group)
        message = next((each for each in found if each.message_id == message_id), None)
    if message is None:
        click.echo(f"no dead letter of {group} of {queue} has the id {message_id}", err=True)
        ctx.exit(NOTHING)
    if as_json:
        print_json(to_line(message))
        return
    fields: dict[str, object] = {"message id": message.message_id, "key": message.message_key}
    fields |= dict(message.properties.items())
    traceback = str(fields.pop(TRACEBACK, ""))
    print_fields({**fields, "body": as_text(message.data)})
    if traceback:
        print("traceback")
        for line in traceback.splitlines():
            print(f"  {escape_controls(line)}")


@command.command("redrive")
@click.argument("queue")
@click.argument("group")
@click.option("--to", metavar="QUEUE", help="Send them to this queue instead, for all its groups.")
@click.option(
    "--where",
    metavar="SQL",
    callback=quoted,
    help="Only dead letters that match, such as \"price > 5 AND color = 'red'\".",
)
@click.option("--rate", type=click.FloatRange(min=0, min_open=True), help="Maximum messages per second.")
@click.option("--limit", "--max", type=click.IntRange(min=1), help="Maximum number of messages, oldest first.")
@click.option(
    "--max-redrives",
    type=click.IntRange(min=1),
    default=3,
    show_default=True,
    help="Skip messages that were already redriven this many times.",
)
@click.option("--dry-run", is_flag=True, help="Only count them.")
@store_options
def redrive(
    queue: str,
    group: str,
    to: str | None,
    where: str | None,
    rate: float | None,
    limit: int | None,
    max_redrives: int,
    dry_run: bool,
    url: str | None,
    as_json: bool,
) -> None:
    """Send the dead letters of GROUP of QUEUE back to that group. Other groups do not get them again.

    The messages keep their id, key and body, and lose the properties that describe the failure. The property
    dead-letter.redrives counts how often a message was sent back. A message of unknown origin stays in the dead-letter
    queue.

    With `prepared` as GROUP, it delivers the prepared messages that were given up, to all groups.

    No message is lost if the command crashes. On Kafka and the other external systems, a crash may duplicate a few
    messages, and groups that do not use this library get the messages again.
    """
    chosen = choice(where)
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        if dry_run:
            found = manager.dead_letters(queue, group)
            matched = sum(map(chosen, found))
            count, there, stay = matched if limit is None else min(matched, limit), len(found), []
        else:
            with counting("sent back") as advance:
                report = manager.redrive(
                    queue,
                    group,
                    to=to,
                    where=chosen,
                    rate=rate,
                    limit=limit,
                    max_redrives=max_redrives,
                    progress=advance,
                )
            count, there, stay = report.redriven, report.found, report.refused
        name = dead_letter_queue(access_point.get_driver(), access_point.full(queue), group)
    if as_json:
        print_json({"queue": name, "redriven": 0 if dry_run else count, "found": there, "refused": stay})
        return
    print(f"{count:,} of {there:,} dead letters {'would be' if dry_run else 'were'} sent back")
    for each in stay:
        click.echo(f"offset {each.offset} stays: {each.reason}", err=True)


def _number(value: object) -> int | None:
    return value if isinstance(value, int) else None
