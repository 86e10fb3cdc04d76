"""One check of an app names all that it lacks, and following that advice once is enough."""

import re

import pytest

import openmessaging as oms
from openmessaging.model.driver.checking import Advice
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_plain_urls import command, timed_shop
from tests.tasks.test_systems import STREAMS, on
from tests.tasks.test_systems import queue as queue
from tests.tasks.test_systems import url as url
from tests.waiting import PATIENCE, until_async

LOGIN = {"ACCOUNT_KEY": "made-up"}


def demanding(url, queue, attributes=None):
    """Return a shop with results, delays, priorities, a cron function and a listener with a filter."""
    shop = shop_on(url, queue, attributes, priority=9)
    shop.later = shop.app.task(name="later", delay=60)(later)
    shop.app.cron(every=1, name=queue)(tick)

    @shop.app.listener(f"{queue}-events", filter="size > 1")
    async def listen(size: int) -> None:
        shop.calls.append(("event", size))

    return shop


async def later(): ...


async def tick(): ...


async def check_that_it_works(shop, queue):
    assert not [problem for problem in await shop.app.check() if problem.fatal]

    async with shop.app:
        await shop.later.aenqueue()
        assert await (await shop.double.using(unique=True).aenqueue(21)).aresult(PATIENCE) == 42
        for size in (1, 2):
            await shop.app.producer.send(f"{queue}-events", str(size), properties={"size": size})
        await until_async(lambda: ("event", 2) in shop.calls)
    assert ("event", 1) not in shop.calls


def url_in(text):
    return re.search(r"Use (\S+\?\S+)", text)[1]


def grant(server, user, *patterns):
    pattern = "|".join(patterns) or "^$"
    server.manage("PUT", "users", user, body={"password": LOGIN["ACCOUNT_KEY"], "tags": ""})
    server.manage("PUT", "permissions", "/", user, body=dict.fromkeys(("configure", "write", "read"), pattern))
    return server.url.replace("://", f"://{user}@")


@on([("nats", {}), ("kafka", {}), ("rabbitmq", {})])
async def test_the_check_and_a_start_end_with_a_url_that_works(url, queue):
    shop = demanding(url, queue)
    *problems, last = await shop.app.check()
    assert any(problem.fatal for problem in problems)

    working = url_in(last.next_step)
    assert not re.search("delay|schedule|transactions", working)
    with pytest.raises(oms.OMSUnsupportException, match=re.escape(working)):
        await shop.app.start()

    await check_that_it_works(demanding(working, queue), queue)


@on([("rabbitmq", {})])
async def test_the_rights_that_one_check_names_are_enough(url, queue, rabbitmq_server):
    problems = await demanding(grant(rabbitmq_server, queue), queue, LOGIN).app.check()
    assert "errors remain" in problems[-1].reason

    patterns = re.findall(r"on (\^\S+)", " ".join(problem.next_step for problem in problems))
    grant(rabbitmq_server, queue, *patterns)
    await check_that_it_works(demanding(url_in(problems[-1].next_step), queue, LOGIN), queue)


@on([("rabbitmq", {})])
async def test_an_account_without_rights_on_side_queues_is_told_what_to_grant(url, queue, rabbitmq_server, caplog):
    url = grant(rabbitmq_server, queue, f"^{queue}(__.*|\\.{queue}\\..*)?$")
    shop = shop_on(url, queue, LOGIN, keep_results=None)
    async with shop.app:
        assert f"begin with {queue}.oms-" in caplog.text

        with pytest.raises(oms.OMSSecurityException, match=f"begin with {queue}.oms-"):
            await shop.double.using(delay=60).aenqueue(1)

        await shop.double.using(delay=0.5).aenqueue(2)
        await until_async(lambda: shop.calls == [2])

    declaring = shop_on(url, queue, LOGIN, keep_results=None, delay=60)
    assert [problem for problem in await declaring.app.check() if problem.fatal and ".oms-" in problem.next_step]


@on([("rabbitmq", STREAMS), ("rabbitmq", STREAMS | {"emulate": "all"})])
async def test_results_in_streams_bring_a_warning_of_alarms_that_a_state_url_ends(url, queue, tmp_path):
    async def of_alarms(attributes):
        return [problem for problem in await shop_on(url, queue, attributes).app.check() if "alarm" in problem.reason]

    [warning] = await of_alarms(None)
    assert "state_url" in warning.next_step
    assert not await of_alarms({"STATE_URL": tmp_path})


@on([("rabbitmq", STREAMS)])
async def test_the_command_line_needs_the_management_api_only_without_the_app(url, queue, tmp_path):
    shop = shop_on(url, queue)
    [advice] = [problem for problem in await shop.app.check() if "management=" in problem.next_step]
    assert isinstance(advice, Advice)

    async with shop.app:
        job = await shop.double.aenqueue(1)
        await job.aresult(PATIENCE)

    source = f"import openmessaging as oms\napp = oms.App({url!r}, group={queue!r}, tasks={{'queue': {queue!r}}})"
    (tmp_path / "shop.py").write_text(source)
    assert job.id in await command("job", "list", "--json", "--app", "shop:app", directory=tmp_path)


@pytest.mark.system("sqs-moto")
async def test_the_check_names_the_longest_delay_and_refuses_declarations_beyond_it(sqs_moto_server, queue):
    async def problems(function=later, **options):
        app = oms.App(sqs_moto_server.url, tasks={"queue": queue, "keep_results": None, **options})
        app.task(name="job")(function)
        return await app.check()

    assert [each for each in await problems(delay=901) if each.fatal]
    assert [each for each in await problems(retry=oms.Backoff(50_000, maximum=60_000)) if each.fatal]

    [advice] = [each for each in await problems() if "900 s" in each.reason]  # This module delays by a minute at most.
    assert isinstance(advice, Advice)

    [warning] = [each for each in await problems(timed_shop) if "900 s" in each.reason]
    assert "seems to delay a job" in warning.reason
