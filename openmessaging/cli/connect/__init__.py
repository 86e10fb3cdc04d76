"""`oms connect`."""

import click

from openmessaging.cli.connect import author, check, manage, run, verify

__all__ = ["author", "check", "command", "manage", "run", "verify"]


@click.group("connect", commands=[*run.COMMANDS, *manage.COMMANDS, *verify.COMMANDS, *check.COMMANDS, *author.COMMANDS])
def command() -> None:
    """Move data between queues and files, databases or HTTP, with pipelines of connectors.

    \b
    oms connect create first.yaml
    oms connect dry-run first.yaml
    oms connect run first.yaml

    `run` runs a pipeline in its own process. For long-running pipelines, start one or more `worker` processes and
    `apply` the files.
    """
