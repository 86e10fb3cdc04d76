"""`oms schedule`."""

from __future__ import annotations

from typing import Any

import click

from openmessaging.cli.options import confirm, connected, duration, moment, store_options, yes_option
from openmessaging.cli.output import as_time, counted, print_fields, print_json, print_result, print_table
from openmessaging.model.driver.schedule import ScheduleInfo


@click.group("schedule")
def command() -> None:
    """Manage schedules, which send messages at intervals or by a cron expression.

    Messages are sent while a program has the store open. Messages that came due while the store was closed are sent
    when it is opened again. On PostgreSQL and Redis, messages are sent by a running worker that has tasks, schedules or
    emulate=schedule. On RabbitMQ, Kafka, NATS and Pulsar, these commands manage the schedules of apps, and only
    `create` needs emulate=schedule.
    """


@command.command("create")
@click.argument("name")
@click.argument("queue")
@click.argument("body", default="")
@click.option("--every", type=duration, metavar="TIME", help="Time between two messages, such as 90s, 10m or 1h30m.")
@click.option(
    "--growth", type=float, metavar="FACTOR", help="With --every: factor by which the time between messages grows."
)
@click.option("--cron", metavar="FIELDS", help="Minute, hour, day of month, month, day of week: '30 8 * * MON-FRI'.")
@click.option("--zone", default="UTC", show_default=True, help="Time zone of --cron, such as Europe/Berlin.")
@click.option(
    "--start", type=moment, metavar="WHEN", help="Time of the first message with --every; earliest time with --cron."
)
@click.option("--end", type=moment, metavar="WHEN", help="End of the schedule.")
@click.option("--count", type=click.IntRange(min=1), help="Number of messages after which the schedule ends.")
@click.option(
    "--catch-up", default=1_000, show_default=True, type=click.IntRange(1, 10_000),
    help="Maximum number of missed messages to send late. The newest are sent.",
)  # fmt: skip
@click.option("--key", help="Message key. Messages with the same key keep their order.")
@click.option("--priority", type=click.IntRange(1, 10), help="Higher priorities are delivered first. Default: 5.")
@click.option("--replace", is_flag=True, help="Replace an existing schedule with this name.")
@store_options
def create(name: str, queue: str, body: str, key: str | None, url: str | None, as_json: bool, **options: Any) -> None:
    """Create the schedule NAME, which sends a message with BODY to QUEUE regularly.

    \b
    oms schedule create heartbeat beats ping --every 30s
    oms schedule create report reports --cron "0 6 * * MON" --zone Europe/Berlin
    """
    if (options["every"] is None) == (options["cron"] is None):
        raise click.UsageError("Give --every or --cron.")
    with connected(url, create=True) as access_point:
        info = access_point.resource_manager().create_schedule(
            name, queue, body.encode(errors="surrogateescape"), message_key=key, **options
        )
        if access_point.get_driver().clients_send_schedules:
            click.echo("It is sent while a worker runs that has tasks, schedules or emulate=schedule.", err=True)
    print_result(info, f"{info.name} sends to {info.queue} {_rule(info)}, next at {as_time(info.next_ms)}", as_json)


@command.command("list")
@store_options
def list_schedules(url: str | None, as_json: bool) -> None:
    """List all schedules."""
    with connected(url, schedules=True) as access_point:
        found = access_point.resource_manager().list_schedules()
    if as_json:
        print_json(found)
    else:
        rows = [(info.name, info.queue, _rule(info), _state(info), info.sent) for info in found]
        print_table(("schedule", "queue", "when", "next", "sent"), rows)
        for info in found:
            if info.problem:
                click.echo(f"{info.name}: {info.problem}", err=True)


@command.command("show")
@click.argument("name")
@store_options
def show(name: str, url: str | None, as_json: bool) -> None:
    """Show when the schedule NAME sends next, and what it has sent."""
    with connected(url, schedules=True) as access_point:
        info = access_point.resource_manager().describe_schedule(name)
    if as_json:
        print_json(info)
        return
    fields: dict[str, object] = {
        "schedule": info.name,
        "queue": info.queue,
        "when": _rule(info),
        "next": _state(info),
        "sent": info.sent if info.count is None else f"{info.sent:,} of {info.count:,}",
        "end": as_time(info.end_ms) or "none",
        "catch up": info.catch_up,
        "left out": f"until {as_time(info.left_out_ms)}" if info.left_out_ms else "",
        "problem": info.problem,
    }
    print_fields({label: value for label, value in fields.items() if value not in ("", None)})


@command.command("pause")
@click.argument("name")
@store_options
def pause(name: str, url: str | None, as_json: bool) -> None:
    """Pause the schedule NAME until it is resumed."""
    with connected(url, schedules=True) as access_point:
        info = access_point.resource_manager().pause_schedule(name)
    print_result(info, f"paused {info.name}", as_json)


@command.command("resume")
@click.argument("name")
@store_options
def resume(name: str, url: str | None, as_json: bool) -> None:
    """Resume the schedule NAME. Messages that were due during the pause are not sent."""
    with connected(url, schedules=True) as access_point:
        info = access_point.resource_manager().resume_schedule(name)
    print_result(info, f"{info.name} goes on, {_state(info)}", as_json)


@command.command("delete")
@click.argument("name")
@yes_option
@store_options
def delete(name: str, yes: bool, url: str | None, as_json: bool) -> None:
    """Delete the schedule NAME; messages that it sent stay."""
    with connected(url, schedules=True) as access_point:
        manager = access_point.resource_manager()
        info = manager.describe_schedule(name)
        confirm(f"Delete the schedule {info.name} ({_rule(info)}, {counted(info.sent, 'message')} sent)?", yes)
        manager.delete_schedule(name)
    print_result({"schedule": info.name, "deleted": True}, f"deleted the schedule {info.name}", as_json)


def _rule(info: ScheduleInfo) -> str:
    if info.every is not None:
        grows = f", each step {info.growth:g} times the last" if info.growth else ""
        return f"every {info.every:g} s{grows}"
    return f"at {info.cron} ({info.zone})"


def _state(info: ScheduleInfo) -> str:
    if info.paused:
        return "paused"
    return as_time(info.next_ms) if info.next_ms else "over"
