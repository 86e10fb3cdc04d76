"""A job has one owner although its broker delivers it twice. These tests run on simulated brokers, in virtual time."""

import asyncio
import json
import math
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import wraps
from itertools import pairwise
from unittest.mock import patch

import pytest

import openmessaging as oms
from openmessaging.interceptors import ConsumerInterceptor
from openmessaging.jobs import current_job, group
from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.types import LOST
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability
from openmessaging.runtime.suspects import ProcessGate
from tests.tasks import simulated_broker
from tests.tasks.simulated_broker import now

BACKOFF = 20.0
ONCE = oms.Backoff(max_delivery=1)
DEAD_LETTERS = "tasks.default.dead-letter"


@dataclass
class Call:
    task: str
    name: str
    attempt: int
    process: str
    began: float
    ended: float = math.inf
    outcome: str = "stopped"


class Fleet:
    """The processes of one app, and every call of its tasks."""

    def __init__(self, broker, state, has_state_url):
        self.broker = broker
        self.records = state if has_state_url else broker
        self.calls = []
        self.workers = {}
        self.has_state_url = has_state_url
        self.stack = AsyncExitStack()
        self.web = self.new_app("web")

    def new_app(self, process, **settings):
        state_url = f"oms:simulated://state/{process}" if self.has_state_url else None
        retry = oms.Backoff(BACKOFF, 1, jitter=0, max_delivery=10)
        app = oms.App(f"oms:simulated://broker/{process}", state_url=state_url, tasks={"retry": retry}, **settings)

        async def call(task, name, seconds=0.0, failures=0):
            call = Call(task, name, current_job().attempt, process, now())
            self.calls.append(call)
            try:
                await asyncio.sleep(seconds)
                call.outcome = "failed" if call.attempt <= failures else "done"
            finally:
                call.ended = min(call.ended, now())

            if call.outcome == "failed":
                raise ValueError(f"{name} has failed")
            return name

        @app.task(name="work")
        async def work(name, seconds=0.0, failures=0):
            return await call("work", name, seconds, failures)

        @app.task(name="forgetful", keep_results=None)
        async def forgetful(name, seconds):
            await call("forgetful", name, seconds)

        @app.task(name="ship")
        async def ship(name):
            return await call("ship", str(name))

        @app.task(name="refund")
        async def refund(name):
            await call("refund", name)

        app.work, app.forgetful, app.ship, app.refund = work, forgetful, ship, refund
        return app

    async def start(self, process, **settings):
        app = self.workers[process] = self.new_app(process, **settings)
        with patch("openmessaging.tasks.worker.screening.GATE", ProcessGate()):  # A real process has its own.
            await app.start()

    async def stop(self, process):
        with suppress(oms.OMSRuntimeException):
            await self.workers.pop(process).stop()

    def kill(self, process):
        """End a process so that no system hears from it again."""
        self.broker.cut_off(process)
        self.records.cut_off(process)
        for call in self.calls:
            if call.process == process:
                call.ended = min(call.ended, now())

    async def order(self, name, seconds=0.0, failures=0, retry=ONCE):
        """Enqueue a job with a next step and a failure handler, and return the handle of the last step."""
        web = self.web
        first = web.work.using(retry=retry).step(name, seconds, failures)
        return await first.then(web.ship).on_failure(web.refund.step(name)).aenqueue()

    def ran(self, task="work"):
        return [(call.name, call.attempt, call.outcome) for call in self.calls if call.task == task]

    def unsettled(self):
        return len(self.broker.queue("tasks").unsettled)

    def letters(self):
        return self.broker.queue(DEAD_LETTERS).log

    def notes(self):
        name = "tasks.default.job-notes" + (".external" if self.has_state_url else "")
        newest = {record.message_key: record.data for record in self.records.queue(name).log}
        # The record of a failed workflow stays for as long as that can be repaired.
        kept = ("workflow:watched/", ".failed-jobs/", ".named-jobs/")
        return [key for key, body in newest.items() if body and not any(part in key for part in kept)]


@asynccontextmanager
async def fleet_on(broker, state, has_state_url):
    fleet = Fleet(broker, state, has_state_url)
    async with fleet.web.sending():
        try:
            yield fleet
        finally:
            await asyncio.gather(*map(fleet.stop, list(fleet.workers)))


def simulated(*, state_urls=(True, False)):
    """Run a test in virtual time, with and without a state URL. Its parameter `fleet` has no workers yet."""

    def decorate(test):
        @pytest.mark.parametrize("fleet", state_urls, ids=lambda has_one: "state-url" if has_one else "log")
        @wraps(test)
        def run(fleet, **arguments):
            async def scenario(broker, state):
                async with fleet_on(broker, state, fleet) as made:
                    await test(made, **arguments)

            simulated_broker.run(scenario, arguments.get("seed", 0))

        return run

    return decorate


def report_in(record):
    return json.loads((record.properties or {}).get("job", "{}"))


# ---- a lost delivery -------------------------------------------------------------------------------------------------


@simulated()
@pytest.mark.parametrize("tells", [True, False])
@pytest.mark.parametrize("failures", [0, 1])
async def test_a_run_goes_on_without_its_delivery(fleet, tells, failures):
    await fleet.start("a")
    handle = await fleet.order("tea", 300, failures)
    await asyncio.sleep(5)
    await fleet.start("b")

    for _ in range(20):
        for process in "ab":
            fleet.broker.take_back(process, tells=tells)
        await asyncio.sleep(10)
    await asyncio.sleep(200)

    assert fleet.ran() == [("tea", 1, "failed" if failures else "done")]
    assert (len(fleet.ran("ship")), len(fleet.ran("refund"))) == (1 - failures, failures)
    assert (await handle.ajob()).state == ("failed" if failures else "done")
    assert (fleet.unsettled(), fleet.notes()) == (0, [])

    letters = [each.properties for each in fleet.letters()]
    assert bool(letters) == bool(failures)
    assert len(letters) <= 1 or not tells  # A worker that is not told of its loss stores a dead letter too.
    for letter in letters:
        assert letter["dead-letter.reason"] == "ValueError: tea has failed"
        assert "Traceback" in letter["dead-letter.traceback"]


@simulated()
async def test_a_broker_that_forgets_its_counts_doubles_no_run_and_shortens_no_back_off(fleet, monkeypatch):
    driver = simulated_broker.Driver
    monkeypatch.setattr(driver, "capabilities", driver.capabilities - {Capability.COUNT})
    await fleet.start("a")
    running = await fleet.web.work.aenqueue("running", 600)
    waiting = await fleet.web.work.using(retry=oms.Backoff(900, maximum=900, jitter=0)).aenqueue("waiting", 0, 1)
    await asyncio.sleep(400)

    await fleet.start("b")
    fleet.broker.cut_off("a", 2)
    for message in fleet.broker.queue("tasks").unsettled.values():
        message.deliveries, message.visible_at, message.holder = 0, 0.0, None
    fleet.broker.queue("tasks").wake()

    assert (await running.aresult(2000), await waiting.aresult(2000)) == ("running", "waiting")
    assert sorted(fleet.ran()) == [("running", 1, "done"), ("waiting", 1, "failed"), ("waiting", 2, "done")]
    failed, retry = (call for call in fleet.calls if call.name == "waiting")
    assert retry.began >= failed.ended + 900


@simulated()
async def test_a_second_delivery_that_has_waited_for_a_slot_does_not_stop_the_first(fleet):
    await fleet.start("a", concurrency=2)
    handle = await fleet.web.work.aenqueue("tea", 10, 1)
    await asyncio.sleep(10 + BACKOFF - 3)

    # Both deliveries are held until the retry is due. By then, other jobs have the slots.
    queue = fleet.broker.queue("tasks")
    for _ in range(2):
        queue.unsettled[0].visible_at = 0.0
        queue.wake()
        await asyncio.sleep(0.5)
    for seconds in (5, 8):
        await fleet.web.work.aenqueue("other", seconds)

    assert await handle.aresult(100) == "tea"
    await asyncio.sleep(100)
    assert [call for call in fleet.ran() if call[0] == "tea"] == [("tea", 1, "failed"), ("tea", 2, "done")]
    assert fleet.unsettled() == 0


@simulated(state_urls=[False])
async def test_a_first_delivery_is_checked_while_its_broker_may_have_forgotten_an_earlier_one(fleet, monkeypatch):
    monkeypatch.setattr(simulated_broker.Driver, "may_repeat_first_deliveries", lambda _: True, raising=False)
    await fleet.start("a", concurrency=1)
    handle = await fleet.web.work.aenqueue("tea", 60)
    await asyncio.sleep(5)

    await fleet.start("b")
    fleet.broker.take_back("a", tells=False, counts=False)

    assert await handle.aresult(600) == "tea"
    assert fleet.ran() == [("tea", 1, "done")]


@simulated(state_urls=[True])
async def test_a_group_that_the_state_url_has_lost_is_reported(fleet, caplog):
    await fleet.start("a")
    work = fleet.web.work
    await group([work.step("tea", 1), work.step("cake", 20)]).then(fleet.web.ship).aenqueue()
    await asyncio.sleep(10)

    notes = fleet.records.queue("tasks.default.job-notes.external")
    for key in fleet.notes():
        notes.append(Record(b"", key))
    await asyncio.sleep(100)

    assert fleet.ran("ship") == []
    assert "the store has lost or forgotten that group" in caplog.text


@simulated()
async def test_a_held_delivery_takes_no_slot(fleet):
    await fleet.start("a", concurrency=1)
    await fleet.web.work.aenqueue("long", 600)
    await asyncio.sleep(5)

    await fleet.start("b", concurrency=1)
    fleet.broker.take_back("a")
    await asyncio.sleep(5)

    handle = await fleet.web.work.aenqueue("short")
    assert await handle.aresult(10) == "short"


@simulated()
async def test_a_job_without_records_is_stopped_when_its_delivery_is_lost(fleet):
    await fleet.start("a")
    await fleet.web.forgetful.aenqueue("tea", 60)
    await asyncio.sleep(5)

    fleet.broker.take_back("a")
    await asyncio.sleep(100)

    assert fleet.ran("forgetful") == [("tea", 1, "stopped"), ("tea", 2, "done")]


@simulated()
async def test_an_early_redelivery_neither_shortens_a_backoff_nor_counts(fleet):
    await fleet.start("a")
    handle = await fleet.web.work.using(retry=oms.Backoff(3600, 1, 3600, 0, 2)).aenqueue("tea", 0, 1)

    for _ in range(30):
        await asyncio.sleep(100)
        [message] = fleet.broker.queue("tasks").unsettled.values()
        message.visible_at = 0.0

    job = await handle.ajob(1000)
    first, second = fleet.calls
    assert (job.state, job.attempt, second.attempt) == ("done", 2, 2)
    assert 3600 <= second.began - first.ended < 3610


@simulated()
async def test_a_failed_job_shows_its_attempts_and_not_its_deliveries(fleet):
    await fleet.start("a")
    handle = await fleet.web.work.using(retry=ONCE).aenqueue("tea", 60, 1)
    for _ in range(5):
        await asyncio.sleep(5)
        fleet.broker.take_back("a")
    await asyncio.sleep(100)

    job = await handle.ajob()
    assert (job.state, job.attempt, len(job.attempts)) == ("failed", 1, 1)


@simulated()
async def test_an_interceptor_that_fails_on_a_second_delivery_does_not_fail_the_job(fleet):
    class RefusesRedeliveries(ConsumerInterceptor):
        def pre_receive(self, message, context):
            if message.delivery_count > 1:
                raise ConnectionError("the key server is down")

    await fleet.start("a")
    [consumer] = fleet.workers["a"].running.consumers.values()
    consumer.add_interceptor(RefusesRedeliveries())
    handle = await fleet.order("tea", 60)
    await asyncio.sleep(5)

    fleet.broker.take_back("a")

    assert await handle.aresult(200) == "tea"
    assert fleet.ran("refund") == []


# ---- a lost worker ---------------------------------------------------------------------------------------------------


@simulated()
@pytest.mark.parametrize(("attempts", "state", "error"), [(1, "failed", LOST), (2, "done", None)])
async def test_the_job_of_a_killed_worker_moves_after_its_heartbeats_lapse(fleet, attempts, state, error):
    await fleet.start("a")
    handle = await fleet.web.work.using(retry=oms.Backoff(max_delivery=attempts)).aenqueue("tea", 100)
    await asyncio.sleep(1)
    await fleet.start("b")

    fleet.kill("a")
    fleet.broker.take_back("a")
    job = await handle.ajob(300)

    assert (job.state, job.error) == (state, error)
    assert [round(call.began - fleet.calls[0].began) // 5 for call in fleet.calls[1:]] == [6] * (attempts - 1)


@simulated()
async def test_a_worker_that_was_cut_off_is_stopped_and_stores_nothing(fleet):
    await fleet.start("a")
    handle = await fleet.order("tea", 300, retry=oms.Backoff(max_delivery=2))
    await asyncio.sleep(5)
    await fleet.start("b")

    for system in (fleet.broker, fleet.records):
        system.cut_off("a", 100)
    await handle.aresult(600)

    assert fleet.ran() == [("tea", 1, "stopped"), ("tea", 2, "done")]
    assert len(fleet.ran("ship")) == 1


@simulated()
async def test_a_late_success_does_not_follow_the_failure_handler(fleet):
    await fleet.start("a")
    handle = await fleet.order("tea", 20)
    await asyncio.sleep(5)
    await fleet.start("b")

    for system in (fleet.broker, fleet.records):
        system.cut_off("a", 100)
    await asyncio.sleep(300)

    assert fleet.ran() == [("tea", 1, "done")]
    assert (len(fleet.ran("ship")), len(fleet.ran("refund"))) == (0, 1)
    assert (await handle.ajob()).state == "failed"


@simulated()
async def test_a_late_outcome_does_not_acknowledge_the_next_attempts_message(fleet):
    await fleet.start("a")
    handle = await fleet.web.work.aenqueue("tea", 100)
    await asyncio.sleep(95)
    await fleet.start("b")

    fleet.records.cut_off("a", 70)
    fleet.broker.take_back("a", tells=False)
    await asyncio.sleep(80)
    fleet.kill("b")

    assert await handle.aresult(600) == "tea"


@simulated()
async def test_an_outage_of_the_records_takes_no_job_from_its_run(fleet):
    await fleet.start("a")
    handle = await fleet.web.work.using(retry=ONCE).aenqueue("tea", 600)
    await asyncio.sleep(5)
    await fleet.start("b")
    fleet.broker.take_back("a")
    await asyncio.sleep(5)

    fleet.records.cut_off(None, 200)
    await asyncio.sleep(210)

    assert await handle.aresult(600) == "tea"
    assert fleet.ran() == [("tea", 1, "done")]


@simulated()
@pytest.mark.parametrize("failures", [0, 1])
@pytest.mark.parametrize("dies_at", ["the step", "the outcome"])
async def test_a_crash_after_the_decision_loses_no_step_and_repeats_no_job(fleet, failures, dies_at):
    def die(process, queue, record):
        report = report_in(record)
        is_step = queue.endswith("//tasks")
        is_outcome = report.get("state") in ("done", "failed") and report.get("attempt")
        if process == "a" and (is_step if dies_at == "the step" else is_outcome):
            fleet.kill("a")

    fleet.broker.on_send = fleet.records.on_send = die
    await fleet.start("a", concurrency=1)
    handle = await fleet.order("tea", 1, failures)
    await asyncio.sleep(5)
    await fleet.start("b")
    await asyncio.sleep(200)

    assert len(fleet.ran()) == 1
    assert (len(fleet.ran("ship")), len(fleet.ran("refund"))) == (1 - failures, failures)
    assert (await handle.ajob()).state == ("failed" if failures else "done")
    assert (len(fleet.letters()), fleet.unsettled(), fleet.notes()) == (failures, 0, [])


# ---- duplicate sends -------------------------------------------------------------------------------------------------


@simulated(state_urls=[True])
async def test_a_job_that_was_sent_twice_runs_once(fleet, caplog):
    fleet.broker.doubled_sends = 1.0
    for process in "ab":
        await fleet.start(process)

    handles = [await fleet.web.work.aenqueue(str(n), n % 3 * 20, n % 2) for n in range(12)]
    await asyncio.sleep(300)

    assert sorted(fleet.ran()) == sorted(
        [(str(n), 1, "failed") for n in range(1, 12, 2)] + [(str(n), 1 + n % 2, "done") for n in range(12)]
    )
    assert {(await handle.ajob()).state for handle in handles} == {"done"}
    assert (fleet.unsettled(), fleet.notes()) == (0, [])
    assert "has lost" not in caplog.text


@simulated()
async def test_steps_and_unique_jobs_that_were_sent_twice_run_once(fleet):
    fleet.broker.doubled_sends = 1.0
    for process in "ab":
        await fleet.start(process)

    web = fleet.web
    await web.work.using(unique=True).aenqueue("unique", 5)
    await group([web.work.step("x", 5), web.work.step("y")]).then(web.ship).aenqueue()
    await asyncio.sleep(300)

    assert sorted(call.name for call in fleet.calls) == ["['x', 'y']", "unique", "x", "y"]
    assert (fleet.unsettled(), fleet.notes()) == (0, [])


@simulated()
async def test_a_failure_handler_runs_again_when_a_retried_job_fails_again(fleet):
    await fleet.start("a")
    await fleet.order("tea", 0, 1)
    await asyncio.sleep(10)

    await fleet.web.access_point.resource_manager().redrive("tasks", "default")
    await asyncio.sleep(10)

    assert (len(fleet.ran()), len(fleet.ran("refund"))) == (2, 2)


# ---- trouble that is not the job's -----------------------------------------------------------------------------------


@simulated(state_urls=[True])
async def test_jobs_go_on_behind_steps_that_the_broker_does_not_take(fleet):
    def refuse(process, queue, record):
        raise error(Code.STORAGE_SERVICE_BUSY, "the broker has an alarm")

    handles = [await fleet.order(str(n)) for n in range(100)]
    fleet.broker.on_send = refuse
    await fleet.start("a", concurrency=4)
    await asyncio.sleep(100)
    assert (len(fleet.ran()), fleet.ran("ship")) == (100, [])

    fleet.broker.on_send = lambda *_: None
    assert [await handle.aresult(100) for handle in handles] == [str(n) for n in range(100)]
    assert (len(fleet.ran()), len(fleet.ran("ship"))) == (100, 100)


@simulated()
async def test_a_step_that_is_refused_fails_the_job_after_its_decision(fleet):
    def forbid(process, queue, record):
        if process == "a" and (record.properties or {}).get("task.name") == "ship" and queue.endswith("//tasks"):
            raise error(Code.FORBIDDEN, "no right to send this")

    fleet.broker.on_send = forbid
    await fleet.start("a")
    handle = await fleet.order("tea")
    job = await handle.ajob(100)
    await asyncio.sleep(10)

    assert job.state == "failed"
    assert "no right to send this" in job.error
    assert len(fleet.ran("refund")) == 1


@simulated()
async def test_an_account_that_may_not_read_records_still_runs_jobs(fleet, monkeypatch, caplog):
    read = simulated_broker.Driver.read

    async def refuse_records(driver, queue, *arguments):
        if driver.process == "a" and ".job-states" in queue:
            raise error(Code.FORBIDDEN, "no right to read this")
        return await read(driver, queue, *arguments)

    monkeypatch.setattr(simulated_broker.Driver, "read", refuse_records)
    await fleet.start("a")
    handle = await fleet.order("tea", 0, 2, oms.Backoff(max_delivery=3))

    assert await handle.aresult(100) == "tea"
    assert [call.attempt for call in fleet.calls if call.task == "work"] == [1, 2, 3]
    assert caplog.text.count("Let this account read") == 1


# ---- all at once -----------------------------------------------------------------------------------------------------


async def have_a_bad_day(fleet, chance):
    """Cause incidents for ten minutes. Returns when each process was cut off from the records for long, or died."""
    silences = []
    names = (f"w{number}" for number in range(1000))
    alive = [next(names) for _ in range(3)]
    for process in alive:
        await fleet.start(process, concurrency=4, grace=5)

    deadline = now() + 600
    stopping = []
    while now() < deadline:
        await asyncio.sleep(chance.expovariate(1 / 8))
        process = chance.choice(alive)
        incident = chance.choice(["take back", "take back", "cut", "cut all", "kill", "deploy"])

        if incident == "take back":
            fleet.broker.take_back(process, tells=chance.random() < 0.5, counts=chance.random() < 0.8)
        elif incident == "cut":
            seconds = chance.choice([2, 60])
            chance.choice([fleet.broker, fleet.records]).cut_off(process, seconds)
            silences += [(process, now())] if seconds > 2 else []
        elif incident == "cut all":
            chance.choice([fleet.broker, fleet.records]).cut_off(None, 3)
        else:
            if incident == "kill":
                fleet.kill(process)
                silences.append((process, now()))
            stopping.append(asyncio.create_task(fleet.stop(process)))
            alive.remove(process)
            await start_another(fleet, names, alive)

    await asyncio.gather(*stopping)
    return silences


async def start_another(fleet, names, alive):
    while len(alive) < 3:
        process = next(names)
        try:
            await fleet.start(process, concurrency=4, grace=5)
        except oms.OMSRuntimeException:
            del fleet.workers[process]
            await asyncio.sleep(1)
        else:
            alive.append(process)


@simulated()
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 20))])
async def test_a_bad_day(fleet, seed):
    chance = fleet.broker.chance
    fleet.broker.doubled_sends = 0.1

    handles = {}
    for name in map(str, range(120)):
        retry = oms.Backoff(BACKOFF, 1, jitter=0, max_delivery=chance.choice([1, 2, 10]))
        handles[name] = await fleet.order(name, chance.choice([0, 0.02, 3, 70]), chance.randrange(3), retry)

    silences = await have_a_bad_day(fleet, chance)
    fleet.broker.doubled_sends = 0.0
    await asyncio.sleep(2000)

    def was_silenced(call):
        return any(process == call.process and call.began - 60 <= at <= call.ended + 60 for process, at in silences)

    assert (fleet.unsettled(), fleet.notes()) == (0, [])
    for name, handle in handles.items():
        calls = [call for call in fleet.calls if call.name == name]
        followers = {call.task for call in calls} - {"work"}
        assert followers == {"ship" if (await handle.ajob()).state == "done" else "refund"}

        for task in ("work", "ship", "refund"):
            for earlier, later in pairwise(call for call in calls if call.task == task):
                assert earlier.attempt <= later.attempt
                if not was_silenced(earlier):
                    assert earlier.outcome != "done"
                    assert later.began >= earlier.ended + (BACKOFF if earlier.outcome == "failed" else 0)
