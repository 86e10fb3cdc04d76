"""Each short path of jobs stores and answers what its general path does. `docs/architecture.md` lists them."""

import asyncio
import uuid
from contextlib import ExitStack
from datetime import datetime
from unittest import mock

import msgspec
import pytest
from pydantic import SecretStr

import openmessaging as oms
from openmessaging.broker.jobs.attempts import Attempts
from openmessaging.broker.jobs.first_attempts import FirstAttempt
from openmessaging.drivers.postgresql.guest import Guest
from openmessaging.drivers.postgresql.jobs import table as postgresql_table
from openmessaging.drivers.redis.blocking import BlockingNode
from openmessaging.drivers.redis.jobs.appender import Appender
from openmessaging.jobs import Limit, current_job
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.store.broker import BrokerJobStore
from tests.tasks.conftest import disconnect
from tests.tasks.test_awaited_enqueues import no_expiry as no_expiry
from tests.waiting import ENDLESS, PATIENCE, until_async

pytestmark = pytest.mark.usefixtures("no_expiry")

OPTIONS = [
    {},
    {"priority": 9},
    {"ttl": ENDLESS},
    {"retry": oms.Backoff(max_delivery=2), "max_processing": 7},
    {"delay": ENDLESS},
]
VALUES = [0, "é😀\x00", {"ttl": [1.5, None]}, "fail", "x" * 20_000]


class Shop:
    """An app with a queue of its own, and jobs of many kinds."""

    def __init__(self, url):
        self.queue = f"tasks-{uuid.uuid4().hex[:8]}"
        self.app = oms.App(url, tasks={"queue": self.queue, "retry": oms.Backoff(0.001, max_delivery=1)})
        self.app.before_enqueue(lambda job: {"tenant": "ann", "oms-odd": "1"})
        self.may_end = asyncio.Event()
        self.may_end.set()

        @self.app.task(name="echo")
        async def echo(value, password: SecretStr | None = None):
            await self.may_end.wait()
            if value == "fail":
                raise ValueError("no luck")
            if value == "progress":
                current_job().progress(50)
            return value

        @self.app.task(name="ship", limit=Limit(concurrency=1, key="customer"))
        async def ship(customer: str) -> SecretStr:
            await self.may_end.wait()
            return SecretStr(customer)

        self.echo = echo
        self.ship = ship

    def steps(self):
        steps = [self.echo.using(**options).step(value) for options in OPTIONS for value in VALUES]
        return [*steps, self.echo.step(1, SecretStr("key")), self.ship.step("ann"), self.echo.step(2).then(self.echo)]

    async def history(self, enqueue):
        """Enqueue the steps, and return all that can be seen of their jobs before and after a worker has run."""
        try:
            for _ in range(40):  # Some short paths open only after the first jobs.
                await enqueue(self.echo.step("warm-up"))
            handles = [await enqueue(step) for step in self.steps()]
            waiting = [await each.ajob() for each in handles]
        finally:
            disconnect(self.app)

        async with self.app.sending():
            messages = [each async for each in self.app.access_point.resource_manager().browse(self.queue)]

        async with self.app:
            ended = [await each.ajob(0 if job.due_at else PATIENCE) for each, job in zip(handles, waiting, strict=True)]

        return sorted(map(shape_of_message, messages)), list(map(shape_of, waiting)), list(map(shape_of, ended))


def shape_of(value):
    """Return a job without what differs from run to run. Of ids, names and times, it keeps whether they are set."""
    if isinstance(value, msgspec.Struct):
        fields = msgspec.structs.asdict(value)
        return {
            name: bool(each) if name in ("id", "queue", "workflow") else shape_of(each) for name, each in fields.items()
        }
    if isinstance(value, list | tuple):
        return list(map(shape_of, value))
    return "a time" if isinstance(value, datetime) else value


def shape_of_message(message):
    call = message.json()
    is_in_workflow = "workflow" in call
    properties = {name: value for name, value in message.properties.items() if name != "task.id"}
    headers = {name: message.get_header(name) for name in ("priority", "delayTime", "bornHost")}
    return repr(
        (sorted(call) if is_in_workflow else call, sorted(properties.items()), headers, len(message.message_id))
    )


def results_of(stack, owner, name):
    """Collect what a function returns, in order to prove that a path was taken."""
    results = []
    function = getattr(owner, name)

    def record(*arguments):
        results.append(function(*arguments))
        return results[-1]

    stack.enter_context(mock.patch.object(owner, name, record))
    return results


def blocking(step):
    return asyncio.to_thread(step.enqueue)


def awaited(step):
    return step.aenqueue()


async def general_history(url):
    with (
        mock.patch.object(JobClient, "enqueue_directly", return_value=False),
        mock.patch.object(JobClient, "aenqueue_directly", return_value=False),
        mock.patch.object(Appender, "prepare", return_value=None),
        mock.patch.object(postgresql_table, "to_plain_job", return_value=None),
    ):
        return await Shop(url).history(awaited)


def on(system, *values):
    marks = [pytest.mark.system(system)] if system in ("redis", "postgresql") else []
    return pytest.param(system, *values, marks=marks, id=f"{system}-{values[-1]}")


@pytest.fixture
def url(request, tmp_path):
    if request.param == "directory":
        return str(tmp_path)
    return request.getfixturevalue(f"{request.param}_server").url


@pytest.mark.parametrize(
    ("url", "enqueue", "owner", "name"),
    [
        on("directory", blocking, BrokerJobStore, "enqueue_directly"),
        on("oms", blocking, BrokerJobStore, "enqueue_directly"),
        on("redis", blocking, BlockingNode, "ask"),
        on("redis", awaited, BlockingNode, "aask"),
        on("postgresql", blocking, postgresql_table, "to_plain_job"),
        on("postgresql", awaited, Guest, "value"),
    ],
    indirect=["url"],
)
async def test_an_enqueue_stores_the_same_job(url, enqueue, owner, name):
    with ExitStack() as stack:
        results = results_of(stack, owner, name)
        history = await Shop(url).history(enqueue)

    assert sum(map(bool, results)) > len(VALUES)
    assert history == await general_history(url)


@pytest.mark.system("redis")
async def test_the_appender_stores_the_same_job_in_its_own_loop(redis_server):
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(JobClient, "aenqueue_directly", return_value=False))
        appends = results_of(stack, Appender, "prepare")
        history = await Shop(redis_server.url).history(awaited)

    assert sum(map(bool, appends)) > len(VALUES)
    assert history == await general_history(redis_server.url)


async def test_a_lookup_on_the_callers_thread_finds_the_same_job(oms_server):
    async def compare(handles):
        with ExitStack() as stack:
            records = results_of(stack, BrokerJobStore, "get_directly")
            jobs = [await asyncio.to_thread(each.job) for each in handles]

        assert len(list(filter(None, records))) == len(handles)
        assert jobs == [await each.ajob() for each in handles]
        return {job.state for job in jobs}

    shop = Shop(oms_server.url)
    async with shop.app.sending():
        handles = [await step.aenqueue() for step in shop.steps()]
        await handles[0].acancel()
        assert await compare(handles) == {"waiting", "cancelled"}
        due = [each for each in handles if not (await each.ajob()).due_at]

    async with shop.app:
        for each in due:
            await each.ajob(PATIENCE)
        assert await compare(handles) == {"waiting", "cancelled", "done", "failed"}

        shop.may_end.clear()
        running = await shop.echo.aenqueue(1)
        await until_async(running.ajob, lambda job: job.state == "running")
        assert await compare([running]) == {"running"}
        shop.may_end.set()


async def test_the_waiter_of_a_first_attempt_gets_the_job_that_the_index_has(tmp_path):
    shop = Shop(str(tmp_path))
    steps = [shop.echo.using(**options).step(value) for options in OPTIONS[:-1] for value in VALUES[:-1]]
    steps += [shop.echo.step("progress", SecretStr("key")), shop.ship.step("ann")]

    async with shop.app:
        for step in steps:
            shop.may_end.clear()
            handle = await step.aenqueue()
            await until_async(handle.ajob, lambda job: job.state == "running")

            with ExitStack() as stack:
                attempts = results_of(stack, Attempts, "follow_locked")
                answers = results_of(stack, FirstAttempt, "done_job")
                waiting = asyncio.create_task(handle.ajob(PATIENCE))
                await until_async(attempts.copy)
                shop.may_end.set()
                job = await waiting

            assert any(answers) == (job.state == "done")
            assert msgspec.structs.asdict(job) == msgspec.structs.asdict(await handle.ajob())
