"""`oms upgrade`: upgrades PostgreSQL's schema, and ends the format of 0.4.0 on PostgreSQL and Redis."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import click
import msgspec

from openmessaging.cli.options import confirm, connection, store_options, yes_option
from openmessaging.cli.output import counted, print_json
from openmessaging.model.access_point import UPGRADE_AT, UpgradeTime
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.access_point import connect
from openmessaging.runtime.drivers import resolve
from openmessaging.tasks.store.native.upgrading import FINISH, finish_upgrade, kept_state_queues, old_state_queues

_OLD = "Each change of a job is still copied to these queues, which 0.4.0 reads:"
_KEPT = "These queues stay, because no upgraded worker has indexed their jobs yet, or because their workers need them:"


class Report(msgspec.Struct):
    """The state of an upgrade."""

    finished: bool = False
    old_queues: list[str] = []
    """The state queues that only 0.4.0 reads. If the upgrade was finished, they are deleted."""
    kept_queues: list[str] = []
    """The state queues of tasks that stay, because they hold the only copy of their jobs."""


@click.command("upgrade")
@click.option("--finish", is_flag=True, help="End the format of 0.4.0. This cannot be undone.")
@yes_option
@store_options
def command(finish: bool, yes: bool, url: str | None, as_json: bool) -> None:
    """Upgrade the schema of PostgreSQL, or finish an upgrade on PostgreSQL or Redis.

    Without --finish, this upgrades the schema as the first worker would, and earlier releases keep working. It also
    lists the queues to which jobs are still copied for 0.4.0.

    With --finish, it deletes those queues. Stop all processes of 0.4.0 first. Afterwards, its workers are refused
    when they start. If the command is interrupted, run it again.

    \b
    oms upgrade --finish --url postgresql://localhost/shop
    """
    with _showing_migrations():
        report = asyncio.run(_upgrade(url, finish=finish, yes=yes))

    if as_json:
        print_json(report or Report())
    elif report is None:
        print("This system needs no such step.")
    elif report.finished:
        print(f"The format of 0.4.0 has ended; {counted(len(report.old_queues), 'queue')} deleted.")
        print(_listed(_KEPT, report.kept_queues), end="")
    else:
        print("The format is up to date.")
        print(_listed(_KEPT, report.kept_queues) + _listed(_OLD, report.old_queues), end="")
        if report.old_queues:
            print(f"Once no process of 0.4.0 is left and you will not go back, run `{FINISH}`.")


async def _upgrade(url: str | None, *, finish: bool, yes: bool) -> Report | None:
    """Upgrade a system, and return what was found. Returns None for a system without a job table."""
    where, attributes, emulate = connection(url, create=False)
    attributes[UPGRADE_AT] = UpgradeTime.CONNECTING

    async with connect(where, attributes, emulate=emulate) as access_point:
        if (await access_point.get_driver()).job_table is None:
            return None

    # A queue with an emulated filter or `expired_queue` still needs its state queues. Those settings are visible only
    # through their emulations.
    async with connect(where, attributes, emulate=[Capability.FILTER, Capability.EXPIRY]) as access_point:
        driver = await access_point.get_driver()
        old_queues = await old_state_queues(driver)
        report = Report(finish, old_queues, await kept_state_queues(driver, old_queues))

        if finish:
            confirm(_question(resolve(where, attributes).url, report), yes)
            await finish_upgrade(driver, old_queues, partial(click.echo, err=True))
        return report


def _question(url: str, report: Report) -> str:
    queues = _listed(_KEPT, report.kept_queues) + _listed("These queues will be deleted:", report.old_queues)
    return f"{queues}Workers of 0.4.0 will be refused on {url}, and there is no way back. Finish the upgrade?"


def _listed(heading: str, names: list[str]) -> str:
    """Return the lines of a list with its heading, or nothing for an empty list."""
    if not names:
        return ""
    return f"{heading}\n" + "".join(f"  {name}\n" for name in names)


@contextmanager
def _showing_migrations() -> Iterator[None]:
    """Print the driver's log of changes to PostgreSQL's schema on standard error."""
    logger = logging.getLogger("openmessaging.postgresql")
    handler = logging.StreamHandler()
    level = logger.level

    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)
