"""`oms bench worker`."""

from __future__ import annotations

import asyncio
import sys

import click

from openmessaging.cli.options import address
from openmessaging.cli.output import escape_controls, print_json


@click.command("worker")
@click.option(
    "--listen",
    metavar="HOST:PORT",
    default="127.0.0.1:8080",
    show_default=True,
    callback=address,
    help="The address to listen on. A non-loopback address needs a token.",
)
@click.option(
    "--token",
    metavar="TOKEN",
    envvar="OMS_BENCH_TOKEN",
    help="A secret that coordinators must send. The variable hides it from `ps`.  [env: OMS_BENCH_TOKEN]",
)
@click.option("--json", "as_json", is_flag=True, help='Print {"url": …} to standard output when the worker is ready.')
def command(listen: tuple[str, int], token: str | None, as_json: bool) -> None:
    """Produce and consume for `oms bench run --workers URL,...`, or for the coordinator of the Java benchmark.

    Whoever can call a worker can make it import any installed module and connect anywhere. The Java coordinator
    sends the token as part of the URL: http://HOST:PORT/TOKEN. SIGTERM or Ctrl-C ends the run and the worker.
    """
    from openmessaging.benchmark.suite import loop_factory
    from openmessaging.benchmark.workers.server import LISTENING, serve

    def log(line: str) -> None:
        click.echo(escape_controls(line), err=True)

    def listening(url: str) -> None:
        log(LISTENING + url)
        if as_json:
            print_json({"url": url})

    sys.path.append("")  # for the module of a driver
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.run(serve(*listen, token or "", log, listening))
