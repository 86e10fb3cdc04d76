"""What the status says of a source: how far it is behind, and what it has skipped."""

import asyncio

from openmessaging.connectors import Backlog, ConnectException, Context, Record
from openmessaging.connectors.worker import Source, State
from openmessaging.connectors.worker.adapters import READ_AHEAD_BYTES
from tests.waiting import until_async

from .support import Connect, in_memory, pipeline, working


async def test_the_log_that_waits_is_known_also_while_the_source_is_failed_paused_or_without_a_worker():
    log, broken = [100], asyncio.Event()

    async def source(context, *, kept: int):
        context.behind_ms = 1_500.5
        yield Record(1, partition="log", offset=40)
        await broken.wait()
        raise ConnectException("broken")

    source.backlog = lambda context, *, kept: Backlog(log[0] - context.offsets.get("log", 0), kept)

    async def shows(state, behind_ms, behind_bytes):
        def seen(status):
            return status.state, status.tasks[0].behind_ms, status.behind_bytes, status.retained_bytes

        await until_async(lambda: control.status("p"), lambda s: seen(s) == (state, behind_ms, behind_bytes, 7))

    async with in_memory() as mq:
        control = Connect(mq)
        await control.apply(pipeline(source={"type": source, "kept": 7}))
        async with working(mq):
            await shows(State.RUNNING, 1_500, 60)
            broken.set()
            log[0] = 200
            await shows(State.FAILED, None, 160)
            await control.pause("p")
            log[0] = 300
            await shows(State.PAUSED, None, 260)
        assert (await control.status("p")).behind_bytes is None
        assert await control.backlog("p") == Backlog(260, 7)


async def test_wide_records_after_narrow_ones_are_not_read_ahead_by_their_number():
    wide = "x" * (512 << 10)
    for together in (1, 4):

        async def source(context, together=together):
            for _ in range(100):
                yield [{"body": wide}] * together

        async with Source(source, Context()) as running:
            running.limit = 5_000
            sizes = [len(items) * len(wide) async for items in running]
        assert sum(sizes) == 100 * together * len(wide)
        assert max(sizes) <= 2 * READ_AHEAD_BYTES
