"""`oms group`."""

from __future__ import annotations

import click

from openmessaging.cli.backlog import count_fields
from openmessaging.cli.options import confirm, connected, position, store_options, yes_option
from openmessaging.cli.output import as_time, counted, print_fields, print_json, print_result, print_table
from openmessaging.model.arguments.rate import per_second, rate_text
from openmessaging.model.spi import GroupInfo


@click.group("group")
def command() -> None:
    """List, describe, pause, limit, seek and delete consumer groups."""


@command.command("list")
@click.argument("queue", required=False)
@store_options
def list_groups(queue: str | None, url: str | None, as_json: bool) -> None:
    """List the groups of QUEUE, or of all queues."""
    with connected(url) as access_point:
        groups = access_point.resource_manager().list_groups(queue)
    if as_json:
        print_json(groups)
    else:
        rows = [
            (info.name, info.queue, info.lag, info.in_flight, info.retrying, as_time(info.oldest_ms), _state(info))
            for info in groups
        ]
        columns = ("group", "queue", "behind", "in flight", "retrying", "oldest", "state")
        shown = len(columns) if any(row[-1] for row in rows) else -1  # scripts read the table as it was without a state
        print_table(columns[:shown], [row[:shown] for row in rows])


@command.command("describe")
@click.argument("queue")
@click.argument("group")
@store_options
def describe(queue: str, group: str, url: str | None, as_json: bool) -> None:
    """Show the lag and the settings of GROUP of QUEUE, and where its messages went."""
    with connected(url) as access_point:
        info = access_point.resource_manager().describe_group(queue, group)
    if as_json:
        print_json(info)
        return
    config, backoff = info.config, info.config.backoff
    fields: dict[str, object] = {
        "group": info.name,
        "queue": info.queue,
        "behind": info.lag,
        "in flight": info.in_flight,
        "retrying": info.retrying,
        "expired": info.expired,
        "paused": "yes" if info.paused else "no",
        "rate limit": "none" if info.rate_limit is None else rate_text(info.rate_limit),
        "oldest": as_time(info.oldest_ms),
        "settled below": ", ".join(map(str, info.committed_offsets)),
        "dead letters": info.dead_letter_queue,
        "order": config.order,
        "filter": config.filter or "",
        "invisible time": f"{config.invisible_time:g} s",
        "deliveries": f"{backoff.max_delivery}, {backoff.initial:g} s apart and then {backoff.factor:g} times as long",
    }
    print_fields(fields | count_fields(info.counts))


@command.command("pause")
@click.argument("queue")
@click.argument("group")
@store_options
def pause(queue: str, group: str, url: str | None, as_json: bool) -> None:
    """Stop delivering to GROUP of QUEUE until it is resumed. The pause survives restarts.

    Producers can still send, and messages that consumers have already fetched are still handled.
    """
    with connected(url) as access_point:
        info = access_point.resource_manager().pause_group(queue, group)
    print_result(
        info, f"paused {info.name} of {info.queue}: {counted(info.in_flight, 'message')} still in flight", as_json
    )


@command.command("resume")
@click.argument("queue")
@click.argument("group")
@store_options
def resume(queue: str, group: str, url: str | None, as_json: bool) -> None:
    """Resume GROUP of QUEUE after a pause."""
    with connected(url) as access_point:
        info = access_point.resource_manager().resume_group(queue, group)
    print_result(info, f"resumed {info.name} of {info.queue}: {counted(info.lag, 'message')} behind", as_json)


@command.command("limit")
@click.argument("queue")
@click.argument("group")
@click.argument("rate")
@store_options
def limit(queue: str, group: str, rate: str, url: str | None, as_json: bool) -> None:
    """Limit the delivery rate of GROUP of QUEUE, over all its consumers. Retries count towards the limit.

    RATE is a number per second, a rate such as 50/s, 100/m, 10/h or 500/d, or `none` to remove the limit.
    """
    rate_limit = None if rate.lower() == "none" else per_second(rate)
    with connected(url) as access_point:
        info = access_point.resource_manager().limit_group(queue, group, rate_limit)
    what = "has no rate limit" if rate_limit is None else f"is limited to {rate_text(rate_limit)}"
    print_result(info, f"{info.name} of {info.queue} {what}", as_json)


@command.command("seek")
@click.argument("queue")
@click.argument("group")
@click.option(
    "--to",
    required=True,
    help="earliest, latest, offset:N, ts:MILLISECONDS, a time (2026-03-01T08:30), key:KEY or last-key:KEY.",
)
@click.option("--partition", type=click.IntRange(min=0), help="Move only this partition; with --to offset:N.")
@store_options
def seek(queue: str, group: str, to: str, partition: int | None, url: str | None, as_json: bool) -> None:
    """Move GROUP of QUEUE to a position. Messages in flight are released.

    key: finds the oldest message of a key, last-key: the newest. Both move only the partition of that key.
    """
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        manager.seek_group(queue, group, position(to) if partition is None else {partition: _offset(to)})
        info = manager.describe_group(queue, group)
    print_result(info, f"moved {info.name} of {info.queue} to {to}: {counted(info.lag, 'message')} behind", as_json)


@command.command("delete")
@click.argument("queue")
@click.argument("group")
@yes_option
@store_options
def delete(queue: str, group: str, yes: bool, url: str | None, as_json: bool) -> None:
    """Delete GROUP of QUEUE; its dead-letter queue stays."""
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        info = manager.describe_group(queue, group)
        confirm(f"Delete the group {info.name} of {info.queue}, {counted(info.lag, 'message')} behind?", yes)
        manager.delete_group(queue, group)
    if as_json:
        print_json({"queue": info.queue, "group": info.name, "deleted": True})
    else:
        print(f"deleted the group {info.name} of {info.queue}")


def _state(info: GroupInfo) -> str:
    if info.paused:
        return "paused"
    return "" if info.rate_limit is None else f"at most {rate_text(info.rate_limit)}"


def _offset(text: str) -> int:
    number = text.removeprefix("offset:")
    if not (number.isascii() and number.isdigit()):
        raise click.UsageError("With --partition, give --to offset:N.")
    return int(number)
