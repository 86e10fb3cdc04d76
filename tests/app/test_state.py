"""A listener's state per key."""

import asyncio
import uuid
from dataclasses import dataclass

import pytest

import openmessaging as oms
from openmessaging.model.errors import OMSRuntimeException, OMSUnsupportException, error
from openmessaging.model.spi import Capability
from openmessaging.testing import TestApp
from tests.servers import serving
from tests.waiting import until_async

KEPT = {"order": "key", "state": "counts"}


@dataclass
class Cart:
    items: list[str]


def stored(test):
    return [(each.key, each.data) for each in test.messages("counts")]


@pytest.mark.parametrize("plain", [False, True])
async def test_a_counter_is_exact_when_calls_fail(plain):
    app = oms.App("memory://never-opened")

    def count(amount: int, message: oms.Message, state: oms.jobs.KeyState[int]) -> int:
        state.put(state.get(0) + amount)
        if message.delivery_count < 3:
            raise ValueError("not yet")
        return state.get()

    async def count_in_loop(amount: int, message: oms.Message, state: oms.jobs.KeyState[int]) -> int:
        return count(amount, message, state)

    app.listener("in", sends_to="out", **KEPT)(count if plain else count_in_loop)
    async with TestApp(app) as test:
        for key, amount in (("a", 1), ("b", 10), ("a", 2)):
            await test.send("in", amount, key=key)
        assert stored(test) == []
        await test.advance(60)
        expected = [("a", b"1"), ("a", b"3"), ("b", b"10")]
        assert sorted(stored(test)) == sorted((each.key, each.data) for each in test.messages("out")) == expected


@pytest.mark.parametrize("served", [False, True])
async def test_workers_share_the_state_and_a_restart_keeps_it(tmp_path, served):
    def worker(url):
        app = oms.App(url)

        @app.listener("in", retry=oms.Backoff(initial=0.001), **KEPT)
        async def count(number: int, message: oms.Message, state: oms.jobs.KeyState[int]) -> None:
            before = state.get(0)
            await asyncio.sleep(0)
            state.put(before + 1)
            if number % 7 == 0 and message.delivery_count == 1:
                raise oms.Retry

        return app

    async def run(url, total):
        async with worker(url) as first, worker(url):
            await first.send([first.message("in", number, key="abc"[number % 3]) for number in range(60)])

            async def is_done():
                group = await first.access_point.resource_manager().describe_group("in", "default")
                return not group.lag and not group.in_flight

            await until_async(is_done)
        async with oms.connect(url) as mq:
            assert {each.key: each.json() async for each in mq.table("counts")} == dict.fromkeys("abc", total)

    if served:
        with serving(f"oms:embedded://{tmp_path}/store") as server:
            await run(server.url, 20)
            await run(server.url, 40)
    else:
        await run(str(tmp_path), 20)
        await run(str(tmp_path), 40)


async def test_delete_and_a_call_that_only_reads():
    app = oms.App("memory://never-opened")

    @app.listener("in", sends_to="out", **KEPT)
    async def shop(item: str, state: oms.jobs.KeyState[Cart]) -> list[str]:
        if item == "pay":
            state.delete()
        elif item != "look":
            state.put(Cart([*state.get(Cart([])).items, item]))
        return state.get(Cart([])).items

    async with TestApp(app) as test:
        for item in ("fig", "look", "pay", "nut"):
            await test.send("in", item, key="a")
        assert test.sent("out") == [["fig"], ["fig"], [], ["nut"]]
        assert [body for _, body in stored(test)] == [b'{"items":["fig"]}', b"", b'{"items":["nut"]}']


async def test_a_change_is_dropped_whoever_handles_the_exception():
    def middleware(inner):
        async def handle(message, context):
            try:
                await inner(message, context)
            except KeyError:
                return
            if message.key == "middleware":
                raise ValueError

        return handle

    app = oms.App("memory://never-opened", middleware=[middleware], on_error={ValueError: lambda *_: "handled"})

    @app.listener("in", sends_to="out", **KEPT)
    async def count(state: oms.jobs.KeyState[int]) -> None:
        state.put(1)
        if failure := {"rule": ValueError, "hidden": KeyError, "rejected": oms.Reject}.get(state.key):
            raise failure

    async with TestApp(app) as test:
        for key in ("rule", "hidden", "rejected", "middleware", "good"):
            await test.send("in", 1, key=key)
        assert stored(test) == [("good", b"1")]
        assert test.sent("out") == ["handled", "handled"]


async def test_a_failed_commit_stores_neither_state_nor_result(monkeypatch):
    app = oms.App("memory://never-opened")

    @app.listener("in", sends_to="out", **KEPT)
    async def count(state: oms.jobs.KeyState[int]) -> int:
        state.put(state.get(0) + 1)
        return state.get()

    async def refuse(_):
        raise error(1418, "refused")

    async with TestApp(app) as test:
        with monkeypatch.context() as patch:
            patch.setattr(oms.Transaction, "commit", refuse)
            await test.send("in", 1, key="a")
        assert (len(test.calls(count)), stored(test), test.sent("out")) == (1, [], [])
        await test.advance(60)
        assert (stored(test), test.sent("out")) == ([("a", b"1")], [1])


async def test_what_cannot_be_atomic_is_not_stored(caplog):
    app = oms.App("memory://never-opened")

    @app.listener("in", **KEPT)
    async def count(state: oms.jobs.KeyState[int], context: oms.ListenerContext) -> None:
        state.put(1)
        if state.key == "early":
            context.ack()

    async with TestApp(app) as test:
        await test.send("in", 1)
        await test.send("in", 1, key="early")
        await test.send("in", 1, key="once", qos=1)
        await app.running.rest()  # that message has no lease for `send` to wait for, but a stop waits for its call
        assert stored(test) == []
        [dead] = test.dead_letters("in")
        assert "key=" in dead.properties["dead-letter.reason"]
        assert caplog.text.count("settled before") == 2


async def test_wrong_and_late_changes_are_refused():
    app = oms.App("memory://never-opened")
    seen = []

    @app.listener("in", **KEPT)
    async def count(state: oms.jobs.KeyState[int]) -> None:
        for value, text in (("", r"state\.delete"), (1.5, "Expected `int`")):
            with pytest.raises(OMSRuntimeException, match=text):
                state.put(value)
        seen.append(state)

    async with TestApp(app) as test:
        await test.send("in", 1, key="a")
        with pytest.raises(OMSRuntimeException, match="has ended"):
            seen[0].put(1)
        assert stored(test) == []


async def test_a_value_that_would_come_back_as_another_is_refused():
    app = oms.App("memory://never-opened")

    @app.listener("in", **KEPT)
    async def keep(state: oms.jobs.KeyState) -> None:
        for value in ("5", float("inf")):
            with pytest.raises(OMSRuntimeException, match="would be read back as"):
                state.put(value)
        state.put("five")

    async with TestApp(app) as test:
        await test.send("in", 1, key="a")
        assert len(stored(test)) == 1


def counting(state: oms.jobs.KeyState[int]) -> None: ...
def stateless() -> None: ...
def twice(one: oms.jobs.KeyState[int], other: oms.jobs.KeyState[int]) -> None: ...
def unreadable(state: oms.jobs.KeyState[asyncio.Lock]) -> None: ...


@pytest.mark.parametrize(
    ("function", "settings", "text"),
    [
        (counting, {"order": "none"}, 'Add order="key"'),
        (counting, {"queue": ["a", "b"]}, "within a queue"),
        (counting, {"queue": "a.*"}, "within a queue"),
        (counting, {"batch": 5}, "batch"),
        (counting, {"keep_results": 60}, "keep_results"),
        (counting, {"sends_to": "counts"}, "of its own"),
        (counting, {"state": None}, "Name its table"),
        (counting, {"state": True}, "name of a queue"),
        (counting, {"state": "taken"}, "overwrite"),
        (stateless, {}, "no parameter"),
        (twice, {}, "one KeyState"),
        (unreadable, {}, "cannot be read"),
    ],
)
def test_a_declaration_is_refused(function, settings, text):
    app = oms.App("memory://never-opened")
    app.listener("other", order="key", state="taken")(counting)
    with pytest.raises(OMSRuntimeException, match=text):
        app.listener(**{"queue": "in", **KEPT, **settings})(function)


async def test_a_queue_that_is_not_compacted_is_refused():
    app = oms.App(f"memory://{uuid.uuid4().hex}")
    app.listener("in", **KEPT)(counting)
    async with oms.connect(app.url) as mq:
        await mq.resource_manager().create_queue("counts")
        with pytest.raises(OMSRuntimeException, match="not compacted"):
            await app.start()
        app.queue("counts", compact=True)
        async with app:
            assert app.health().ready


@pytest.mark.parametrize("capability", [Capability.TRANSACTIONS, Capability.TABLE])
@pytest.mark.parametrize("emulated", [False, True])
async def test_a_system_that_cannot_keep_it_exactly_is_refused(monkeypatch, capability, emulated):
    if emulated:
        monkeypatch.setattr(oms.AccessPoint, "emulated", frozenset([capability]))
    else:
        monkeypatch.setattr(oms.AccessPoint, "capabilities", frozenset(Capability) - {capability})
    app = oms.App(f"memory://{uuid.uuid4().hex}")
    app.listener("in", **KEPT)(counting)
    [problem] = await app.check()
    assert problem.fatal
    with pytest.raises(OMSUnsupportException, match=f"state= of counting needs {capability}.*oms://"):
        await app.start()
