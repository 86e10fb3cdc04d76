"""What the commands on queues and groups do to the jobs of a queue that has a table."""

from __future__ import annotations

from contextlib import suppress

from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.catalog import Queue
from openmessaging.drivers.redis.jobs import scripts
from openmessaging.drivers.redis.jobs.importer import Importer
from openmessaging.drivers.redis.jobs.layout import SIDE_INDEX, SIDES, can_exist
from openmessaging.drivers.redis.jobs.runner import Call, Runner
from openmessaging.model.errors import OMSSecurityException


class QueueCommands:
    """The table's part in the driver's administration. Queues have their full names."""

    def __init__(self, runner: Runner, importer: Importer) -> None:
        self._runner = runner
        self._importer = importer

    async def tables(self) -> list[str]:
        """Return the queues that may have a table, sorted."""
        (members,) = await self._runner.connection.execute(("SMEMBERS", names.JOB_QUEUES))
        return sorted(member.decode() for member in members)

    async def count_delayed(self, queue: Queue) -> tuple[int, int]:
        """Count the jobs that are not in the stream yet: those that are not due, and those that are."""
        now_ms = (await self._runner.status(queue.keys.queue)).now_ms
        timers = queue.keys.of("job-timers")
        early, due = await self._runner.connection.execute(
            ("ZCOUNT", timers, f"({now_ms}", "+inf"), ("ZCOUNT", timers, "-inf", now_ms)
        )
        return early, due

    async def purge(self, name: str) -> int:
        """Drop a queue's messages, also from its side queues, with their rows and notes. Returns their number."""
        purged = 0
        for side in await self._side_queues(name, *SIDES):
            counts, _ = await self._runner.connection.write(*[("XTRIM", each, "MAXLEN", 0) for each in side.streams])
            purged += sum(counts)

        purged += int(await self._importer.ask(scripts.PURGE, name))
        await self._sweep(name)
        return purged

    async def delete(self, name: str) -> None:
        """Delete a queue with its side queues. What is left of its table expires with the last result."""
        await self.purge(name)
        for side in await self._side_queues(name, *SIDES, SIDE_INDEX):
            await self._runner.catalog.delete(side.keys.queue)

        await self._runner.catalog.delete(name)
        await self.wake_workers(name)
        await self._sweep(name)

    async def before_move(self, name: str, group: str) -> None:
        """Prepare the rows for a group's move or deletion. `group` is its name in Redis."""
        await self._importer.ask(scripts.MOVING, name, group=group)

    async def group_moved(self, name: str) -> None:
        """Bring the rows in line with a group that was moved or deleted."""
        await self._sweep(name, rewinds=True)
        await self.wake_workers(name)

    async def reconcile_with(self, feed: str) -> None:
        """Bring the rows in line with one of a group's own queues, such as that of its dead letters."""
        for name in await self.tables():
            if feed.startswith(f"{name}."):
                with suppress(OMSSecurityException):  # The table is another account's.
                    await self._importer.look_again(name)
                    await self._sweep(name)

    async def wake_workers(self, name: str) -> None:
        """Have a queue's idle workers look at their group."""
        await self._runner.run(Call(scripts.WAKE, [name]))

    async def _sweep(self, name: str, *, rewinds: bool = False) -> None:
        call = Call(scripts.SWEEP, [name], {"is_thorough": True, "rewinds": rewinds})
        while (position := await self._importer.run(call)) is not None:
            call.arguments = [position]

        if not (await self._runner.status(name)).exists:
            await self._runner.connection.write(("SREM", names.JOB_QUEUES, name))

    async def _side_queues(self, name: str, *suffixes: str) -> list[Queue]:
        sides = []
        with suppress(OMSSecurityException):  # Then this account's workers do not read them either.
            sides = [await self._runner.catalog.find(name + each) for each in suffixes if can_exist(name + each)]
        return [side for side in sides if side is not None]
