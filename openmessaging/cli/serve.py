"""`oms serve`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from openmessaging.cli.options import address
from openmessaging.model.errors import bad_argument

if TYPE_CHECKING:
    from openmessaging.server.config import Config


_SWITCH = 0.0002
"""GIL switch interval in seconds. The event loop needs the GIL after each system call, so Python's default of 5 ms
would add tens of ms to a request while maintenance reads a segment."""


def _addresses(context: click.Context, option: click.Parameter, given: Sequence[str]) -> list[tuple[str, int]]:
    """The addresses of a repeated option. As with other options, a later one overrides one of the same port."""
    found: list[tuple[str, int]] = []
    for text in given:
        more = [at for each in text.split(",") if (at := address(context, option, each.strip()))]
        ports = {port for _, port in more if port}
        found = [each for each in found if each[1] not in ports] + more
    return found


@click.command("serve")
@click.option("--config", "file", metavar="FILE", envvar="OMS_SERVE_CONFIG", help="A TOML configuration file.")
@click.option("--store", metavar="DIR", help="The store's directory. Default: in the user's data directory.")
@click.option(
    "--listen",
    callback=address,
    metavar="[HOST:]PORT",
    help="Address for the native protocol; port 0 picks a free one.  [default: 127.0.0.1:7667]",
)
@click.option("--http", callback=address, metavar="[HOST:]PORT", help="Also serve HTTP and the dashboard.")
@click.option(
    "--kafka",
    callback=_addresses,
    multiple=True,
    metavar="[HOST:]PORT",
    help="Also serve Kafka clients. May be repeated.",
)
@click.option("--cluster", metavar="FILE", help="Run as a node of the cluster that this TOML file describes.")
@click.option("--node", metavar="NAME", help="This node's name in the cluster file, which gives its addresses.")
@click.option("--unix", metavar="PATH", help="Also listen on a Unix socket, for this user only.")
@click.option(
    "--flush",
    type=click.Choice(["always", "interval", "never"]),
    help="When messages are synced to disk: before the send returns (default), every second, or by the OS.",
)
@click.option("--log-format", type=click.Choice(["text", "json"]), help="Format of the log on standard error.")
@click.option(
    "--log-level", type=click.Choice(["debug", "info", "warning", "error"]), help="Lowest level that is logged."
)
@click.option("--check", is_flag=True, help="Only check the configuration, and the certificate.")
@click.option("--json", "as_json", is_flag=True, help='Print {"url": …} to standard output when the server is ready.')
def command(file: str | None, check: bool, as_json: bool, **given: Any) -> int:
    """Serve a store to other processes and machines, until SIGTERM or Ctrl-C.

    Programs connect to oms://HOST:PORT instead of the directory. Without users, local clients may do everything and
    remote ones are refused; `oms user add` creates the first user. Remote clients need users and TLS. SIGHUP reloads
    users and certificates.

    Options override the environment variables OMS_SERVE_<SECTION>_<KEY>, which override the configuration file.
    """
    import asyncio

    config = configured(file, **given, needs_store=not check)
    if check:
        _check(config)
        click.echo(f"oms serve: {file or config.cluster.file or 'the configuration'} is valid", err=True)
        return 0
    try:
        import uvloop

        factory: Any = uvloop.new_event_loop
    except ImportError:
        factory = None
    with asyncio.Runner(loop_factory=factory) as runner:
        runner.run(_serve(config, as_json))
    return 0


def _check(config: Config) -> None:
    import tempfile
    import time

    from msgspec.structs import replace

    from openmessaging.model.errors import OMSRuntimeException
    from openmessaging.server.node import check
    from openmessaging.server.preflight import check_certificate

    with tempfile.TemporaryDirectory() as empty:
        try:
            node = check(replace(config, store=replace(config.store, path=config.store.path or empty)))
        except OMSRuntimeException as failure:
            if empty not in failure.next_step:
                raise
            step = "Name their file in security.users, or add --store DIR if they are kept there"
            raise bad_argument(failure.reason, next_step=step, field=failure.field) from None
    check_certificate(node, time.time())
    for text in node.cluster.file.other_ports(node.config) if node.cluster else ():
        click.echo(f"oms serve: warning: {text}", err=True)


def configured(
    file: str | None,
    store: str | None,
    listen: tuple[str, int] | None,
    http: tuple[str, int] | None,
    unix: str | None,
    flush: str | None,
    log_format: str | None = None,
    log_level: str | None = None,
    cluster: str | None = None,
    node: str | None = None,
    kafka: Sequence[tuple[str, int]] = (),
    *,
    needs_store: bool = True,
) -> Config:
    """Merge the configuration file, the environment and the options."""
    from msgspec.structs import replace

    from openmessaging.cli.options import default_url
    from openmessaging.server.config import join_address

    config = _load_config(file)
    cluster_file = cluster or config.cluster.file

    stored: dict[str, Any] = {}
    if flush:
        stored["flush"] = flush
    if store:
        stored["path"] = store
    elif not config.store.path:
        if not cluster_file:
            stored["path"] = default_url()
        elif needs_store:  # the default store would stop working for this user's other programs
            raise bad_argument("a node needs its own store", next_step="Add --store DIR", field="store.path")

    listening: dict[str, Any] = {}
    if listen:
        listening["tcp"] = join_address(listen)
    if unix:
        listening["unix"] = unix

    logged = {"format": log_format or config.log.format, "level": log_level or config.log.level}
    return replace(
        config,
        cluster=replace(config.cluster, file=cluster_file, node=node or config.cluster.node),
        log=replace(config.log, **logged),
        store=replace(config.store, **stored),
        listen=replace(config.listen, **listening),
        http=replace(config.http, listen=join_address(http)) if http else config.http,
        kafka=replace(config.kafka, listen=",".join(map(join_address, kafka))) if kafka else config.kafka,
    )


def _load_config(file: str | None) -> Config:
    """Load the configuration from the file, if there is one, and from the environment."""
    import os
    from pathlib import Path

    from openmessaging.server.config import load
    from openmessaging.system.text import decoded

    try:
        text = decoded(Path(file).read_bytes(), file) if file else ""
    except OSError as cause:
        raise bad_argument(f"{file} cannot be read: {cause}", field="--config") from cause

    environment = {name: value for name, value in os.environ.items() if name != "OMS_SERVE_CONFIG"}
    return load(text, file or "", environment)


async def _serve(config: Config, as_json: bool) -> None:
    import asyncio
    import contextlib
    import gc
    import json
    import logging
    import signal
    import sys

    from openmessaging.endpoint.process_limits import check_memory, files_needed
    from openmessaging.server.logs import configure
    from openmessaging.server.node import node_for
    from openmessaging.system import machine
    from openmessaging.system.signals import StopSignals

    configure(config.log)
    check_memory()
    machine.allow_files(files_needed(config.limits.max_connections, config.http.max_connections))
    sys.setswitchinterval(_SWITCH)

    def say(text: str) -> None:
        if config.log.format == "json":
            logging.getLogger("openmessaging.server").info("%s", text)
        else:
            click.echo(f"oms serve: {text}", err=True)

    node = node_for(config)
    with StopSignals() as signals:
        await node.start()
        gc.collect()
        gc.freeze()  # start-up objects are permanent; rescanning them would stall clients
        with contextlib.suppress(NotImplementedError, AttributeError):  # not on Windows
            asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, node.security.reload)
        try:
            if as_json:
                more = {"cluster": node.cluster.file.name, "node": config.cluster.node} if node.cluster else {}
                more |= {"kafka": node.kafka.bootstrap_servers} if node.kafka else {}
                click.echo(json.dumps({"url": node.url, "http": node.http_url, "store": node.store_url, **more}))
            # The first line ends with the URL, as programs that start a server read it from there.
            url = node.url or (node.http_url and f"oms:{node.http_url}/local")
            at = " and ".join(filter(None, (config.listen.unix, url)))
            role = f" as node {config.cluster.node} of {node.cluster.file.name}" if node.cluster else ""
            say(f"serving {node.store_url}{role}; programs connect to {at}")
            for text in node.cluster.file.other_ports(node.config) if node.cluster else ():
                logging.getLogger("openmessaging.server").warning("%s", text)
            for servers in node.kafka.all_bootstrap_servers() if node.kafka else ():
                say(f"for Kafka's clients: bootstrap.servers={servers}")
            if node.http_url:
                say(f"the dashboard, for a browser: {node.http_url}/ui/")
            else:
                say("no dashboard: --http 7668 opens one")
            ends = [asyncio.ensure_future(each.wait()) for each in (signals.came, node.failed)]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for each in ends:
                each.cancel()
            if node.failure is not None:
                raise node.failure
            say("stopping")
            await node.drain()
        finally:
            await node.close()
