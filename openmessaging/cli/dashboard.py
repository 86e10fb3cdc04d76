"""`oms dashboard`."""

from __future__ import annotations

import asyncio
import os

import click

from openmessaging.cli.options import address, connection, store_options
from openmessaging.cli.output import print_json
from openmessaging.drivers.embedded.factory import IF_OWNER
from openmessaging.model.errors import bad_argument
from openmessaging.runtime.aio.access_point import connect
from openmessaging.runtime.requirements import allow_schedules
from openmessaging.system.signals import StopSignals


@click.command("dashboard")
@click.option(
    "--listen",
    default="7690",
    callback=address,
    metavar="[HOST:]PORT",
    help="The address to listen on.  [default: 127.0.0.1:7690]",
)
@click.option("--read-only", is_flag=True, help="Refuse all changes, and hide their buttons.")
@store_options
def command(listen: tuple[str, int], read_only: bool, url: str | None, as_json: bool) -> None:
    """Serve a web dashboard of an app's jobs, workers, schedules and queues.

    Pass the app's URL as --url, and set OMS_EMULATE to the features that the app emulates. Visitors act with this
    command's account. If OMS_DASHBOARD_TOKEN is set, visitors must sign in with that token. The token is required on an
    address that other machines can reach. Each change is logged to standard error.
    """
    asyncio.run(_serve(listen, read_only, url, as_json))


async def _serve(listen: tuple[str, int], read_only: bool, url: str | None, as_json: bool) -> None:
    try:
        from openmessaging.server.logs import LogSection, configure
        from openmessaging.server.standalone import TOKEN, dashboard
    except ImportError as cause:
        step = 'Install it: pip install "openmessaging[http]"'
        raise bad_argument(f"HTTP is not installed here ({cause})", next_step=step) from cause

    configure(LogSection())  # This shows the audit log.
    where, attributes, emulate = connection(url, create=False)
    attributes.pop(IF_OWNER, None)  # it also sends, as a server does
    with StopSignals() as signals:
        async with (
            allow_schedules(connect(where, attributes, emulate=emulate)) as access_point,
            dashboard(access_point, *listen, os.environ.get(TOKEN), read_only=read_only) as http,
        ):
            if as_json:
                print_json({"http": http})
            click.echo(f"oms dashboard: open {http}/ui/", err=True)
            await signals.came.wait()
