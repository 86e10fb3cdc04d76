"""A listener that blocks the event loop keeps its message, and what it holds up is named in the log."""

import logging
import threading
from contextlib import nullcontext

import pytest

from openmessaging.runtime.aio.primitives import Event
from tests.runtime.aio.quick import connect
from tests.runtime.threads import quick
from tests.servers import serving
from tests.waiting import PATIENCE, until_async

LEASE = 0.3


@pytest.mark.parametrize("served", [False, True])
async def test_leases_last_while_the_loop_stands_still(frozen, served: bool, caplog: pytest.LogCaptureFixture) -> None:
    counts: list[int] = []
    in_flight: list[int] = []
    done = Event()

    def meanwhile() -> None:
        quick.outlast(frozen, LEASE)
        with quick.connect(frozen.url) as other, other.create_pull_consumer("q", group="g") as consumer:
            assert consumer.receive(timeout=0) is None
            in_flight.append(other.resource_manager().describe_group("q", "g").in_flight)

    async def blocks(message, context) -> None:
        counts.append(message.delivery_count)
        if len(counts) == 1:
            await until_async(lambda: frozen.renewals)  # after this heartbeat, a stall is a new one
            thread = threading.Thread(target=meanwhile)
            thread.start()
            thread.join()
        done.set()

    with serving(frozen.url) if served else nullcontext(frozen) as door:
        async with connect(door.url) as access_point:
            await access_point.send("q", b"1")
            async with access_point.create_push_consumer(group="g", invisible_time=LEASE) as consumer:
                await consumer.bind_queue("q", blocks)
                assert await done.wait_within(PATIENCE)
    assert (counts, in_flight) == ([1], [1])
    told = [record for record in caplog.records if "stalled" in record.getMessage() and "in blocks" in record.message]
    assert [record.levelno for record in told] == [logging.WARNING]
    assert f"{__file__}, line" in told[0].getMessage()
