"""`oms upgrade`."""

from __future__ import annotations

import asyncio

import click

from openmessaging.cli.options import confirm, connection, store_options, yes_option
from openmessaging.cli.output import counted, print_json
from openmessaging.model.access_point import UPGRADE_AT, UpgradeTime
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.access_point import connect
from openmessaging.runtime.drivers import resolve
from openmessaging.tasks.store.native.upgrading import FINISH, finish_upgrade, old_state_queues


@click.command("upgrade")
@click.option("--finish", is_flag=True, help="End the format of 0.4.0. This cannot be undone.")
@yes_option
@store_options
def command(finish: bool, yes: bool, url: str | None, as_json: bool) -> None:
    """Upgrade the schema of PostgreSQL, or finish an upgrade on PostgreSQL or Redis.

    Without --finish, this upgrades the schema as the first worker would, and earlier releases keep working. It also
    lists the queues to which jobs are still copied for 0.4.0.

    With --finish, it deletes those queues. Stop all processes of 0.4.0 first. PostgreSQL refuses them afterwards.

    \b
    oms upgrade --finish --url postgresql://localhost/shop
    """
    state_queues = asyncio.run(_upgrade(url, finish=finish, yes=yes))

    if as_json:
        print_json({"finished": finish and state_queues is not None, "old_queues": state_queues or []})
    elif state_queues is None:
        print("This system needs no such step.")
    elif finish:
        print(f"The format of 0.4.0 has ended; {counted(len(state_queues), 'queue')} deleted.")
    elif state_queues:
        print("The format is up to date. Each change of a job is still copied to these queues, which 0.4.0 reads:")
        print(_indented(state_queues))
        print(f"Once no process of 0.4.0 is left and you will not go back, run `{FINISH}`.")
    else:
        print("The format is up to date.")


async def _upgrade(url: str | None, *, finish: bool, yes: bool) -> list[str] | None:
    """Return the state queues that only 0.4.0 reads or has read, or None for a system without a job table."""
    where, attributes, emulate = connection(url, create=False)
    attributes[UPGRADE_AT] = UpgradeTime.CONNECTING

    async with connect(where, attributes, emulate=emulate) as access_point:
        if (await access_point.get_driver()).job_table is None:
            return None

    # Only these emulations show the settings of a queue whose workers still need its state queues.
    async with connect(where, attributes, emulate=[Capability.FILTER, Capability.EXPIRY]) as access_point:
        driver = await access_point.get_driver()
        state_queues = await old_state_queues(driver)

        if finish:
            confirm(_question(resolve(where, attributes).url, state_queues), yes)
            await finish_upgrade(driver, state_queues)
        return state_queues


def _question(url: str, state_queues: list[str]) -> str:
    deletion = f"These queues will be deleted:\n{_indented(state_queues)}\n" if state_queues else ""
    return f"{deletion}0.4.0 will no longer work on {url}, and there is no way back. Finish the upgrade?"


def _indented(names: list[str]) -> str:
    return "\n".join(f"  {name}" for name in names)
