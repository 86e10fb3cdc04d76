"""An app learns all that it lacks on a system at once, before any message."""

import asyncio
import uuid
from contextlib import asynccontextmanager

import pytest

import openmessaging as oms
from openmessaging.drivers.embedded import driver as embedded
from openmessaging.model.driver.checking import Problem
from openmessaging.model.errors import error
from openmessaging.model.spi import Capability
from tests.waiting import PATIENCE

LACKING = {"key-order", "filter", "delay", "schedule", "table", "transactions", "atomic-batch"}


class Lesser:
    """A store that lacks features, and on which the queue `secret` is forbidden, `single` has one copy, and `late`
    is not created on first use."""

    def __init__(self, inner):
        self._inner = inner
        self.capabilities = inner.capabilities - set(map(Capability, LACKING))

    def __getattr__(self, name):
        return getattr(self._inner, name)

    async def check_uses(self, uses):
        known = {
            "default://secret": Problem("no right on secret", "Grant it"),
            "default://single": Problem("single has one copy", "Add replicas", fatal=False),
        }
        if "default://late" not in await self._inner.list_queues("default"):
            known["default://late"] = Problem("there is no queue late", "Create it")
        return [known[use.queue] for use in uses if use.queue in known]

    async def subscribe(self, spec):
        if spec.destination == "default://secret":
            raise error(1403, "secret is forbidden", next_step="Ask for it")
        return await self._inner.subscribe(spec)


class Factory:
    async def open(self, access_point, attributes):
        return Lesser(await embedded.open(access_point, attributes))


driver = Factory()


@pytest.fixture
def app():
    return oms.App(f"oms:memory:{uuid.uuid4().hex}", {"DRIVER_IMPL": f"{__name__}:driver"})


def fatal(problems):
    return [each.reason for each in problems if each.fatal]


async def test_the_check_and_the_start_name_everything(app, monkeypatch):
    monkeypatch.setattr(f"{__name__}.LACKING", LACKING | {"browse"})  # With that, apps would keep schedules themselves.
    app.schedule("nightly", "secret", b"", every=60)

    @app.listener("orders", order="key", filter="total > 5", sends_to="invoices")
    async def bill(order: str) -> str:
        await app.send("reminders", order, delay=60)
        return order

    problems = await app.check()
    assert fatal(problems) == [
        "the schedule nightly needs the feature 'schedule'",
        "order= of bill needs the feature 'key-order'",
        "filter= of bill needs the feature 'filter'",
        "no right on secret",
    ]
    warnings = " ".join(each.reason for each in problems if not each.fatal)
    assert "the results of bill are sent before the acknowledgement" in warnings
    assert f"test_checking.py:{bill.__code__.co_firstlineno + 2} seems to use delay=" in warnings
    with pytest.raises(oms.errors.OMSUnsupportException) as caught:
        await app.start()
    assert all(each.reason in str(caught.value) for each in problems)


async def test_an_emulation_takes_a_problem_away(app):
    app.listener("orders", filter="total > 5")(lambda order: None)
    assert fatal(await app.check())
    app.emulate = ["filter"]
    assert not fatal(await app.check())


async def test_a_start_that_fails_keeps_its_error_and_names_the_rest(app):
    app.listener(["secret", "single"], sends_to="invoices")(lambda order: order)
    with pytest.raises(oms.errors.OMSSecurityException, match=r"(?s)secret is forbidden.*single has one copy"):
        await app.start()


async def test_a_right_that_this_process_may_never_need_is_logged_and_does_not_stop_it(app, caplog):
    app.publisher("secret", str)
    async with app:
        assert app.health().ready
    assert "no right on secret. Grant it" in caplog.text


async def test_an_app_whose_results_would_all_fail_does_not_start(app):
    app.listener("orders", sends_to="secret")(lambda order: order)
    with pytest.raises(oms.errors.OMSUnsupportException, match=r"no right on secret\. Grant it"):
        await app.start()
    assert not app.health().ready


async def test_a_queue_for_results_that_the_lifespan_creates_does_not_stop_the_start(app):
    @asynccontextmanager
    async def lifespan(_):
        await app.access_point.resource_manager().create_queue("late")
        yield

    app.lifespan = lifespan
    app.listener("orders", sends_to="late")(lambda order: order)
    assert fatal(await app.check()) == ["there is no queue late"]
    async with app:
        assert app.health().ready


async def test_results_for_two_queues_arrive_without_transactions(app):
    arrived = asyncio.Queue()

    @app.listener("orders")
    async def pack(order: str) -> list[oms.Message]:
        return [app.message("movements", order), app.message("parcels", order)]

    @app.listener(["movements", "parcels"])
    async def note(message: oms.Message) -> None:
        arrived.put_nowait(message.queue)

    async with app, asyncio.timeout(PATIENCE):
        await app.send("orders", "one")
        assert {await arrived.get(), await arrived.get()} == {"movements", "parcels"}


async def test_a_tombstone_is_none_to_a_listener_that_allows_it(app):
    arrived = asyncio.Queue()

    @app.listener("customers")
    async def keep(customer: dict | None) -> None:
        arrived.put_nowait(customer)

    async with app, asyncio.timeout(PATIENCE):
        await app.send("customers", b"", key="alice")
        assert await arrived.get() is None


def test_an_emulation_that_the_system_refuses_is_not_advised(mosquitto_server):
    app = oms.App(f"{mosquitto_server.url}?emulate=all")
    app.listener("orders", order="key")(lambda order: None)
    problem, unchecked = asyncio.run(app.check())
    assert unchecked.reason.startswith("not checked: rights and settings")
    assert "cannot be emulated here" in problem.next_step


async def test_the_queues_of_request_and_reply_are_checked(app, monkeypatch):
    async def check_uses(_, uses):
        return [Problem(f"no right on {use.queue}", "Grant it") for use in uses if "rpc" in use.queue]

    monkeypatch.setattr(Lesser, "check_uses", check_uses)

    @app.service("prices", group="g")
    async def price() -> int:
        return 1

    assert fatal(await app.check()) == []
    monkeypatch.setattr(f"{__name__}.LACKING", {"mailbox"})
    assert [(each.reason, each.fatal) for each in await app.check()] == [
        ("no right on default://prices.g.rpc-service.16.*", True),
        ("no right on default://rpc.mailbox.*", False),
    ]


async def test_the_options_of_tasks_are_checked_in_declarations_and_in_the_source_of_all(app, monkeypatch):
    monkeypatch.setattr(f"{__name__}.LACKING", LACKING | {"extend-lease"})  # With that, jobs could wait in side queues.
    app.task(name="elsewhere")(uuid.uuid4)
    for number in range(5):
        app.task(name=f"t{number}", delay=5, ttl=5)(lambda: None)
    problems = await app.check()
    assert fatal(problems) == ["delay= of t0, t1, t2 and 2 more needs the feature 'delay'"]
    with pytest.raises(oms.errors.OMSUnsupportException, match="needs the feature 'delay'"):
        await app.start()

    def send(task):
        task.using(deliver_at=None, ttl=5).enqueue()
        task.using(deliver_at=1).step().then(task).enqueue()

    hint = (
        f"test_checking.py:{send.__code__.co_firstlineno + 2} seems to use deliver_at=, which needs the feature 'delay'"
    )
    assert hint in [each.reason for each in problems]


@pytest.mark.parametrize(("function", "has_steps"), [(uuid.uuid4, False), (fatal, True)])
async def test_the_check_says_what_holds_for_steps_and_a_start_only_if_it_sees_one(app, caplog, function, has_steps):
    app.task(function, run_in="thread")
    assert any("enqueued twice" in each.reason and not each.fatal for each in await app.check())
    async with app:
        assert ("enqueued twice" in caplog.text) == has_steps
    app.emulate = ["transactions"]
    assert any("within an emulated transaction" in each.reason for each in await app.check())


async def test_the_queues_that_a_pattern_matches_are_checked(app):
    app.listener("s*")(lambda order: None)
    async with oms.connect(app.url) as mq:
        await mq.send("secret", b"")
        assert fatal(await app.check()) == ["no right on secret"]


async def test_what_was_not_checked_is_listed_and_costs_a_start_one_line(app, monkeypatch, caplog):
    async def check_uses(_, uses):
        raise error(1503, f"{len(uses)} are too many")

    monkeypatch.setattr(Lesser, "check_uses", check_uses)
    monkeypatch.setattr(f"{__name__}.LACKING", {"mailbox"})

    @app.service("prices", group="g")
    async def price() -> int:
        return 1

    assert [(each.reason.partition(":")[0], each.fatal) for each in await app.check()] == [("not checked", False)] * 2
    async with app:
        assert sum("not checked" in line for line in caplog.messages) == 1
