"""Limits by key, as an application meets them."""

import asyncio
import uuid
from collections import Counter
from dataclasses import dataclass
from operator import length_hint

import pytest
from pydantic import SecretStr

import openmessaging as oms
from openmessaging.jobs import Limit, current_job, group
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.limits import stored_limit
from openmessaging.testing import TestApp
from tests.waiting import ENDLESS, PATIENCE, until_async

ONE_AT_A_TIME = Limit(key="customer", concurrency=1)


class Exports:
    """A task whose jobs for the customer "big" wait at a gate."""

    def __init__(self):
        self.started = []
        self.running = Counter()
        self.most = Counter()
        self.gate = asyncio.Event()

    def on(self, app, limit, **options):
        return app.task(name="export", limit=limit, **options)(self.export)

    async def export(self, customer: str, number: int = 0) -> str:
        self.started.append((customer, number))
        self.running[customer] += 1
        self.most |= self.running
        if customer == "big":
            await self.gate.wait()
        self.running[customer] -= 1
        return customer


@pytest.fixture
def exports():
    return Exports()


async def results(handles):
    return [await each.aresult(PATIENCE) for each in handles]


async def test_a_key_at_its_limit_uses_no_slot_or_attempt_in_any_worker(new_app, exports):
    apps = [new_app(concurrency=2), new_app(concurrency=2)]
    export, _ = (exports.on(app, Limit(key="customer", concurrency=3)) for app in apps)
    async with apps[0], apps[1]:
        backlog = [await export.aenqueue("big", number) for number in range(20)]
        await until_async(lambda: exports.running["big"] == 3)
        await results([await export.aenqueue(f"small-{number}") for number in range(10)])

        states = [(await each.ajob()).state for each in backlog]
        exports.gate.set()
        assert states == ["running"] * 3 + ["waiting"] * 17
        assert {(await each.ajob(PATIENCE)).attempt for each in backlog} == {1}

    assert exports.most["big"] == 3


async def test_keys_take_turns_and_each_keeps_its_order(new_app, exports):
    app = new_app(concurrency=1)
    export = exports.on(app, Limit(key="customer"))
    async with app.sending():
        handles = [await export.aenqueue(customer, number) for customer in "abc" for number in range(5)]

    async with app:
        await results(handles)
    assert [number for _, number in exports.started] == sorted([*range(5)] * 3)


async def test_without_a_key_the_limit_is_the_tasks_and_a_deploy_can_lift_it(new_app, exports):
    app = new_app()
    export = exports.on(app, Limit(rate="2/h"))
    other = app.task(name="other", run_in="thread")(lambda: None)
    async with app:
        handles = [await export.aenqueue(customer) for customer in "abcd"]
        await results([*handles[:2], await other.aenqueue()])

    async with app:  # The starts outlast a restart.
        await results([await other.aenqueue() for _ in range(3)])
    assert len(exports.started) == 2

    newer = new_app()
    export = exports.on(newer, None)
    async with newer:
        assert await results(export.handle(each.id) for each in handles) == [*"abcd"]


async def test_a_key_goes_on_when_its_period_is_over(new_app, exports):
    app = new_app()
    export = exports.on(app, Limit(key="customer", rate="2/s"))
    async with app:
        jobs = [await each.ajob(PATIENCE) for each in [await export.aenqueue("a") for _ in range(3)]]
    assert (jobs[2].attempts[0].started_at - jobs[0].enqueued_at).total_seconds() >= 1


async def test_a_bucket_expires_one_period_after_its_last_start(new_app, exports):
    day_ms = 86_400_000
    app = new_app()
    export = exports.on(app, Limit(rate="2/d"))
    async with app:
        times = [now_ms()]
        for _ in range(2):
            await results([await export.aenqueue("a")])
            times.append(now_ms())

        client = app._jobs.client()
        store = await client.store()
        usage = await store.limit_usage(client.queue(app._jobs.registry(), new_app.queue), "export", "")

    before, between, after = times
    is_one_bucket = before // (day_ms // 32) == after // (day_ms // 32)
    assert (between if is_one_bucket else before) <= usage.next_start_ms - day_ms <= after


@pytest.mark.parametrize("backlog", [4, pytest.param(9_000, marks=pytest.mark.slow)])
async def test_running_once_leaves_only_the_jobs_that_lack_a_start(new_app, exports, caplog, backlog):
    app = new_app()
    export = exports.on(app, Limit(key="customer", concurrency=1, rate="3/h"))
    async with app.sending():
        await asyncio.gather(*(export.aenqueue("a") for _ in range(backlog)))

    for customer in "bc":
        async with app.sending():
            await export.aenqueue(customer)
        await asyncio.wait_for(app.run(once=True), PATIENCE)

    assert sorted(customer for customer, _ in exports.started) == [*"aaabc"]
    assert caplog.text.count(f"{backlog - 3} job(s) of default://{new_app.queue} are left waiting") == 2


async def test_running_once_waits_for_places_and_for_the_rate_limit_of_the_group(new_app, caplog):
    app = new_app()

    @app.task(limit=Limit(concurrency=1))
    async def work(seconds: float) -> None:
        await asyncio.sleep(seconds)  # It outlasts several checks.
        ended.append(seconds)

    ended = []
    async with app:
        await app.access_point.resource_manager().limit_group(new_app.queue, "default", 2)
    async with app.sending():
        for seconds in (0.5, 0, 0):
            await work.aenqueue(seconds)

    await asyncio.wait_for(app.run(once=True), PATIENCE)
    assert len(ended) == 3
    assert "left waiting" not in caplog.text


async def test_cancelled_and_expired_jobs_do_not_use_up_a_rate(new_app, exports):
    app = new_app()
    export = exports.on(app, Limit(key="customer", rate="1/h"))
    async with app.sending():
        for _ in range(3):
            await export.using(ttl=0.001).aenqueue("a")
            await (await export.aenqueue("a")).acancel()
        last = await export.aenqueue("a", 7)

    async with app:
        await last.aresult(PATIENCE)
    assert exports.started == [("a", 7)]


async def test_a_job_that_finds_no_slot_keeps_its_start(new_app, exports, monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.worker.worker.PATIENCE", 0)
    app = new_app(concurrency=1)
    export = exports.on(app, Limit(key="customer", rate="1/h"))
    busy = app.task(name="busy", queue=f"{new_app.queue}-busy")(exports.export)
    async with app.sending():
        handles = [await task.aenqueue(str(number)) for number in range(10) for task in (busy, export)]

    async with app:
        assert len(await results(handles)) == 20


async def test_a_job_that_waits_for_a_retry_or_has_failed_frees_its_key(new_app):
    app = new_app()

    @app.task(limit=ONE_AT_A_TIME, retry=oms.Backoff(ENDLESS, maximum=ENDLESS))
    async def export(customer: str, how: str) -> int:
        if how != "succeed":
            raise oms.Reject("no") if how == "reject" else ValueError()
        return current_job().attempt

    async with app:
        *_, last = [await export.aenqueue("a", how) for how in ("raise", "reject", "succeed")]
        assert await last.aresult(PATIENCE) == 1


async def test_the_limit_holds_for_steps_and_for_senders_that_know_nothing_of_it(new_app, exports):
    app = new_app(concurrency=8)
    export = exports.on(app, ONE_AT_A_TIME)
    elsewhere = f"{new_app.queue}-other"
    find = app.task(name="find", queue=elsewhere, run_in="thread")(lambda: "big")
    async with app:
        handles = [await group([export.step("big"), export.step("big"), find.step().then(export)]).aenqueue()]
        for queue in (new_app.queue, elsewhere):
            for customer in ("big", "small"):
                sent = await app.send(queue, {"args": [customer]}, properties={"task.name": "export"})
                handles.append(export.handle(sent.message_id))

        await until_async(lambda: exports.started.count(("small", 0)) == 2)
        exports.gate.set()
        assert await results(handles) == [["big"] * 3, "big", "small", "big", "small"]
        assert (await handles[1].ajob()).attempt == 1

    assert exports.most["big"] == 1


async def test_a_job_keeps_its_checkpoint_when_a_deploy_limits_its_task_in_another_queue(new_app):
    async def export(customer: str) -> str:
        if saved := await current_job().aload_checkpoint():
            return f"resumed {saved}"
        await current_job().asave_checkpoint(next(starts))
        await until_async(lambda: current_job().stopping)
        return current_job().suspend()

    starts = iter(["once"])
    older, newer = new_app(), new_app()
    task = older.task(name="export")(export)
    newer.task(name="export", queue=[f"{new_app.queue}-new", new_app.queue], limit=ONE_AT_A_TIME)(export)
    async with older:
        handle = await task.aenqueue("a")
        await until_async(lambda: not length_hint(starts))

    async with newer:
        assert await newer.handle(handle.id).aresult(PATIENCE) == "resumed once"


async def test_the_test_kit_applies_a_rate_by_its_own_clock(exports):
    app = oms.App("memory://never-opened")
    export = exports.on(app, Limit(key="customer", rate="2/h"))
    async with TestApp(app) as test:
        for _ in range(5):
            await export.aenqueue("a")
        await test.advance(3599)
        assert len(exports.started) == 2

        await test.advance(2)
        assert len(exports.started) == 4


@dataclass
class Order:
    shop: str


def key_for(key, **arguments):
    app = oms.App("memory://never-opened")

    @app.task(limit=Limit(key=key))
    def ship(value=7, order: Order | None = None, token: SecretStr | None = None): ...

    [step] = ship._submission((), arguments).request.steps
    return step.call.key


def test_keys_are_readable_unless_they_are_secret_or_unwieldy():
    assert key_for("value") == key_for("value", value=7) == "7"
    assert key_for("value", value=uuid.UUID(int=0)) == str(uuid.UUID(int=0))
    assert key_for("value", value={"a": 1, "b": 2}) == key_for("value", value={"b": 2, "a": 1})
    assert key_for(lambda value, order, token: order.shop, order=Order("Zoë's")) == "Zoë's"

    digests = {key_for("token", token="hunter2"), *(key_for("value", value=each) for each in ("", "\0", "x" * 999))}
    assert [len(each) for each in digests] == [32] * 4


@pytest.mark.parametrize(
    ("rate", "period"), [("5/s", 1), ("5/10s", 10), ("5 / 15 minutes", 900), ("5/hour", 3600), ("5/D", 86_400)]
)
def test_rates(rate, period):
    limit = stored_limit(Limit(rate=rate))
    assert (limit.starts, limit.period_ms) == (5, period * 1000)


@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (lambda declare: Limit(), "concurrency="),
        (lambda declare: Limit(concurrency=0), "Give 1 to"),
        *((lambda declare, rate=rate: Limit(rate=rate), "100/h") for rate in (5, "0/s", "1.5/s", "1/5ms", "1/0s")),
        (lambda declare: declare(2), r"Limit\(concurrency=2\)"),
        (lambda declare: declare(Limit(key="client")), r"export\(customer, number\)"),
        (lambda declare: declare(ONE_AT_A_TIME, queue=["a", "b"]).using(queue="b").enqueue("a"), "priority"),
    ],
)
def test_mistakes_are_refused_with_advice(exports, mistake, advice):
    with pytest.raises(oms.OMSRuntimeException, match=advice):
        mistake(lambda limit, **options: exports.on(oms.App("memory://never-opened"), limit, **options))
