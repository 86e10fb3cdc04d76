"""`oms send`."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator
from datetime import datetime
from itertools import chain, islice
from typing import Any

import click

from openmessaging import blocking as oms
from openmessaging.cli.line import at_line, from_line
from openmessaging.cli.options import as_property, connected, duration, moment, store_options, warn_if_past
from openmessaging.cli.output import counted, counting, print_json
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.text import lines as text_lines


class _Command(click.Command):
    """Notes whether the line has `--`, after which `-` is text like any other."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta["literal"] = "--" in args
        return super().parse_args(ctx, args)


@click.command("send", cls=_Command)
@click.argument("queue")
@click.argument("body", nargs=-1)
@click.option("--key", help="Message key. Messages with the same key keep their order.")
@click.option("--priority", type=click.IntRange(1, 10), help="Higher priorities are delivered first. Default: 5.")
@click.option("--delay", type=duration, metavar="TIME", help="Deliver after this time, such as 90s, 10m or 1h30m.")
@click.option("--at", "deliver_at", type=moment, metavar="WHEN", help="Deliver at this time, such as 2026-03-01T08:30.")
@click.option(
    "--expire",
    "ttl",
    type=duration,
    metavar="TIME",
    help="Drop the message if no one has received it within this time.",
)
@click.option(
    "--property", "properties", multiple=True, metavar="NAME=VALUE", help="A string property; may be repeated."
)
@click.option("--stdin", "lines", is_flag=True, help="Each line of standard input is a message.")
@click.option(
    "--jsonl", is_flag=True, help="Each line of standard input is a message in JSON, as `receive --json` prints."
)
@click.option(
    "--batch", default=500, show_default=True, type=click.IntRange(1, 10_000), help="Number of messages in each batch."
)
@store_options
def command(
    queue: str,
    body: tuple[str, ...],
    key: str | None,
    priority: int | None,
    delay: float | None,
    deliver_at: datetime | None,
    ttl: float | None,
    properties: tuple[str, ...],
    lines: bool,
    jsonl: bool,
    batch: int,
    url: str | None,
    as_json: bool,
) -> None:
    """Send messages to a queue.

    Each BODY is a message; with --stdin, each line of standard input. With `-` as the only BODY, all of standard input
    is one message (`-- -` sends a hyphen). QUEUE is created when it is missing. If the input of --stdin starts with a
    line that is a JSON object or array, blank lines are skipped.

    Messages are stored in batches. A batch is stored whole or not at all, and synced before the next one is read. A
    line of JSON is {"body": "text", "key": "k", "properties": {…}, "headers": {"correlationId": …}}; only the body is
    required.

    \b
    oms send orders pizza salad --key alice
    oms send orders "ambulance needs fuel" --priority 9
    oms send reminders "call Alice" --delay 10m
    oms send photos - < cat.jpg
    seq 100000 | oms send numbers --stdin
    oms receive orders --peek --json | oms send copies --jsonl
    """
    if bool(body) + lines + jsonl != 1:
        raise click.UsageError("Give either BODY, or --stdin, or --jsonl.")
    times = {"delay": delay, "deliver_at": deliver_at, "ttl": ttl}
    given = {name: value for name, value in times.items() if value is not None}
    if jsonl and (key or properties or priority or given):
        raise click.UsageError(
            "--key, --priority, --delay, --at, --expire and --property cannot be used with --jsonl; "
            "set them in each line of JSON."
        )
    if delay is not None and deliver_at is not None:
        raise click.UsageError("Give --delay or --at, not both.")
    warn_if_past(deliver_at)
    bodies = _bodies(body)
    common: dict[str, Any] = {
        "message_key": key,
        "properties": dict(map(as_property, properties)),
        "priority": priority,
        **given,
    }
    with connected(url, create=True) as access_point, access_point.create_producer() as producer:
        messages: Iterable[oms.Message]
        if jsonl:
            messages = (from_line(line, number, queue) for number, line in _stdin_lines() if line.strip())
        elif lines:
            messages = _from_lines(producer, queue, common)
        else:
            messages = (producer.create_message(queue, data, **common) for data in bodies)
        _send(producer, messages, batch, access_point.full(queue), as_json)


def _bodies(arguments: tuple[str, ...]) -> list[bytes]:
    if arguments != ("-",) or click.get_current_context().meta["literal"]:
        return [text.encode(errors="surrogateescape") for text in arguments]
    data = sys.stdin.buffer.read()
    if not data:  # mostly the program before the pipe has failed, and an empty body deletes a key of a table
        raise click.UsageError("Standard input is empty. Give '' for an empty body, or `-- -` for a hyphen.")
    return [data]


def _stdin_lines() -> Iterator[tuple[int, bytes]]:
    return enumerate(text_lines(sys.stdin.buffer, "standard input"), 1)


def _from_lines(producer: oms.Producer, queue: str, common: dict[str, Any]) -> Iterator[oms.Message]:
    said = False
    for number, line in _without_blanks_in_json(_stdin_lines()):
        if not said and not _is_utf8(line):
            said = True
            click.echo(f"oms send: line {number} is not UTF-8: such lines are sent as the bytes they are", err=True)
        try:
            yield producer.create_message(queue, line, **common)
        except OMSRuntimeException as failure:
            raise at_line(failure, number) from failure


def _without_blanks_in_json(lines: Iterator[tuple[int, bytes]]) -> Iterator[tuple[int, bytes]]:
    """Skip the blank lines of JSON Lines, which are no records. In other text, they are part of the content."""
    head = []
    is_json = False
    for number, line in lines:
        head.append((number, line))
        if line.strip():
            is_json = _is_json_record(line)
            break

    for number, line in chain(head, lines):
        if not is_json or line.strip():
            yield number, line


def _is_json_record(line: bytes) -> bool:
    try:
        return isinstance(json.loads(line), dict | list)
    except ValueError, RecursionError:
        return False


def _is_utf8(line: bytes) -> bool:
    try:
        line.decode()
    except UnicodeDecodeError:
        return False
    return True


def _send(producer: oms.Producer, messages: Iterable[oms.Message], batch: int, name: str, as_json: bool) -> None:
    """Send in batches; an error says how many were stored before it."""
    sent = 0
    durability = ""
    iterator = iter(messages)
    with counting("sent") as advance:
        try:
            while part := list(islice(iterator, batch)):
                results = producer.send(part)
                sent += len(part)
                durability = results[0].durability
                advance(len(part))
                if as_json:
                    for result in results:
                        print_json(_document(result))
        except OMSRuntimeException as failure:
            if sent:
                failure.reason += f" ({counted(sent, 'message')} {'was' if sent == 1 else 'were'} stored before)"
            raise
    if not as_json:
        print(f"sent {counted(sent, 'message')} to {name} ({durability or 'nothing to send'})")


def _document(result: oms.SendResult) -> dict[str, Any]:
    return {
        "queue": result.destination,
        "message_id": result.message_id,
        "partition": result.partition,
        "offset": result.offset,
        "store_timestamp": result.store_timestamp,
        "durability": result.durability,
    }
