"""Two consumer groups on one queue of tasks. Each runs every job once, whatever the other's workers send there."""

import uuid
from collections import Counter
from types import SimpleNamespace

import pytest

import openmessaging as oms
from openmessaging.drivers.emulation.waiting import WaitingLayer
from openmessaging.jobs import group
from openmessaging.model.arguments.url_options import with_options
from openmessaging.tasks.catalog import Catalog
from tests.waiting import PATIENCE, until_async

SYSTEMS = ["postgresql", "redis", "nats", "kafka", "rabbitmq"]


def _case(name):
    marks = [pytest.mark.system(name), *([pytest.mark.soak] if name in ("kafka", "rabbitmq") else [])]
    return pytest.param(name, marks=marks)


@pytest.fixture(params=["directory", "emulated", "oms", *map(_case, SYSTEMS)])
def url(request, tmp_path):
    if request.param == "emulated":
        request.getfixturevalue("emulated_jobs")
    if request.param in ("directory", "emulated"):
        return str(tmp_path)

    server = request.getfixturevalue(f"{request.param}_server")
    options = {"streams": True, **server.attributes} if request.param == "rabbitmq" else {}
    return with_options(server.url, options)


@pytest.fixture
def queue():
    return f"tasks-{uuid.uuid4().hex[:8]}"


def team(url, queue, name, *, knows_rare=True, reads_other=False):
    app = oms.App(url, group=f"{queue}-{name}", tasks={"queue": queue, "run_in": "thread"})
    runs = Counter()

    def declare(task, **options):
        return app.task(name=task, **options)(lambda *arguments: runs.update([(task, *map(str, arguments))]) or task)

    usual = declare("usual")
    rare = declare("rare") if knows_rare else None
    far = declare("far", queue=f"{queue}-other") if reads_other else None
    return SimpleNamespace(app=app, runs=runs, usual=usual, rare=rare, far=far, queue=queue)


async def catch_up(*teams):
    """Wait until the teams have passed what has been sent so far, and what they have sent in turn."""
    for turn in range(4):
        sent = await teams[0].usual.aenqueue("marker", turn)
        for each in teams:
            await each.usual.handle(sent.id).aresult(PATIENCE)

    for each in teams:
        for turn in range(4):
            del each.runs["usual", "marker", str(turn)]


async def wait_for_run(teams, *run):
    async def have_run():
        return all(each.runs[run] for each in teams)

    await until_async(have_run)


async def states_of(each, task):
    counts = Counter()
    for found in (await Catalog(each.app._jobs.client()).count(each.queue)).items():
        if found[0].group == each.app._jobs.registry().group:
            counts.update({count.state: count.count for count in found[1] if count.task == task})
    return counts


@pytest.mark.parametrize("first", ["able", "unable"])
async def test_a_job_that_one_group_parks_runs_once_in_the_other(url, queue, first):
    able, unable = team(url, queue, "able"), team(url, queue, "unable", knows_rare=False)
    owner, second = (able, unable) if first == "able" else (unable, able)
    async with owner.app, second.app:
        sent = await able.rare.aenqueue()
        await sent.aresult(PATIENCE)
        await catch_up(able, unable)

        assert able.runs == {("rare",): 1}
        assert await states_of(able, "rare") == {"done": 1}
        assert await states_of(unable, "rare") == {"waiting": 1}

    upgraded = team(url, queue, "unable")
    able = team(url, queue, "able")
    async with able.app, upgraded.app:
        await upgraded.rare.handle(sent.id).aresult(PATIENCE)
        await catch_up(able, upgraded)
    assert (able.runs, upgraded.runs) == ({}, {("rare",): 1})


@pytest.mark.parametrize("url", ["directory", "emulated"], indirect=True)
async def test_a_group_that_joins_later_skips_the_copies_of_the_first(url, queue):
    able, unable = team(url, queue, "able"), team(url, queue, "unable", knows_rare=False)
    async with able.app.sending(), unable.app:
        await able.rare.aenqueue()
        await catch_up(unable)

    able, unable = team(url, queue, "able"), team(url, queue, "unable", knows_rare=False)
    async with able.app, unable.app:
        await catch_up(able, unable)
    assert able.runs == {("rare",): 1}


async def test_each_group_takes_each_step_once(url, queue):
    teams = one, two = [team(url, queue, name, reads_other=True) for name in ("one", "two")]
    async with one.app, two.app:
        await one.far.aenqueue("known")  # Kafka lists a group only once it has settled a message.
        await wait_for_run(teams, "far", "known")
        await catch_up(one, two)

        members = group([one.usual.step("a").then(one.far.step("b")), one.usual.step("c")])
        chain = one.usual.step("first").then(one.far.step("second")).then(members).then(one.usual.step("last"))
        await chain.aenqueue()
        await wait_for_run(teams, "usual", "last")
        await catch_up(one, two)

    steps = [("usual", "first"), ("far", "second"), ("usual", "a"), ("far", "b"), ("usual", "c"), ("usual", "last")]
    assert one.runs == two.runs == dict.fromkeys([("far", "known"), *steps], 1)


async def test_the_steps_after_a_group_that_the_sender_began_run_in_both_groups(url, queue):
    teams = one, two = [team(url, queue, name) for name in ("one", "two")]
    async with one.app, two.app:
        await group([one.usual.step("member")]).then(one.usual.step("next")).then(one.usual.step("last")).aenqueue()
        await wait_for_run(teams, "usual", "last")
        await catch_up(one, two)
    assert one.runs == two.runs == {("usual", step): 1 for step in ("member", "next", "last")}


async def test_a_delayed_step_runs_once_in_each_group(url, queue, monkeypatch):
    monkeypatch.setattr(WaitingLayer.__init__, "__defaults__", ((0.4,),))  # So that it waits in a side queue.
    if any(f"{name}://" in url for name in SYSTEMS):
        url = with_options(url, {"emulate": "delay"})

    teams = one, two = [team(url, queue, name) for name in ("one", "two")]
    async with one.app, two.app:
        await one.usual.step("first").then(one.usual.using(delay=1.5).step("late")).aenqueue()
        await wait_for_run(teams, "usual", "late")
        await one.usual.using(delay=1.5).aenqueue("after")
        await wait_for_run(teams, "usual", "after")
        await catch_up(one, two)
    assert one.runs == two.runs == {("usual", step): 1 for step in ("first", "late", "after")}


async def test_a_step_reaches_a_queue_whose_group_has_another_name(url, queue):
    one, two = team(url, queue, "one"), team(url, queue, "two")
    distant = team(url, f"{queue}-other", "distant")
    sender = team(url, queue, "distant", reads_other=True)
    async with one.app, two.app, distant.app, sender.app.sending():
        await sender.usual.step("first").then(sender.usual.using(queue=distant.queue).step("second")).aenqueue()
        await wait_for_run([distant], "usual", "second")
