"""`oms connections`."""

from __future__ import annotations

import asyncio

import click

from openmessaging.cli.options import connection, json_option
from openmessaging.cli.output import print_json, print_table
from openmessaging.drivers.oms.connection_holders import connection_holders


@click.command("connections")
@click.option("--url", envvar="OMS_URL", metavar="URL", help="The server: oms://HOST:PORT  [env: OMS_URL]")
@json_option
def command(url: str | None, as_json: bool) -> None:
    """Show who holds a server's connections, also when it has no room for more.

    This needs the grant `admin *`. In a cluster, it asks the first node of the URL.
    """
    where, attributes, _ = connection(url, create=True)
    holders = asyncio.run(connection_holders(where, attributes))
    if as_json:
        print_json(holders)
        return

    rows = [(each.connections, each.protocol, each.user, each.host, each.client) for each in holders]
    print_table(("connections", "protocol", "user", "host", "client"), rows)
