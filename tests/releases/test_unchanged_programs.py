"""Programs that were correct in 0.4.0 mean the same with today's code, also with what a release has stored for them."""

import asyncio
import socket
from pathlib import Path

import pytest

import openmessaging as oms
from openmessaging.jobs import group
from tests import released
from tests.released import FIFTH, FOURTH, ROOT, since
from tests.releases.upgrading import on
from tests.waiting import PATIENCE, until_async

pytestmark = pytest.mark.slow
with_each_release = pytest.mark.parametrize("then", since(FOURTH), indirect=True)
on_each_store = on("directory", "redis", "postgresql")


@with_each_release
@on("server")
async def test_the_stored_jobs_of_a_schedule_with_catch_up_all_run(release, shop):
    async def declare(shop):
        shop.app.schedule("billing", shop.echo.step("bill"), every=0.2, count=6, catch_up=2)
        async with oms.connect(shop.url) as mq:
            await shop.app.provide(mq)

    release.run(declare)
    async with oms.connect(shop.url) as mq:
        info = await until_async(lambda: mq.resource_manager().describe_schedule("billing"), lambda info: info.over)

    shop.app.schedule("billing", shop.echo.step("bill"), every=0.2, count=6, catch_up=2)
    await shop.app.run(once=True)
    assert shop.calls == ["bill"] * info.sent


@with_each_release
@on_each_store
async def test_a_task_finds_the_chains_and_groups_that_a_release_has_stored(release, shop):
    async def enqueue(shop):
        def steps(value):
            first = shop.fails_until_upgrade.step(value)
            return shop.echo.step(value).then(shop.retries_until_upgrade), group([shop.echo.step(value), first])

        async with shop.app:
            ended = await group([shop.echo.step("ended")]).aenqueue()
            await ended.aresult(PATIENCE)

        async with shop.app.sending():
            waiting = [await each.aenqueue() for each in (*steps("waiting"), steps("unwanted")[0])]
            waiting.append(await group([shop.echo.step("member")]).then(shop.retries_until_upgrade).aenqueue())
        return [each.id for each in (ended, *waiting)]

    ended, chain, members, unwanted, after_group = release.run(enqueue)
    async with shop.app.sending():
        assert await shop.echo.handle(ended).aresult() == ["ended"]
        assert (await shop.echo.handle(chain).ajob()).state == "waiting"
        assert await shop.echo.handle(unwanted).acancel()
        with pytest.raises(oms.OMSDestinationException, match=r"app\.handle"):
            await shop.echo.handle(after_group).acancel()

    async with shop.app:
        assert await shop.echo.handle(chain).aresult(PATIENCE) == "waiting"
        assert await asyncio.to_thread(shop.echo.handle(members).result, PATIENCE) == ["waiting"] * 2
        assert (await shop.echo.handle(unwanted).ajob()).state == "cancelled"


@with_each_release
@on_each_store
async def test_a_task_tells_a_released_chain_that_it_cannot_find_from_a_lone_job(release, shop):
    async def enqueue(shop):
        async with shop.app:
            ended = await shop.echo.step("ended").then(shop.echo).aenqueue()
            lone = await shop.echo.aenqueue("lone")
            members = await group([shop.fails_until_upgrade.step("member")]).aenqueue()
            for each in (ended, lone, members):
                await each.ajob(wait=PATIENCE)

        async with shop.app.sending():
            waiting = await shop.echo.step("waiting").then(shop.echo).aenqueue()
        return [each.id for each in (ended, waiting, lone)]

    *chains, lone = release.run(enqueue)
    async with shop.app.sending():
        # A task that has no job in them is in the same position as one whose job lies behind too many newer ones.
        for chain in chains:
            with pytest.raises(oms.OMSDestinationException, match=r"app\.handle"):
                await shop.always_raises.handle(chain).acancel()

        assert (await shop.fails_until_upgrade.handle(lone).ajob()).state == "unknown"


@with_each_release
@on("directory", "postgresql")
@pytest.mark.parametrize("ending", ["plain", "handler"])
async def test_a_released_chain_is_not_taken_for_a_lone_job_once_its_last_step_is_delayed(release, shop, ending):
    async def enqueue(shop, ending):
        steps = shop.echo.step("page").then(shop.echo.using(delay=3600))
        if ending == "handler":
            steps = steps.on_failure(shop.echo.step("failed"))

        async with shop.app.sending():
            chain = await steps.aenqueue()
        return chain.id

    chain = release.run(enqueue, ending)
    await shop.app.run(once=True)
    assert shop.calls == ["page"]

    async with shop.app.sending():
        with pytest.raises(oms.OMSDestinationException, match=r"app\.handle"):
            await shop.always_raises.handle(chain).acancel()


@pytest.mark.parametrize("then", since(FIFTH), indirect=True)
@on_each_store
async def test_a_task_finds_its_chain_after_a_released_worker_has_run_it(release, shop):
    async def work(shop, job_id):
        async with shop.app:
            return await shop.result(job_id)

    async with shop.app.sending():
        chain = await shop.echo.step("page").then(shop.hangs_until_upgrade.using(delay=3600)).aenqueue()
        members = await group([shop.echo.step("page")]).aenqueue()

    assert release.run(work, members.id) == ["page"]
    async with shop.app.sending():
        assert await shop.echo.handle(members.id).aresult() == ["page"]
        assert await shop.echo.handle(chain.id).acancel()


DOUBLER = """
import prometheus_client, psycopg
import openmessaging as oms

db = psycopg.connect({database!r}, autocommit=True)
app = oms.App("./store")

@app.task(name="double", retry=oms.Backoff(max_delivery=1))
def double(n):
    print(db.execute("select 2 * %s", [n]).fetchone()[0])

if __name__ == "__main__":
    for n in range(3):
        double.enqueue(n)
else:
    prometheus_client.start_http_server({port}, addr="127.0.0.1")
"""


@pytest.mark.system("postgresql")
@pytest.mark.parametrize("options", [[], ["--max-jobs", "2"]], ids=["one child", "replaced child"])
@pytest.mark.parametrize("commit", [FOURTH, None], ids=["0.4.0", "today"])
def test_a_single_child_uses_the_database_connection_of_the_import(postgresql_server, tmp_path: Path, commit, options):
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    database = postgresql_server.url.removeprefix("oms:").rpartition("/")[0] + "/postgres"
    program = tmp_path / "doubler.py"
    program.write_text(DOUBLER.format(database=database, port=port))

    sources = ROOT if commit is None else released.released(commit)
    released.run(sources, str(program), directory=tmp_path)
    output = released.oms(sources, "run", "doubler:app", "--once", "--concurrency", "1", *options, directory=tmp_path)
    assert sorted(output.split()) == ["0", "2", "4"]
