"""`oms run`."""

from __future__ import annotations

import asyncio
import gc
import io
import json
import logging
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import redirect_stderr
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click

from openmessaging.cli.failure import report
from openmessaging.cli.options import address, app_url_option, byte_count, duration, load_app
from openmessaging.system.console_log import FORMAT, ConsoleHandler
from openmessaging.system.logs import escape_for_terminal
from openmessaging.system.supervisor import detach_thread

LINGER = 2.0
"""Seconds that threads and coroutines of an app have to end after the app has."""
_WORKER = (
    "import gc, json, os, sys; gc.disable(); sys.path[:] = json.loads(os.environ.pop('OMS_WORKER_PATH')); "
    "from openmessaging.cli import main; main()"
)
"""The program of a worker, which finds modules where its supervisor does. See `_collect_garbage_from_now`."""
_WORKER_URL = "OMS_WORKER_URL"
"""The variable that gives workers `--url`. Every user of the machine could read a password in their arguments."""


class Choice(NamedTuple):
    """The names of `--only` (None: all) and `--except`."""

    only: list[str] | None
    exclude: list[str]


def _size(_: click.Context, __: click.Parameter, text: str | None) -> int | None:
    """Bytes, or a number with a unit."""
    if text is None:
        return None
    size = byte_count(text) or 0
    if size < 1_000_000:  # no process is that small, so a unit is missing
        raise click.BadParameter(f"{text!r} is not the size of a process; write it as 500MB, 2GiB or in bytes.")
    return size


def _grace(_: click.Context, __: click.Parameter, text: str | None) -> float | None:
    return None if text is None else duration(text)


@click.command("run")
@click.argument("target", metavar="MODULE:APP")
@app_url_option
@click.option("--reload", is_flag=True, help="Restart when a Python file below this directory changes.")
@click.option("--workers", type=click.IntRange(1), default=1, show_default=True, help="Number of worker processes.")
@click.option(
    "--concurrency", type=click.IntRange(1), metavar="N", help="Maximum number of jobs that a worker runs at once."
)
@click.option("--max-jobs", type=click.IntRange(1), metavar="N", help="Replace a child process after this many jobs.")
@click.option(
    "--max-memory",
    callback=_size,
    metavar="SIZE",
    help="Replace a child process that uses more memory than this, such as 500MB.",
)
@click.option(
    "--grace",
    callback=_grace,
    metavar="SECONDS",
    help="Time for running jobs to finish after SIGTERM. Default: the app's setting, or 30.",
)
@click.option(
    "--health",
    callback=address,
    metavar="[HOST:]PORT",
    help="Serve /health/live, /health/ready, /metrics and /docs at this address.",
)
@click.option("--once", is_flag=True, help="Exit when all waiting messages are handled.")
@click.option("--only", multiple=True, metavar="NAME", help="Run only this listener or queue; repeat, or use commas.")
@click.option(
    "--except", "exclude", multiple=True, metavar="NAME", help="Run everything except this listener or queue."
)
@click.option("--quiet", is_flag=True, help="Log warnings only.")
@click.option("--verbose", is_flag=True, help="Also log the start of each job.")
@click.option("--line", type=int, hidden=True)
def command(
    target: str,
    url: str | None,
    reload: bool,
    workers: int,
    health: tuple[str, int] | None,
    once: bool,
    only: tuple[str, ...],
    exclude: tuple[str, ...],
    quiet: bool,
    verbose: bool,
    line: int | None,
    **limits: float | None,
) -> int:
    """Run an app until SIGTERM or Ctrl-C. Running calls then finish, and prefetched messages are released.

    With --once, the app also exits when no messages are left to handle. Use this to run it from cron.

    Each worker is a process, and all workers join the same consumer groups. A stuck worker is replaced. Workers can
    share a store in a directory, but an in-memory store needs --workers 1. To select tasks with --only or --except,
    name their queue.
    """
    from openmessaging.system.signals import end_by

    if os.getpid() == 1:  # PID 1 of a container ignores unhandled signals, and loading takes a while
        signal.signal(signal.SIGTERM, end_by)
    if once and (reload or workers > 1):
        raise click.UsageError("--once runs a single worker: leave out --reload and --workers")
    if quiet and verbose:
        raise click.UsageError("give either --quiet or --verbose")
    if verbose:
        logging.getLogger("openmessaging.jobs").setLevel(logging.DEBUG)
    given = {name: value for name, value in limits.items() if value is not None}
    if line is not None:
        choice = Choice(_names(only) if only else None, _names(exclude))
        return _work(line, target, os.environ.pop(_WORKER_URL, url), choice, given, workers, once, quiet)
    arguments = [target, f"--workers={workers}"]
    arguments += [f"--only={name}" for name in only] + [f"--except={name}" for name in exclude]
    arguments += [f"--{name.replace('_', '-')}={value}" for name, value in given.items()]
    arguments += ["--once"] * once + ["--quiet"] * quiet + ["--verbose"] * verbose
    logging.basicConfig(level=logging.WARNING if quiet else logging.INFO, format=FORMAT)
    status = _supervise(arguments, url, workers, reload, health)
    if status < 0:
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # or this one's would replace the worker's
        end_by(-status)
    return status


def _names(options: tuple[str, ...]) -> list[str]:
    return [name.strip() for option in options for name in option.split(",")]


def _supervise(
    arguments: list[str], url: str | None, workers: int, reload: bool, health: tuple[str, int] | None
) -> int:
    from openmessaging.app.run.supervision.supervisor import Supervisor

    def say(text: str) -> None:
        click.echo(f"oms run: {escape_for_terminal(text)}", err=True)

    flags = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]
    flags += ["-u"] if getattr(sys.__stdout__, "write_through", False) else []
    command = [sys.executable, *flags, "-P", "-c", _WORKER, "run", *arguments]
    environment = {**os.environ, "OMS_WORKER_PATH": json.dumps(list(map(str, sys.path)))}
    if url is not None:
        environment[_WORKER_URL] = url
    folder = Path.cwd() if reload else None
    return Supervisor(command, workers, folder, say, health=health, environment=environment).run()


def _work(
    descriptor: int,
    target: str,
    url: str | None,
    choice: Choice,
    limits: dict[str, float],
    workers: int,
    once: bool,
    quiet: bool,
) -> int:
    from openmessaging.app.declare.selection import select
    from openmessaging.app.run.debugger import BreakpointHook
    from openmessaging.app.run.pool import entry
    from openmessaging.app.run.supervision.channel import Refused, printable
    from openmessaging.app.run.supervision.supervisor_channel import open_channel
    from openmessaging.app.run.supervision.worker import attach, runs_users_code
    from openmessaging.drivers.embedded.ownership import leave_to, serve_in_this_loop
    from openmessaging.model.access_point import UpgradeTime
    from openmessaging.runtime.drivers import resolve

    _collect_garbage_from_now()
    line = open_channel(descriptor)
    leave_to(line)  # the app may open its store while it is imported, before its URL is known
    settle_logging = _log_meanwhile(quiet)
    try:
        app = load_app(target, url, UpgradeTime.CONNECTING)
        chosen = select(app, *choice)
        if resolve(app.url, app.attributes).driver == "memory" and workers > 1:
            text = (
                "a store in memory is held by one process, so --workers is 1 there; raise the listeners' `concurrency`"
            )
            raise click.UsageError(text, click.get_current_context())
    except Exception as failure:
        with redirect_stderr(io.StringIO()) as printed:  # the supervisor prints it once for all workers
            if os.environ.get("OMS_DEBUG"):
                traceback.print_exc()
            code = report(failure, False)
        line.tell(Refused(printable(printed.getvalue())))
        return code
    for name, value in limits.items():
        setattr(app, name, value)
    if app.lifespan is None:  # now, so that children inherit it
        settle_logging()
    attach(app, chosen, line, settle_logging)
    sys.breakpointhook = BreakpointHook()

    has_sent_on_import = bool(app._standalone)
    if not has_sent_on_import:  # or each child that imports it would send again
        entry.register(app, target.partition(":")[0])

    async def main() -> None:
        if not has_sent_on_import and not runs_users_code(app, chosen):
            serve_in_this_loop(app.url)

        try:
            async with line.serving(app):
                await app.run(once=once, only=choice.only, exclude=choice.exclude)
        finally:
            detach_thread("forced-exit", partial(_end_soon, sys.exception(), asyncio.get_running_loop()))

    asyncio.run(main())
    return 0


def _collect_garbage_from_now() -> None:
    """Load the rest of a worker's own code, and switch on the garbage collector, which would only have scanned it.

    That code stays for good, so no later collection looks at it either. The app comes afterwards, and is not affected.
    """
    import openmessaging.app.application
    import openmessaging.app.run.runner  # noqa: F401

    gc.freeze()
    gc.enable()


def _log_meanwhile(quiet: bool) -> Callable[[], None]:
    """Log to standard error without a handler on the root, beside which the app's `basicConfig` would do nothing.

    Returns the function to call once the app has had its say, which adds that handler if there still is none.
    """
    before, handler = logging.lastResort, ConsoleHandler()
    logging.lastResort = handler
    logging.root.setLevel(logging.WARNING if quiet else logging.INFO)

    def settle() -> None:
        logging.lastResort = before
        logging.basicConfig(handlers=[handler])
        if quiet:
            logging.root.setLevel(max(logging.root.level, logging.WARNING))

    return settle


def _end_soon(failure: BaseException | None, loop: asyncio.AbstractEventLoop) -> None:
    """Force the process to exit despite leftover threads or uncancellable coroutines, which Python would wait for."""
    left: list[str] = []
    while not left:
        time.sleep(LINGER)
        left = [each.name for each in threading.enumerate() if not (each.daemon or each is threading.main_thread())]
        if loop.is_running():
            left += [str(each.get_coro()) for each in asyncio.all_tasks(loop)]
    code = report(failure, False) if isinstance(failure, Exception) else 0
    text = "exiting without waiting for: %s"
    logging.getLogger("openmessaging.app").warning(text, ", ".join(left))
    logging.shutdown()
    os._exit(code)
