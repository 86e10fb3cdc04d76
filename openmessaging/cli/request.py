"""`oms request`."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any

import click

from openmessaging import blocking as oms
from openmessaging.cli.line import to_line
from openmessaging.cli.options import as_property, connected, duration, store_options
from openmessaging.cli.output import as_text, print_json


@click.command("request")
@click.argument("queue")
@click.argument("body", default="")
@click.option(
    "--timeout", type=duration, default="5s", show_default=True, metavar="TIME", help="How long to wait for a reply."
)
@click.option("--all", "everybody", is_flag=True, help="Ask one service of each group, and print all replies.")
@click.option("--stream", is_flag=True, help="Print a stream of replies. --timeout applies to each reply.")
@click.option("--idempotent", is_flag=True, help="Retry on another service if the first one dies.")
@click.option(
    "--call-id",
    metavar="NAME",
    help="Store the request and its reply under this name. Repeating the command prints the stored reply.",
)
@click.option("--key", help="Message key.")
@click.option(
    "--property", "properties", multiple=True, metavar="NAME=VALUE", help="A string property; may be repeated."
)
@store_options
def command(
    queue: str,
    body: str,
    timeout: float,
    everybody: bool,
    stream: bool,
    idempotent: bool,
    call_id: str | None,
    key: str | None,
    properties: tuple[str, ...],
    url: str | None,
    as_json: bool,
) -> None:
    """Send a request to the services of a queue, and print the reply.

    An error from the service is printed as an error, with its code. With --all, errors are printed after the replies,
    and the exit code is 1 when a service failed or did not answer in time.

    \b
    oms request prices '{"item": "tea"}'
    oms request health --all --timeout 2s --json
    oms request countdown 10 --stream
    """
    if everybody + stream + (call_id is not None) > 1:
        raise click.UsageError("Give only one of --all, --stream and --call-id.")
    with connected(url) as access_point, access_point.create_producer() as producer:
        own: dict[str, Any] = dict(map(as_property, properties))
        message = producer.create_message(queue, body.encode(errors="surrogateescape"), message_key=key, properties=own)
        if everybody:
            replies = producer.request_all(message, timeout, idempotent=idempotent)
            _print(replies.messages, as_json)
            for failure in replies.errors:
                print(f"a service answered: error {failure.code} {failure.reason}", file=sys.stderr)
            if not replies.complete:
                print(f"not all answered within {timeout:g} s", file=sys.stderr)
            if replies.errors or not replies.complete:
                sys.exit(1)
        elif stream:
            with producer.request_stream(message, timeout, idempotent=idempotent) as answers:
                _print(answers, as_json)
        else:
            _print([producer.request(message, timeout, idempotent=idempotent, call_id=call_id)], as_json)


def _print(answers: Iterable[oms.Message], as_json: bool) -> None:
    for answer in answers:
        if as_json:
            line = to_line(answer)
            print_json(
                {name: line[name] for name in ("key", "properties", "headers", "body", "body_base64") if name in line}
            )
        else:
            print(as_text(answer.data))
