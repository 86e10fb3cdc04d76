"""`oms servers`: real messaging systems on this machine, for trials."""

from __future__ import annotations

import json
import shlex

import click

from openmessaging.cli.output import print_json, print_table

NAMES = (
    "artemis",
    *("kafka", "kafka-stock", "kafka-cluster"),
    "mosquitto",
    *("nats", "nats-stock", "nats-cluster"),
    *("postgresql", "postgresql-pgbouncer"),
    *("pulsar", "pulsar-stock", "pulsar-cluster"),
    *("rabbitmq", "rabbitmq-stock", "rabbitmq-cluster"),
    *("redis", "redis-stock", "redis-sentinel", "valkey-cluster"),
    *("rocketmq", "rocketmq-stock", "rocketmq-cluster"),
    *("sqs", "sqs-moto"),
)
"""Names from `openmessaging.testing.servers`, repeated here to keep that import lazy."""

json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


@click.group("servers")
def command() -> None:
    """Start and stop real messaging systems on this machine.

    They come from Debian's packages, or are fetched with Maven or micromamba into the user's cache on first use. They
    listen on free loopback ports, except that RocketMQ opens some of its ports on every interface.

    \b
    kafka           one node that starts fast, and syncs each message before it answers
    kafka-stock     one node with the settings that it is shipped with
    kafka-cluster   several nodes with those settings, and accounts
    """


@command.command("list")
@json_option
def list_servers(as_json: bool) -> None:
    """List the systems that can be started here, which of them are running, and their memory use."""
    from openmessaging.testing.servers import SETUPS, Missing
    from openmessaging.testing.servers.background import running

    runs = running()
    rows = []
    for name, system in SETUPS.items():
        missing = None
        try:
            system.require()
        except (Missing, FileNotFoundError) as reason:
            missing = str(reason)
        server = runs.get(name)
        rows.append(
            {
                "name": name,
                "driver": system.driver or name,
                "missing": missing,
                "url": server and server.url,
                "processes": server.alive if server else [],
                "memory_bytes": server.memory_bytes if server else 0,
            }
        )
    if as_json:
        print_json(rows)
        return
    table = [
        (row["name"], row["missing"] or row["url"] or "can be started", _megabytes(row["memory_bytes"])) for row in rows
    ]
    print_table(("system", "state", "MB"), table)


@command.command("up")
@click.argument("names", nargs=-1, required=True, type=click.Choice(NAMES), metavar="NAME...")
@json_option
def start(names: tuple[str, ...], as_json: bool) -> None:
    """Start systems in the background, wait until they answer, and print their URLs.

    Systems that run already are left alone. A warning names each port that is open beyond loopback.
    """
    from openmessaging.testing.servers import Missing
    from openmessaging.testing.servers.background import up

    for name in names:
        try:
            server = up(name)
        except (Missing, FileNotFoundError, TimeoutError) as reason:
            raise click.ClickException(f"{name}: {reason}") from None

        warnings = server.warnings()
        if as_json:
            print_json(
                {
                    "name": name,
                    "url": server.url,
                    "attributes": server.secrets,
                    "processes": server.alive,
                    "warnings": warnings,
                }
            )
            continue

        print(server.url)
        if server.secrets:
            click.echo(f"log in with: export OMS_ATTRIBUTES={shlex.quote(json.dumps(server.secrets))}", err=True)
        for warning in warnings:
            click.echo(f"warning: {warning}", err=True)


@command.command("down")
@click.argument("names", nargs=-1, type=click.Choice(NAMES), metavar="[NAME...]")
@json_option
def stop(names: tuple[str, ...], as_json: bool) -> None:
    """Stop systems that `oms servers up` started, all if none is named, and delete their data."""
    from openmessaging.testing.servers.background import down, running

    runs = running()
    for name in names or runs:
        server = runs.get(name)
        if server is not None:
            down(server)
        if as_json:
            print_json({"name": name, "ended": server is not None})
        else:
            print(f"ended {name}" if server else f"{name} does not run")


def _megabytes(size: object) -> object:
    return round(size / 1e6) if isinstance(size, int) and size else None
