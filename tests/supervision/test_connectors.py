"""A connector worker goes on after a failure of its background work, and the server's probe tells if it does not."""

import asyncio
from dataclasses import replace

from openmessaging.connectors.worker import dead_rows
from openmessaging.connectors.worker.store import Store
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from tests.connectors.worker import support
from tests.server.http.connect.conftest import client as client
from tests.server.http.connect.conftest import node as node
from tests.server.http.connect.helpers import BEHIND, PIPELINES, until_answer, working
from tests.waiting import calls_of, until, until_async


def test_backlogs_are_measured_again_and_repeated_failures_are_reported(faults, node, client):
    client.put(f"{PIPELINES}/one", json=BEHIND).raise_for_status()
    with working(node.url):
        faults.inject("connector-backlog", times=3, at="sleep").struck(3)

        until(lambda: client.get("/v1/connect/ready").status_code == 503)
        assert (
            'oms_background_failures_total{task="connector-backlog",worker=' in client.get("/v1/connect/metrics").text
        )
        until_answer(client, f"{PIPELINES}/one/status", lambda status: status["retainedBytes"])


async def test_a_slow_sink_keeps_its_leases(faults):
    may_end = asyncio.Event()

    async def sink(records):
        await may_end.wait()

    async with support.in_memory() as mq, support.working(mq, replace(support.QUICK, renewal=0.02)):
        await support.Connect(mq).apply(support.pipeline(source=support.numbers(1), sink=sink))
        await faults.inject("connector-leases").struck_async()

        with calls_of(ReceivedMessage, "extend") as extend:
            await until_async(lambda: extend.called)
        may_end.set()


async def test_a_replay_keeps_its_lock(faults, monkeypatch):
    monkeypatch.setattr(dead_rows, "_LOCK_SECONDS", 0.1)
    async with support.in_memory() as mq:
        rows = dead_rows.DeadRows(Store(mq), "one", "sink")
        async with rows.replaying():
            await faults.inject("connector-replay-lock").struck_async()

            token = rows._table.values[rows._lock]
            await until_async(lambda: rows._table.values[rows._lock] != token)
