"""The relay: killed after commits, it loses nothing and sends nothing twice."""

import asyncio
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import msgspec
import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.app.outbox import OutboxRow, orders
from openmessaging.testing import TestApp
from tests.waiting import until_async

COUNT = 60


class Rows:
    """An outbox that is a list; deleting fails as often as it is told."""

    def __init__(self, count: int, failures: int = 0) -> None:
        self.rows = [OutboxRow(str(number), "orders", b"%d" % number, None, {"a": 1}) for number in range(count)]
        self.failures = failures

    async def pending(self, limit: int) -> list[OutboxRow]:
        return self.rows[:limit]

    async def delete(self, ids: Sequence[str]) -> None:
        if self.failures:
            self.failures -= 1
            raise OSError("the database is gone")
        self.rows = [row for row in self.rows if row.id not in ids]


@pytest.mark.parametrize("failures", [0, 1, 2, 5])
async def test_each_row_becomes_one_message_however_often_the_database_fails(failures: int) -> None:
    app = oms.App("oms:memory:never-opened")
    rows = Rows(25, failures)
    relay = app.relay(rows, interval=1.0, batch=10)
    async with TestApp(app) as test:
        for _ in range(40):
            relay.wake()
            await test.advance(1.0)
        assert rows.rows == []
        assert test.sent("orders", bytes) == [b"%d" % number for number in range(25)]
        assert test.messages("orders")[0].properties["a"] == 1


async def test_of_two_relays_one_works_and_the_other_takes_over() -> None:
    rows = Rows(0)
    first, second = (oms.App("oms:memory:two-relays") for _ in range(2))
    relays = [app.relay(rows, interval=0.01) for app in (first, second)]
    sent = 0

    def left() -> int:
        for relay in relays:
            relay.wake()
        return len(rows.rows)

    async def add(count: int) -> None:
        nonlocal sent
        rows.rows += Rows(sent + count).rows[sent:]
        sent += count
        await until_async(left, lambda count: count == 0)

    async with first:
        async with second:
            for _ in range(20):
                await add(5)
        relays[0]._patience = 0.05
        await add(5)
        found = [message.data async for message in first.access_point.resource_manager().browse("orders")]
    assert found == [b"%d" % number for number in range(sent)]


@pytest.mark.parametrize("kind", ["sql", pytest.param("django", marks=pytest.mark.slow)])
def test_killed_after_commits_it_loses_nothing_and_sends_once(kind: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "tests.app.outbox.programs", kind, str(tmp_path)]
    root = Path(__file__).parents[3]
    subprocess.run([*command, "commit", str(COUNT)], cwd=root, check=True, timeout=60)
    for lines in (2, 4):
        process = subprocess.Popen([*command, "relay", str(COUNT)], cwd=root, stdout=subprocess.PIPE, text=True)
        assert process.stdout is not None
        for _ in range(lines):
            process.stdout.readline()
        process.kill()
        process.communicate()
    subprocess.run([*command, "relay", str(COUNT)], cwd=root, check=True, timeout=60, stdout=subprocess.DEVNULL)
    with blocking.connect(f"oms:embedded://{tmp_path}/store") as access_point:
        found = list(access_point.resource_manager().browse("orders"))
    numbers = Counter(msgspec.json.decode(message.data)["number"] for message in found)
    assert numbers == Counter(range(COUNT))
    assert {message.message_key for message in found} == {f"key {number}" for number in range(COUNT)}


@pytest.mark.parametrize(
    "damage",
    [
        {"queue": "a/b"},
        {"queue": orders.ORDERS},
        {"body": bytes(5 << 20)},
        {"properties": {"a": [1]}},
        {"properties": "{"},
    ],
)
async def test_refused_rows_stay_and_hold_up_no_others(damage: dict, caplog: pytest.LogCaptureFixture) -> None:
    app, rows = oms.App("oms:memory:never-opened"), Rows(10, failures=1)
    rows.rows[1:7] = bad = [msgspec.structs.replace(row, **damage) for row in rows.rows[1:7]]
    relay = app.relay(rows, batch=4)
    async with TestApp(app) as test:
        await until_async(lambda: relay.wake() or rows.rows, lambda left: len(left) <= len(bad))
        assert (test.sent("orders", int), rows.rows) == ([0, 7, 8, 9], bad)
        assert caplog.text.count("stays in the outbox") == len(bad)


async def test_the_rows_of_a_key_stay_in_order_behind_a_refused_one() -> None:
    app, rows = oms.App("oms:memory:never-opened"), Rows(0)
    rows.rows = [OutboxRow(str(at), "orders", b"%d" % at, key, {}) for at, key in enumerate("abab")]
    rows.rows[0].properties["wrong"] = [1]
    app.relay(rows, interval=10.0)
    async with TestApp(app) as test:
        await until_async(lambda: rows.rows, lambda left: len(left) <= 2)
        await test.advance(100)
        assert test.sent("orders", int) == [1, 3]
        rows.rows[0].properties.clear()
        await test.advance(100)
        await until_async(lambda: rows.rows, lambda left: not left)
        assert test.sent("orders", int) == [1, 3, 0, 2]


@pytest.mark.slow
async def test_a_batch_that_is_too_large_for_a_transaction_is_sent_in_parts(caplog: pytest.LogCaptureFixture) -> None:
    app, rows, body = oms.App("oms:memory:large-rows"), Rows(0), bytes(3 << 20)
    rows.rows = [OutboxRow(str(at), "orders", body, None, {}) for at in range(24)]
    app.relay(rows)
    async with app:
        await until_async(lambda: len(rows.rows), lambda left: not left)
        describe = app.access_point.resource_manager().describe_queue
        assert (await describe("orders")).messages == 24
        assert (await describe("outbox.outbox")).messages > 1
    assert "outbox" not in caplog.text


def test_it_runs_again_in_another_event_loop() -> None:
    app, rows = oms.App("oms:memory:relay-twice"), Rows(0)
    app.relay(rows, interval=0.01)

    async def run(some: list[OutboxRow]) -> None:
        async with app:
            for row in some:
                rows.rows.append(row)
                await until_async(lambda: not rows.rows)

    asyncio.run(run(Rows(6).rows[:3]))
    asyncio.run(run(Rows(6).rows[3:]))
    assert rows.rows == []
