"""`oms job`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import click
import msgspec

from openmessaging.app.jobs import lookup
from openmessaging.app.jobs.group import GroupJobs
from openmessaging.app.jobs.queues import STATES, require_support
from openmessaging.app.jobs.state import Job, JobState
from openmessaging.cli.failure import NOTHING
from openmessaging.cli.options import connection, duration, store_options
from openmessaging.cli.output import as_text, escape_controls, print_fields, print_json
from openmessaging.model.codec import JsonCodec
from openmessaging.model.destination import split_name
from openmessaging.model.errors import error
from openmessaging.runtime.aio.access_point import AccessPoint, connect

T = TypeVar("T")
group_option = click.option("--group", help="Its consumer group, if several keep results.")


@click.group("job")
def command() -> None:
    """Show the state and the result of a job, or cancel it.

    A job is a message to a listener with keep_results. Its ID is the message's. Exit code 3: it is unknown.
    """


@command.command("show")
@click.argument("queue")
@click.argument("job_id", metavar="ID")
@group_option
@click.option("--wait", type=duration, default="0", metavar="DURATION", help="Wait so long for it to end, such as 30s.")
@store_options
def show(queue: str, job_id: str, group: str | None, wait: float, url: str | None, as_json: bool) -> int:
    """Show the state, progress, result or error of the job ID in QUEUE."""

    async def find(access_point: AccessPoint, groups: list[GroupJobs]) -> Job[Any]:
        return await lookup.find(await access_point.get_driver(), groups, job_id, Any, wait)

    job = asyncio.run(_with_groups(url, queue, group, find))
    if as_json:
        print_json(job)
    else:
        fields = {name: value for name, value in msgspec.structs.asdict(job).items() if value is not None}
        print_fields({name: _shown(value) for name, value in fields.items()})
    return NOTHING if job.state is JobState.UNKNOWN else 0


@command.command("cancel")
@click.argument("queue")
@click.argument("job_id", metavar="ID")
@group_option
@store_options
def cancel(queue: str, job_id: str, group: str | None, url: str | None, as_json: bool) -> int:
    """Cancel the job ID in QUEUE, whether it waits, is delayed or runs. Exit code 3: it is done, failed or unknown."""

    async def ask(access_point: AccessPoint, groups: list[GroupJobs]) -> bool:
        async with access_point.create_producer() as producer:
            return await lookup.cancel(await access_point.get_driver(), producer, groups, job_id)

    cancelled = asyncio.run(_with_groups(url, queue, group, ask))
    if as_json:
        print_json({"id": job_id, "cancelled": cancelled})
    elif cancelled:
        print(f"cancelled {job_id}")
    else:
        click.echo(f"oms: {job_id} is done, failed or unknown; `oms job show` says which", err=True)
    return 0 if cancelled else NOTHING


async def _with_groups(
    url: str | None, queue: str, group: str | None, use: Callable[[AccessPoint, list[GroupJobs]], Awaitable[T]]
) -> T:
    """Call a function with the groups of a queue that keep results. Raises 1404 if none does."""
    where, attributes, emulate = connection(url, create=False)
    async with connect(where, attributes, emulate=emulate) as access_point:
        require_support(access_point)
        manager, name = access_point.resource_manager(), access_point.full(queue)
        known = (await manager.describe_queue(name)).groups
        queues = await manager.list_queues(split_name(name)[0])
        names = [each for each in ([group] if group else known) if f"{name}.{each}{STATES}" in queues]
        if not names:
            text = f"no group {f'{group} ' if group else ''}of {name} keeps results"
            raise error(1404, text, next_step="Give its listener keep_results=, and start it")
        driver = await access_point.get_driver()
        return await use(access_point, [GroupJobs(driver, name, each, _AnyCodec()) for each in names])


class _AnyCodec(JsonCodec):
    """Reads the results of an app whose codec is not known here: as JSON if they are, otherwise as bytes."""

    def decoder(self, kind: Any) -> Callable[[bytes], Any]:  # noqa: ARG002 - always any
        """See `Codec.decoder`."""

        def decode(body: bytes) -> Any:
            try:
                return msgspec.json.decode(body)
            except (msgspec.DecodeError, UnicodeDecodeError):
                return body

        return decode


def _shown(value: Any) -> str:
    if isinstance(value, str):
        return escape_controls(value)
    return as_text(value if isinstance(value, bytes) else msgspec.json.encode(value))
