"""The `oms` command: the table of subcommands, and error handling.

Nothing but click is imported until a command is called, so that `oms --help` and completion are quick.
"""

from __future__ import annotations

import importlib
import os
import sys
from typing import Any

import click

from openmessaging.system.pipes import discard_without_console, is_broken, write_utf8

_SECTIONS = {
    "Everyday commands": {
        "demo": "Run a demo that sends flight records, kills a process, and checks that none is lost.",
        "run": "Run an app until SIGTERM or Ctrl-C.",
        "send": "Send messages to a queue.",
        "receive": "Receive messages from a queue, or peek at them.",
        "queue": "Create, inspect, change, copy and delete queues.",
        "job": "List, count, show, cancel and retry jobs, or run them now.",
        "dashboard": "Serve a web dashboard of an app's jobs, workers, schedules and queues.",
        "serve": "Serve a store to other processes and machines, until SIGTERM or Ctrl-C.",
        "sql": "Query queues with SQL, and join them with one another and with files.",
    },
    "Messages and groups": {
        "group": "List, describe, pause, limit, seek and delete consumer groups.",
        "dead-letter": "List, show and redrive dead letters: messages that failed too often.",
        "delayed": "List, cancel and reschedule messages that are not due yet.",
        "schedule": "Manage schedules, which send messages at intervals or by a cron expression.",
        "route": "Manage routes, which filter messages and copy them from one queue to others.",
        "transaction": "List prepared messages, and commit or roll back those whose producer is gone.",
        "request": "Send a request to the services of a queue, and print the reply.",
        "rpc": "List and ping the services that answer requests.",
    },
    "Apps": {
        "check": "Check that a system has the features, permissions and guarantees that an app needs.",
        "debug": "Run an app's handler on one stored message, and show the result.",
        "docs": "Write the AsyncAPI 3.0 document of an app.",
    },
    "Data": {
        "connect": "Move data between queues and files, databases or HTTP, with pipelines of connectors.",
        "schema": "Register, list and copy schemas, and check that a change is compatible.",
        "mirror": "Copy queues from one messaging system to another.",
        "diff": "Compare queues of two messaging systems.",
    },
    "Servers and stores": {
        "status": "Show a server's message rates, lagging groups, connections and storage.",
        "connections": "Show who holds a server's connections, also when it has no room for more.",
        "namespace": "Create, inspect, limit and delete namespaces.",
        "user": "Manage the users of a server, and their tokens, roles and permissions.",
        "cluster": "Show the nodes of a cluster, add and remove them, and move the leadership.",
        "backup": "Back up a store into a directory, while it is in use.",
        "restore": "Restore a backup into a new store.",
        "store": "Inspect, verify and repair the files of a store.",
        "upgrade": "Upgrade the schema of PostgreSQL, or finish an upgrade on PostgreSQL or Redis.",
        "ledger": "Prove and verify the entries of a log, and read or convert the files of DLedger.",
    },
    "Tests and tools": {
        "servers": "Start and stop real messaging systems on this machine.",
        "bench": "Benchmark messaging systems with the workloads of the OpenMessaging Benchmark.",
        "chaos": "Inject faults into a local cluster under load, and check what clients saw.",
        "conformance": "Test which parts of the standard a messaging system supports.",
        "completion": "Print the script that completes commands in a shell.",
    },
}
COMMANDS = {name: text for section in _SECTIONS.values() for name, text in section.items()}
"""Each is the object `command` of the module of that name in this package."""

_EPILOG = """\b
Exit codes:
  0  done
  1  it failed; standard error says why and what to do
  2  the command line is wrong
  3  nothing found: no message to receive, no such dead letter or delayed message
  4  queues or tables differ (`diff`, `connect verify`), or a schema is incompatible (`schema check`)

With --json, results go to standard output and errors to standard error, both as JSON. Most commands print one
document. `send`, `receive`, `dead-letter list`, `transaction list`, `store dump`, `servers up`, `servers down`,
`delayed cancel` and `delayed reschedule` print one document per line.
"""

INTERRUPTED = 130
BROKEN_PIPE = 141
"""Exit codes as a shell gives them for SIGINT and SIGPIPE."""


class Root(click.Group):
    """A group whose commands are imported when they are needed."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        """Names in the order of the table."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002
        """Import a command."""
        if cmd_name not in COMMANDS:
            return None
        module = importlib.import_module(f"openmessaging.cli.{cmd_name.replace('-', '_')}")
        command: click.Command = module.command
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command; the error for an unknown one names the one that was probably meant."""
        if args[0] not in COMMANDS and not args[0].startswith("-") and not ctx.resilient_parsing:
            ctx.fail(f"No such command {args[0]!r}. {_meant(args[0])}".strip())
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        """List the commands without importing them."""
        width = max(map(len, COMMANDS))
        for title, commands in _SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), text) for name, text in commands.items()])

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command; exit silently if the reader closes the pipe."""
        try:
            result = super().invoke(ctx)
            sys.stdout.flush()
        except OSError as failure:
            if not is_broken(failure):
                raise
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # for the flush at exit
            ctx.exit(BROKEN_PIPE)
        return result

    def main(self, args: Any = None, *rest: Any, **options: Any) -> Any:  # noqa: ARG002 - click's signature
        """Run the command line and exit with its code."""
        discard_without_console()
        write_utf8()
        arguments = list(sys.argv[1:] if args is None else args)
        sys.exit(run(self, arguments))


def _meant(word: str) -> str:
    from difflib import get_close_matches

    from openmessaging.model.arguments import other_words

    if step := other_words.advice(other_words.COMMANDS, word):
        return f"{step}."
    return "".join(f"Did you mean {near!r}?" for near in get_close_matches(word, COMMANDS, 1))


def run(group: click.Group, arguments: list[str]) -> int:
    """Run a command line; its exit code. Errors are printed to standard error, as JSON with `--json`."""
    as_json = "--json" in arguments
    try:
        status = click.Group.main(group, arguments, prog_name="oms", standalone_mode=False)
        return status if isinstance(status, int) else 0
    except click.Abort:
        return INTERRUPTED
    except Exception as failure:
        from openmessaging.cli.failure import report

        if os.environ.get("OMS_DEBUG"):
            raise
        return report(failure, as_json)


def _version(ctx: click.Context, _: click.Parameter, asked: bool) -> None:
    if asked:
        from importlib.metadata import PackageNotFoundError, version

        try:
            click.echo(f"oms {version('openmessaging')}")
        except PackageNotFoundError:
            click.echo("oms, not installed")
        ctx.exit()


@click.command(cls=Root, epilog=_EPILOG, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--version", is_flag=True, is_eager=True, expose_value=False, callback=_version, help="Show the version.")
def main() -> None:
    """Durable messaging from the command line; no server needed.

    --url takes a directory (./orders) or a URL (redis://HOST, kafka://HOST, oms://HOST). The default is the variable
    OMS_URL, or else a store in the user's data directory. OMS_DEBUG=1 shows the traceback of an error.
    """
