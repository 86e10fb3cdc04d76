"""`oms namespace`."""

from __future__ import annotations

import click

from openmessaging.cli.backlog import backlog_fields, given_limits, max_backlog_bytes_option, max_backlog_option
from openmessaging.cli.options import connected, store_options
from openmessaging.cli.output import as_size, counted, print_fields, print_json, print_result, print_table
from openmessaging.model.destination import DEAD_LETTER_SUFFIX
from openmessaging.model.queue_content import holds_work
from openmessaging.model.spi import NamespaceInfo


@click.group("namespace")
def command() -> None:
    """Create, inspect, limit and delete namespaces."""


@command.command("create")
@click.argument("namespace")
@max_backlog_option
@max_backlog_bytes_option
@store_options
def create(namespace: str, url: str | None, as_json: bool, **options: str | None) -> None:
    """Create NAMESPACE, with limits that all its queues share. The store is created too if it does not exist.

    \b
    oms namespace create shop --max-backlog 100000 --max-backlog-bytes 500MB
    """
    limits = given_limits(**options)
    with connected(url, create=True) as access_point:
        manager = access_point.resource_manager()
        manager.create_namespace(namespace, **limits)
        info = manager.describe_namespace(namespace)

    print_result(info, f"created the namespace {info.name} {_limits_in_words(info)}", as_json)


@command.command("update")
@click.argument("namespace")
@max_backlog_option
@max_backlog_bytes_option
@store_options
def update(namespace: str, url: str | None, as_json: bool, **options: str | None) -> None:
    """Change the limits of NAMESPACE. On a server with users, only an admin may."""
    limits = given_limits(**options)
    if not limits:
        raise click.UsageError("Name a limit to change, for example --max-backlog 100000")

    with connected(url) as access_point:
        manager = access_point.resource_manager()
        manager.update_namespace(namespace, **limits)
        info = manager.describe_namespace(namespace)

    print_result(info, f"updated the namespace {info.name}, now {_limits_in_words(info)}", as_json)


@command.command("list")
@store_options
def list_namespaces(url: str | None, as_json: bool) -> None:
    """List the namespaces, with the use of their limits."""
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        namespaces = [manager.describe_namespace(name) for name in sorted(manager.list_namespaces())]

    if as_json:
        print_json(namespaces)
        return

    columns = ("backlog", "backlog size", "refused")
    rows = [(info.name, *map(backlog_fields(info.backlog, info.config).get, columns)) for info in namespaces]
    print_table(("namespace", *columns), rows)


@command.command("describe")
@click.argument("namespace")
@store_options
def describe(namespace: str, url: str | None, as_json: bool) -> None:
    """Show the use of the limits of NAMESPACE, and where the messages of its queues went."""
    with connected(url) as access_point:
        manager = access_point.resource_manager()
        info = manager.describe_namespace(namespace)
        if as_json:
            print_json(info)
            return
        queues = manager.describe_queues(namespace)

    print_fields({"namespace": info.name, "queues": len(queues)} | backlog_fields(info.backlog, info.config))

    rows = [
        (queue.name, each.accepted, each.waiting, each.in_flight, each.settled, each.dead, sum(each.dropped.values()))
        for queue in queues
        if (each := queue.counts) is not None and not _holds_job_records(queue.name)
    ]
    if rows:
        print()
        print_table(("queue", "accepted", "waiting", "in flight", "settled", "dead", "dropped"), rows)


@command.command("delete")
@click.argument("namespace")
@store_options
def delete(namespace: str, url: str | None, as_json: bool) -> None:
    """Delete NAMESPACE, which must have no queues."""
    with connected(url) as access_point:
        access_point.resource_manager().delete_namespace(namespace)

    print_result({"namespace": namespace, "deleted": True}, f"deleted the namespace {namespace}", as_json)


def _holds_job_records(queue: str) -> bool:
    return not holds_work(queue) and not queue.endswith(DEAD_LETTER_SUFFIX)


def _limits_in_words(info: NamespaceInfo) -> str:
    limits = []
    if (messages := info.config.get("max_backlog")) is not None:
        limits.append(counted(messages, "message"))
    if (size := info.config.get("max_backlog_bytes")) is not None:
        limits.append(as_size(size))

    return f"with room for {' or '.join(limits)}" if limits else "without limits"
