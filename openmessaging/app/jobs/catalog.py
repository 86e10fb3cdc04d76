"""Finds the jobs of a system without their app, by the names of its queues: for the command line and HTTP."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any

import msgspec

from openmessaging.app.jobs import lookup
from openmessaging.app.jobs.format import DEFAULT_QUEUE, id_prefix, task_of
from openmessaging.app.jobs.group import GroupJobs
from openmessaging.app.jobs.queues import STATES, require_support
from openmessaging.app.jobs.state import Job, JobState
from openmessaging.app.sender import Connection
from openmessaging.app.tasks.by_name import provide_for
from openmessaging.app.tasks.directory import TaskDirectory
from openmessaging.app.tasks.options import Options
from openmessaging.model.destination import check_name, split_name
from openmessaging.model.errors import Code, OMSDestinationException, OMSSecurityException, bad_argument, error
from openmessaging.model.formats.codec import JsonCodec
from openmessaging.model.spi import Driver
from openmessaging.runtime.positions import messages_of
from openmessaging.system.attempts import Attempts, no_jitter

_LOOK_AGAIN = 0.5
"""Seconds between two searches for the group of a job that waits for its first worker."""


class Catalog:
    """The groups that keep job states. In all methods, None for `queue` or `group` stands for any."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._assumed: dict[str, GroupJobs] = {}
        self._directory: TaskDirectory | None = None

    async def queue_of(self, task: str) -> str:
        """Return the full name of the queue for a job that names none. Raises as `TaskDirectory.queue_of`."""
        access_point = self.connection.access_point
        if self._directory is None:
            self._directory = TaskDirectory(access_point, await access_point.get_driver())

        if access_point.is_own:
            with suppress(OMSSecurityException):  # The account of `oms dashboard` may not read the table.
                return await self._directory.queue_of(task)
        return access_point.full(DEFAULT_QUEUE)

    async def groups(self, queue: str | None = None, group: str | None = None, job_id: str = "") -> list[GroupJobs]:
        """The groups, or those that may have a job. Raises OMSUnsupportException; 1404 for a queue without any."""
        access_point = self.connection.access_point
        driver, wanted = await access_point.get_driver(), None if queue is None else access_point.full(queue)
        require_support(access_point)
        namespaces = [split_name(wanted)[0]] if wanted else await driver.list_namespaces()
        names = {name for namespace in namespaces for name in await driver.list_queues(namespace)}
        stems = [name.removesuffix(STATES) for name in sorted(names) if name.endswith(STATES)]
        places = [place for stem in stems if (place := await _split(driver, stem, names))]
        served = {name for name, _ in places}
        chosen = {wanted} if wanted else {name for name in names | served if job_id.startswith(id_prefix(name))}
        found = [
            self.connection.jobs.setdefault(place, GroupJobs(driver, *place, _AnyCodec()))
            for place in places
            if (not chosen or place[0] in chosen) and group in (None, place[1])
        ]
        usual = {name for name in names if name.rpartition("://")[2] in Options().queue}
        found += [
            self._assumed.setdefault(name, GroupJobs(driver, name, None, _AnyCodec()))
            for name in sorted((chosen or usual) - served)
            if await _awaits_its_first_worker(driver, name, is_named=name == wanted)
        ]
        if wanted and not found:
            text = f"no group {f'{group} ' if group else ''}of {wanted} keeps results"
            raise error(Code.DESTINATION_NOT_FOUND, text, next_step="Give its listener keep_results=, and start it")
        return await _without_deleted(driver, found)

    async def find(
        self, job_id: str, queue: str | None, group: str | None, wait: float = 0.0
    ) -> tuple[GroupJobs | None, Job[Any]]:
        """A job and its group, after up to `wait` seconds for its end. Raises as `groups` and `lookup.find`."""
        driver = await self.connection.access_point.get_driver()
        attempts = Attempts(wait, first=_LOOK_AGAIN, draw=no_jitter)
        while True:
            groups = await self.groups(queue, group, job_id)
            jobs, job = await lookup.find_with_group(driver, groups, job_id)
            if jobs is None and groups != await self.groups(queue, group, job_id):  # its first worker has just run it
                continue
            if jobs is None or job.ended or not (left := attempts.left):
                return jobs, job
            if jobs.known_group is not None:
                return await lookup.find_with_group(driver, [jobs], job_id, Any, left)
            await attempts.pause()

    async def cancel(self, job_id: str, queue: str | None, group: str | None) -> bool:
        """As `lookup.cancel`. Raises as `group_of`."""
        connection = self.connection
        for each in await self.groups(queue, group, job_id):
            if each.known_group is None and (await each.find(job_id)).state is not JobState.UNKNOWN:
                await provide_for(connection, each.queue, await self.group_of(each.queue, group))
        groups = await self.groups(queue, group, job_id)
        return await lookup.cancel(await connection.access_point.get_driver(), connection.producer, groups, job_id)

    async def group_of(self, queue: str, group: str | None) -> str:
        """The group to write to. It is never guessed, since no worker would read that. Raises 1418."""
        try:
            known = [each.group for each in await self.groups(queue) if each.known_group]
        except OMSDestinationException:
            known = []
        if group is not None and (group in known or not known):
            return check_name(group, "group")
        if group is None and len(known) == 1:
            return known[0]
        text = f"the workers of {queue} are in {' and '.join(known)}" if known else f"no worker of {queue} has run yet"
        raise bad_argument(text, next_step="Name the app's group, which is `default` unless it sets one", field="group")


async def _split(driver: Driver, stem: str, names: Collection[str]) -> tuple[str, str] | None:
    """The queue and the group of `<queue>.<group>`, both of which may have dots."""
    ways = [(stem[:at], stem[at + 1 :]) for at in range(len(stem) - 2, stem.index("://") + 3, -1) if stem[at] == "."]
    likely = [way for way in ways if way[0] in names]
    if len(likely) > 1:
        likely = [way for way in likely if way[1] in (await driver.describe_queue(way[0])).groups] or likely
    return next(iter(likely or ways), None)


async def _without_deleted(driver: Driver, found: list[GroupJobs]) -> list[GroupJobs]:
    """Leave out a group that another has replaced. Its states stay, and all jobs would seem to wait for it."""
    for queue, count in Counter(each.queue for each in found).items():
        if count > 1:
            with suppress(OMSDestinationException):
                live = (await driver.describe_queue(queue)).groups
                if any(each.queue == queue and each.group in live for each in found):
                    found = [each for each in found if each.queue != queue or each.group in live]
    return found


async def _awaits_its_first_worker(driver: Driver, queue: str, *, is_named: bool) -> bool:
    """Whether a queue without states holds calls of tasks."""
    try:
        info = await driver.describe_queue(queue)
        for partition, (start, end) in enumerate(info.offsets):
            if start < end and (last := await driver.read_before(queue, partition, end)):
                return any(map(task_of, messages_of([last])))
    except OMSSecurityException:
        if is_named:
            raise
    return False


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
