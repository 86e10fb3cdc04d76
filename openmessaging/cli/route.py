"""`oms route`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import click

from openmessaging import blocking as oms
from openmessaging.cli.options import confirm, connected, position, store_options, yes_option
from openmessaging.cli.output import counted, print_fields, print_json, print_result, print_table
from openmessaging.model.driver.routing import Explanation, RouteInfo
from openmessaging.model.errors import Code, error
from openmessaging.model.formats.json_form import from_json
from openmessaging.model.key_value import PropertyValue
from openmessaging.routing.text import show_operator
from openmessaging.system.text import decoded


@click.group("route")
def command() -> None:
    """Manage routes, which filter messages and copy them from one queue to others."""


@command.command("create")
@click.argument("route")
@click.argument("source")
@click.argument("targets", nargs=-1, required=True)
@click.option("-o", "--operator", "operators", multiple=True, metavar="TEXT", help="An operator; may be repeated.")
@click.option(
    "--from", "start", default="latest", show_default=True, metavar="POSITION", help="Where to begin in SOURCE."
)
@click.option("--trace", is_flag=True, help="Record each message's path in its property route.hops.")
@store_options
def create(
    route: str,
    source: str,
    targets: tuple[str, ...],
    operators: tuple[str, ...],
    start: str,
    trace: bool,
    url: str | None,
    as_json: bool,
) -> None:
    """Create ROUTE: each TARGET gets a copy of every message of SOURCE that passes the operators.

    Missing queues are created. A route works while a program has the store open. Operators, applied in the given
    order:

    \b
      filter CONDITION                      keep matching messages
      deduplicate [by key] within SECONDS   keep the first of each id (or key)
      sample 10% [by key]                   keep a deterministic sample
      set NAME = EXPRESSION; …              set properties, or the key (header.messageKey)
      call FUNCTION                         call a function of a program that uses create_router

    \b
    oms route create audit orders audit
    oms route create big orders large -o "filter amount > 1000" -o "set region = 'EU'"
    """
    with connected(url, create=True) as access_point:
        manager = access_point.resource_manager()
        info = manager.create_routing(route, source, targets, operators, start=position(start), trace=trace)
    _show(info, as_json)


@command.command("list")
@store_options
def list_routes(url: str | None, as_json: bool) -> None:
    """List the routes of all namespaces."""
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        infos = [info for namespace in sorted(manager.list_namespaces()) for info in manager.list_routings(namespace)]
    if as_json:
        print_json(infos)
        return
    rows = [
        (
            info.route.name,
            info.route.source,
            ", ".join(info.route.targets),
            " | ".join(map(show_operator, info.route.operators)),
            info.lag,
        )
        for info in infos
    ]
    print_table(("route", "source", "targets", "operators", "lag"), rows)
    for info in infos:
        if info.trouble:
            print(f"{info.route.name} is stuck: {info.trouble}")


@command.command("show")
@click.argument("route")
@store_options
def show(route: str, url: str | None, as_json: bool) -> None:
    """Show the operators, the lag and the counters of ROUTE."""
    with connected(url) as access_point:
        info = access_point.resource_manager().describe_routing(route)
    _show(info, as_json)


@command.command("pause")
@click.argument("route")
@store_options
def pause(route: str, url: str | None, as_json: bool) -> None:
    """Pause ROUTE until it is resumed; messages wait in its source meanwhile."""
    with connected(url) as access_point:
        info = access_point.resource_manager().pause_routing(route)
    print_result(info, f"paused {info.route.name}", as_json)


@command.command("resume")
@click.argument("route")
@store_options
def resume(route: str, url: str | None, as_json: bool) -> None:
    """Resume ROUTE where it was paused."""
    with connected(url) as access_point:
        info = access_point.resource_manager().resume_routing(route)
    print_result(info, f"{info.route.name} goes on, {counted(info.lag, 'message')} behind", as_json)


@command.command("delete")
@click.argument("route")
@yes_option
@store_options
def delete(route: str, yes: bool, url: str | None, as_json: bool) -> None:
    """Delete ROUTE; its queues stay. Messages that it has not routed yet are not routed."""
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        info = manager.describe_routing(route)
        confirm(f"Delete {info.route.name}, with {counted(info.lag, 'message')} that it has not routed?", yes)
        manager.delete_routing(info.route.name)
    print_result({"route": info.route.name, "deleted": True}, f"deleted {info.route.name}", as_json)


@command.command("explain")
@click.argument("file", type=click.File("rb"), required=False)
@click.option(
    "--queue", help="The message's queue. It is required without FILE, and overrides the destination in FILE."
)
@click.option("--at", metavar="PARTITION:OFFSET", help="Use the stored message at this position.")
@click.option("--key", help="Message key.")
@click.option("--property", "properties", multiple=True, metavar="NAME=VALUE", help="A property; may be repeated.")
@store_options
def explain(
    file: Any,
    queue: str | None,
    at: str | None,
    key: str | None,
    properties: tuple[str, ...],
    url: str | None,
    as_json: bool,
) -> None:
    """Show what the routes would do with a message, without sending it.

    The message is read from FILE (JSON as in the specification), taken from a queue with --queue and --at, or made
    from --key and --property. A VALUE that looks like a number, true or false is converted to that type.

    \b
    oms route explain message.json
    oms route explain --queue orders --at 0:17
    oms route explain --queue orders --key ann --property amount=1200
    """
    with connected(url) as access_point:
        message = _message(access_point, file, queue, at, key, properties)
        found = access_point.resource_manager().explain_routing(queue or message.destination, message)
    if as_json:
        print_json(found)
        return
    for line in _lines(found, ""):
        print(line)
    if not found:
        print(f"no route reads {queue or message.destination}")


def _message(
    access_point: oms.AccessPoint, file: Any, queue: str | None, at: str | None, key: str | None, pairs: Sequence[str]
) -> oms.Message:
    if (file is not None) + (at is not None) + bool(key or pairs) > 1:
        raise click.UsageError("Give FILE, or --at, or --key and --property.")
    if file is not None:
        return from_json(decoded(file.read(), file.name))
    if queue is None:
        raise click.UsageError("Give FILE, or --queue.")
    if at is None:
        properties: dict[str, PropertyValue] = dict(map(_property, pairs))
        return access_point.message_factory().create_message(queue, b"", message_key=key, properties=properties)
    number, _, offset = at.partition(":")
    if not (number.isdigit() and offset.isdigit()):
        raise click.UsageError("--at must be PARTITION:OFFSET, such as 0:17.")
    with access_point.create_pull_consumer() as consumer:
        for message in consumer.receive_from(queue, int(number), int(offset), max_messages=1):
            if message.offset == int(offset):
                return message
    raise error(Code.DESTINATION_NOT_FOUND, f"no message is in {queue} at {at}", next_step="See `oms queue describe`")


def _property(text: str) -> tuple[str, PropertyValue]:
    name, mark, value = text.partition("=")
    if not mark:
        raise click.UsageError(f"--property must be NAME=VALUE, not {text!r}.")
    if value in ("true", "false"):
        return name, value == "true"
    for kind in (int, float):
        try:
            return name, kind(value)
        except ValueError:
            continue
    return name, value


def _lines(found: Sequence[Explanation], indent: str) -> Iterator[str]:
    for each in found:
        yield f"{indent}{each.source} -> {each.route}"
        for step in each.steps:
            detail = f"  ({step.detail})" if step.detail else ""
            yield f"{indent}  {step.verdict:<8} {step.operator}{detail}"
        outcome = f"goes to {', '.join(each.targets)}" if each.targets else "goes nowhere"
        yield f"{indent}  {outcome}"
        yield from _lines(each.then, indent + "    ")


def _show(info: RouteInfo, as_json: bool) -> None:
    if as_json:
        print_json(info)
        return
    route = info.route
    fields: dict[str, object] = {"route": route.name, "source": route.source, "targets": ", ".join(route.targets)}
    fields |= {f"operator {number}": show_operator(each) for number, each in enumerate(route.operators, 1)}
    fields |= {"group": info.group, "lag": info.lag}
    fields |= {"routed": info.routed, "dropped": info.dropped, "dead letters": info.dead}
    if info.paused:
        fields["state"] = "paused"
    if info.trouble:
        fields["trouble"] = info.trouble
    print_fields(fields)
