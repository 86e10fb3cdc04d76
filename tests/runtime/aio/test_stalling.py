"""A listener that blocks the event loop keeps its message, and what it holds up is named in the log."""

import logging
from pathlib import Path

import pytest

from openmessaging import blocking, connect
from openmessaging.runtime.aio.primitives import Event
from tests.servers import serving


@pytest.mark.parametrize("served", [False, True])
async def test_leases_last_while_the_loop_stands_still(
    tmp_path: Path, served: bool, caplog: pytest.LogCaptureFixture
) -> None:
    if served:
        with serving(str(tmp_path)) as server:
            await one_keeps_what_it_has(server.url, caplog)
    else:
        await one_keeps_what_it_has(f"oms:embedded://{tmp_path}", caplog)


async def one_keeps_what_it_has(url: str, caplog: pytest.LogCaptureFixture) -> None:
    counts: list[int] = []
    done = Event()

    async def blocks(message, context) -> None:
        counts.append(message.delivery_count)
        if len(counts) == 1:
            with blocking.connect(url) as other, other.create_pull_consumer("q", group="g") as consumer:
                assert consumer.receive(timeout=1.2) is None  # as long as four leases
        if len(counts) == 2:
            done.set()

    async with connect(url) as access_point:
        async with access_point.create_producer() as producer:
            await producer.send([producer.create_message("q", b"1"), producer.create_message("q", b"2")])
        async with access_point.create_push_consumer(group="g", invisible_time=0.3) as consumer:
            await consumer.bind_queue("q", blocks)
            assert await done.wait_within(10)
    assert counts == [1, 1]
    [told] = [record for record in caplog.records if "stalled" in record.getMessage()]
    assert told.levelno == logging.WARNING
    assert f"{__file__}, line" in told.getMessage()
    assert "in blocks" in told.getMessage()
