"""`oms receive`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import click

from openmessaging import blocking as oms
from openmessaging.cli.browse import browse
from openmessaging.cli.failure import NOTHING
from openmessaging.cli.line import to_line
from openmessaging.cli.options import connected, position, quoted, store_options
from openmessaging.cli.output import as_text, print_json
from openmessaging.runtime.positions import choice
from openmessaging.system.pipes import outlet

AT_ONCE = 500
PEEK = 10
"""Default of --max when peeking at a group."""


@click.command("receive")
@click.argument("queue")
@click.option("--group", help="Consumer group; created if missing.")
@click.option("--max", "maximum", type=click.IntRange(min=1), help="Stop after this number of messages.")
@click.option("--follow", is_flag=True, help="Wait for more messages until interrupted.")
@click.option("--ack/--peek", default=True, help="Acknowledge printed messages, or only read them.")
@click.option(
    "--timeout",
    type=click.FloatRange(min=0, max=86400),
    help="Stop after this many seconds without a message.  [default: 1; with --peek 0]",
)
@click.option("--from", "start", metavar="POSITION", help="With --peek: start position, as for `oms group seek`.")
@click.option("--until", metavar="POSITION", help="With --peek: stop before that position.")
@click.option("--key", help="With --peek: only messages of this key.")
@click.option(
    "--filter",
    "sql",
    metavar="SQL",
    callback=quoted,
    help="Only messages that match: \"color = 'red' AND weight > 5\".",
)
@store_options
@click.pass_context
def command(
    ctx: click.Context,
    queue: str,
    group: str | None,
    maximum: int | None,
    follow: bool,
    ack: bool,
    timeout: float | None,
    start: str | None,
    until: str | None,
    key: str | None,
    sql: str | None,
    url: str | None,
    as_json: bool,
) -> None:
    """Receive messages from a queue, or peek at them.

    Each body is printed on one line, in hex if it is not text. With --json, whole messages are printed.

    With --group, the command consumes as a member of that group. It acknowledges each message after printing it or, in
    a pipe, after the next program has read it. A --filter is stored with the group when the group is created.

    With --peek, the command prints stored messages and leaves them in the queue. Select them with --from, --until and
    --key, or add --group to see the next messages of that group.

    The command ends after --max messages, or after --timeout seconds without a message. The exit code is 3 if no
    message arrived.

    \b
    oms receive orders --group billing --max 10
    oms receive orders --group audit --follow --json
    oms receive orders --group red --filter "color = 'red'"
    oms receive orders --peek --from 2026-03-01T08:30 --key alice
    """
    has_selection = bool(start or until or key)
    _check_options(ack=ack, group=group, follow=follow, has_selection=has_selection, sql=sql)
    show = _print_line if as_json else _print_body
    wait = _wait_seconds(timeout, ack=ack, follow=follow)

    with connected(url) as access_point:
        source: Iterator[Sequence[oms.Message]]
        if ack:
            count = _receive(access_point, queue, str(group), maximum, wait, sql, show)
        else:
            if group:
                source = iter([access_point.resource_manager().peek(queue, group, maximum or PEEK)])
            elif has_selection:
                source = _chosen(access_point, queue, start or "earliest", until or "latest", key)
            else:
                source = browse(access_point, queue, wait)
            if sql:
                source = _matching(source, choice(sql))
            count = _print(source, maximum, show)

    if not count:
        ctx.exit(NOTHING)


def _check_options(*, ack: bool, group: str | None, follow: bool, has_selection: bool, sql: str | None) -> None:
    """Raise click.UsageError for options that cannot be combined."""
    if ack and not group:
        raise click.UsageError("Give --group to receive, or --peek to look.")
    if has_selection and (ack or group or follow):
        raise click.UsageError("--from, --until and --key need --peek, and cannot be used with --group or --follow.")

    peeks_at_group = bool(group) and not ack
    if peeks_at_group and follow:
        raise click.UsageError("Peeking at a group reads only once: leave out --follow.")
    if peeks_at_group and sql:
        raise click.UsageError("Peeking at a group uses the group's own filter: leave out --filter.")


def _wait_seconds(timeout: float | None, *, ack: bool, follow: bool) -> float | None:
    """Return how long to wait for the next message. None means no limit."""
    if follow:
        return None
    if timeout is not None:
        return timeout
    return 1.0 if ack else 0.0


def _receive(
    access_point: oms.AccessPoint,
    queue: str,
    group: str,
    maximum: int | None,
    wait: float | None,
    sql: str | None,
    show: Callable[[Any], None],
) -> int:
    """Print messages, acknowledge each once it was read, and release the rest. Returns the count."""
    access_point.resource_manager().describe_queue(queue)
    most = sys.maxsize if maximum is None else maximum
    count = 0
    ahead = min(most, AT_ONCE)
    with (
        access_point.create_pull_consumer(queue, group, prefetch=ahead, filter=sql) as consumer,
        outlet() as taken,
    ):
        while count < most and (message := consumer.receive(wait)) is not None:
            try:
                show(message)
                taken()
            except BaseException:  # nobody has seen it: it does not count as delivered
                message.lease.release((message.leased_offset,))
                raise
            message.ack()
            count += 1
    return count


def _chosen(
    access_point: oms.AccessPoint, queue: str, start: str, until: str, key: str | None
) -> Iterator[Sequence[oms.Message]]:
    """Messages between two positions, one by one."""
    manager = access_point.resource_manager()
    for message in manager.browse(queue, position(start), position(until), key=key):
        yield [message]


def _matching(
    source: Iterator[Sequence[oms.Message]], chosen: Callable[[oms.Message], bool]
) -> Iterator[Sequence[oms.Message]]:
    """Only the messages that match."""
    for messages in source:
        if found := [message for message in messages if chosen(message)]:
            yield found


def _print(source: Iterator[Sequence[oms.Message]], maximum: int | None, show: Callable[[Any], None]) -> int:
    """Print messages up to the limit. Returns the count."""
    count = 0
    for messages in source:
        for message in messages[: None if maximum is None else maximum - count]:
            show(message)
        count += len(messages)
        if maximum is not None and count >= maximum:
            break
    return count


def _print_line(message: oms.Message) -> None:
    print_json(to_line(message))


def _print_body(message: oms.Message) -> None:
    sys.stdout.write(as_text(message.data) + "\n")
