"""A seek takes several commands on Redis, and the jobs that it passes say so all the same."""

import openmessaging as oms
from openmessaging.drivers.redis.jobs.commands import QueueCommands
from tests.tasks.test_dropped_jobs import drop, start_once
from tests.tasks.test_workflows import Press, state_of


async def test_a_job_is_dropped_whenever_it_is_first_looked_up(server, queue, monkeypatch):
    press = Press(oms.App(server.url, tasks={"queue": queue}), queue)
    group_moved = QueueCommands.group_moved
    states = []

    async def look_up_first(commands, name):
        states.append(await state_of(during, 0))
        await group_moved(commands, name)

    monkeypatch.setattr(QueueCommands, "group_moved", look_up_first)
    await start_once(press)
    async with press.app.sending():
        during, after = [await press.page.aenqueue(number) for number in (1, 2)]
        await drop(press, "seek")
        states.append(await state_of(after, 0))

    assert states == ["dropped", "dropped"]
