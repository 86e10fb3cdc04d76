"""`oms queue`."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import click

from openmessaging import blocking as oms
from openmessaging.cli.backlog import (
    backlog_fields,
    count_fields,
    given_limits,
    max_backlog_bytes_option,
    max_backlog_option,
)
from openmessaging.cli.failure import NOTHING
from openmessaging.cli.line import to_line
from openmessaging.cli.options import confirm, connected, position, quoted, store_options, yes_option
from openmessaging.cli.output import (
    as_text,
    counted,
    escape_controls,
    print_fields,
    print_json,
    print_result,
    print_table,
)
from openmessaging.model.arguments.url_options import typed
from openmessaging.model.driver.replay import CopyInfo
from openmessaging.model.driver.settings import NATIVE_SETTINGS
from openmessaging.model.spi import QueueInfo
from openmessaging.runtime.drivers import BUILT_IN, resolve


@click.group("queue")
def command() -> None:
    """Create, inspect, change, copy and delete queues."""


def settings_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options for a queue's settings, in the order of this list; those not given are None."""
    options = [
        max_backlog_option,
        max_backlog_bytes_option,
        click.option(
            "--retention",
            type=click.Choice(["consumed", "keep"]),
            help="Delete messages once all groups acknowledged them (`consumed`, the default), or by age and size.",
        ),
        click.option(
            "--retention-age", type=click.FloatRange(min=0), help="Seconds after which a message may be deleted."
        ),
        click.option(
            "--retention-bytes",
            type=click.IntRange(min=0),
            help="Bytes per partition beyond which the oldest messages may be deleted, even if they were not consumed.",
        ),
        click.option(
            "--compact/--no-compact",
            default=None,
            help="Make the queue a table: it keeps the newest message of each key.",
        ),
        click.option(
            "--tombstone-age",
            type=click.FloatRange(min=0),
            help="With --compact: seconds to keep a tombstone (an empty message that deletes its key).",
        ),
        click.option(
            "--deduplication-window",
            type=click.FloatRange(min=0),
            help="Seconds for which `send_once` remembers a key and drops its duplicates.",
        ),
        click.option(
            "--set",
            "native",
            multiple=True,
            metavar="NAME=VALUE",
            help="A native setting of the system, such as min.insync.replicas=2; may be repeated.",
        ),
    ]
    for option in reversed(options):
        command = option(command)
    return command


def _given(
    url: str | None, native: tuple[str, ...], max_backlog: str | None, max_backlog_bytes: str | None, **settings: Any
) -> dict[str, Any]:
    given = {name: value for name, value in settings.items() if value is not None}
    given |= given_limits(max_backlog, max_backlog_bytes)
    if native:
        system = _settings_key(url)
        if system not in NATIVE_SETTINGS:
            raise click.UsageError(f"--set is for {', '.join(sorted(NATIVE_SETTINGS))}; give one as --url.")
        given[system] = dict(map(_native_setting, native))
    return given


def _settings_key(url: str | None) -> str:
    """Return the setting that holds a system's own settings. Only a driver with an unknown name has to be asked."""
    name = resolve(url).driver if url else "embedded"
    if name in BUILT_IN:
        return name

    with connected(url) as access_point:
        return access_point.traits.settings_key or name


def _native_setting(text: str) -> tuple[str, Any]:
    name, equals, value = text.partition("=")
    if not (name and equals):
        raise click.UsageError(f"--set {text!r} is not NAME=VALUE.")
    if value.startswith(("[", "{")):
        with suppress(ValueError):
            return name, json.loads(value)
    return name, typed(value)


@command.command("create")
@click.argument("queue")
@click.option("--partitions", default=1, show_default=True, type=click.IntRange(min=1), help="Number of partitions.")
@settings_options
@store_options
def create(queue: str, partitions: int, url: str | None, as_json: bool, **settings: Any) -> None:
    """Create QUEUE. The store is created too if it does not exist."""
    given = _given(url, **settings)
    with connected(url, create=True) as access_point:
        manager = access_point.resource_manager()
        manager.create_queue(queue, partitions, **given)
        info = manager.describe_queue(queue)
    if as_json:
        print_json(info)
    else:
        print(f"created {info.name} with {info.partitions} partition{'' if info.partitions == 1 else 's'}")


@command.command("update")
@click.argument("queue")
@settings_options
@store_options
def update(queue: str, url: str | None, as_json: bool, **settings: Any) -> None:
    """Change settings of QUEUE. Other settings keep their values.

    \b
    oms queue update orders --deduplication-window 600
    """
    given = _given(url, **settings)
    if not given:
        raise click.UsageError("Name a setting to change, for example --retention-age 86400")
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        manager.update_queue(queue, **given)
        info = manager.describe_queue(queue)
    if as_json:
        print_json(info)
    else:
        print(f"updated {info.name}: {', '.join(f'{name} {info.config.get(name, given[name])}' for name in given)}")


@command.command("list")
@store_options
def list_queues(url: str | None, as_json: bool) -> None:
    """List the queues of all namespaces."""
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        queues = [info for namespace in manager.list_namespaces() for info in manager.describe_queues(namespace)]
    queues.sort(key=lambda info: info.name)
    if as_json:
        print_json(queues)
    else:
        rows = [(info.name, info.partitions, info.messages, ", ".join(info.groups)) for info in queues]
        print_table(("queue", "partitions", "messages", "groups"), rows)


@command.command("describe")
@click.argument("queue")
@store_options
def describe(queue: str, url: str | None, as_json: bool) -> None:
    """Show the partitions, groups and settings of QUEUE, the use of its limits, and where its messages went."""
    with connected(url) as access_point:
        info = access_point.resource_manager().describe_queue(queue)
    if as_json:
        print_json(info)
        return
    fields: dict[str, object] = {"queue": info.name, "messages": info.messages, "groups": ", ".join(info.groups)}
    if info.delayed:
        fields["delayed"] = info.delayed
    if info.expired:
        fields["expired"] = info.expired
    fields |= {f"setting {name}": value for name, value in info.config.items()}
    for at, (first, end) in enumerate(info.offsets):
        fields[f"partition {at}"] = f"offsets {first} to {end}"
        if at >= info.partitions:
            base, priority = info.priority_partitions[at - info.partitions]
            fields[f"partition {at}"] = f"offsets {first} to {end}, priority {priority} of partition {base}"
    for at, count in info.held_back:
        fields[f"partition {at}"] = f"{fields[f'partition {at}']}, and {count:,} held back by an open transaction"
    print_fields(fields | backlog_fields(info.backlog, info.config) | count_fields(info.counts))


@command.command("filter")
@click.argument("queue")
@click.argument("sql", required=False, callback=quoted)
@store_options
def filter_queue(queue: str, sql: str | None, url: str | None, as_json: bool) -> None:
    """Deliver only the messages of QUEUE that match the condition SQL; "" removes the filter.

    Without SQL, show the condition that the queue has.

    \b
    oms queue filter orders "color = 'red' AND weight > 5"
    """
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        if sql is not None:
            manager.filter(queue, sql)
        info = manager.describe_queue(queue)
    found = info.config.get("filter") or ""
    text = f"what matches: {found}" if found else "every message"
    print_result(
        {"queue": info.name, "filter": found},
        found if sql is None else f"{info.name} gives its consumers {text}",
        as_json,
    )


@command.command("delete")
@click.argument("queue")
@yes_option
@store_options
def delete(queue: str, yes: bool, url: str | None, as_json: bool) -> None:
    """Delete QUEUE with its messages and groups; their dead-letter queues stay."""
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        info = manager.describe_queue(queue)
        contents = f"{counted(info.messages, 'message')} and {counted(len(info.groups), 'group')}"
        confirm(f"Delete {info.name} with {contents}?", yes)
        manager.delete_queue(queue)
    print_result({"queue": info.name, "deleted": True}, f"deleted {info.name}", as_json)


@command.command("purge")
@click.argument("queue")
@yes_option
@store_options
def purge(queue: str, yes: bool, url: str | None, as_json: bool) -> None:
    """Drop all messages of QUEUE; the queue and its groups stay."""
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        info = manager.describe_queue(queue)
        confirm(f"Drop {'' if info.messages == 1 else 'all '}{counted(info.messages, 'message')} of {info.name}?", yes)
        dropped = manager.purge_queue(queue)
    _note_held_back(info)
    print_result(
        {"queue": info.name, "purged": dropped}, f"dropped {counted(dropped, 'message')} of {info.name}", as_json
    )


def _note_held_back(info: QueueInfo) -> None:
    if held := sum(count for _, count in info.held_back):
        left_out = f"{counted(held, 'message')} of {info.name} {'is' if held == 1 else 'are'} left out"
        click.echo(f"{left_out}: an open transaction holds {'it' if held == 1 else 'them'} back", err=True)


@command.command("copy")
@click.argument("source")
@click.argument("target")
@click.option(
    "--from",
    "start",
    default="earliest",
    metavar="POSITION",
    help="Begin at this position, written as for `oms group seek`.",
)
@click.option("--until", default="latest", metavar="POSITION", help="Stop before that position.")
@click.option("--name", help="Name of the copy. A copy that was finished under this name is not made again.")
@store_options
def copy(source: str, target: str, start: str, until: str, name: str | None, url: str | None, as_json: bool) -> None:
    """Copy messages of SOURCE to the end of TARGET, with their keys, properties, ids and order.

    Groups are not copied. The same command continues an interrupted copy.
    """
    with connected(url) as access_point, _bar() as show:
        manager = access_point.resource_manager()
        manager.describe_queue(target)
        _note_held_back(manager.describe_queue(source))
        info = manager.copy_queue(source, target, position(start), position(until), name=name, progress=show)
    print_result(info, f"copied {info.source} to {info.target}", as_json)


@contextmanager
def _bar() -> Iterator[Callable[[CopyInfo], None]]:
    """Show a progress bar on a terminal. Yields a function to call with each step."""
    if not sys.stderr.isatty():
        yield lambda info: None  # noqa: ARG005 - nothing to show
        return
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn("copied"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task("copied", total=None)
        totals: list[int] = []

        def show(info: CopyInfo) -> None:
            totals.append(info.left)
            progress.update(task, total=max(totals[0], 1), completed=totals[0] - info.left)

        yield show


@command.command("table")
@click.argument("queue")
@click.option("--follow", is_flag=True, help="Print changes until interrupted.")
@store_options
def table(queue: str, follow: bool, url: str | None, as_json: bool) -> None:
    """Print QUEUE as a table: the newest message of each key, without empty ones.

    Each row is the key, a tab and the body. With --json, each row is the whole message.
    """
    with connected(url) as access_point:
        found = access_point.table(queue)
        if not follow:
            _print(found, as_json)
            return
        live = found.follow()
        _print(live.messages().values(), as_json)
        while True:
            _print(live.changes(), as_json)


@command.command("get")
@click.argument("queue")
@click.argument("key")
@store_options
@click.pass_context
def get(ctx: click.Context, queue: str, key: str, url: str | None, as_json: bool) -> None:
    """Print the body of the newest message of KEY in QUEUE; exit code 3 when there is none or it is empty."""
    with connected(url) as access_point:
        message = access_point.table(queue).get(key)
    if message is None:
        click.echo(f"{queue} has nothing for the key {key}", err=True)
        ctx.exit(NOTHING)
    if as_json:
        print_json(to_line(message))
    else:
        print(as_text(message.data))


def _print(messages: Iterable[oms.Message], as_json: bool) -> None:
    for message in messages:
        if as_json:
            print_json(to_line(message))
        else:
            print(f"{escape_controls(message.message_key or '')}\t{as_text(message.data)}")
