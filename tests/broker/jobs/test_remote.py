"""The operations on jobs over the native protocol, and behind a guard."""

import asyncio
import inspect
from contextlib import asynccontextmanager

import pytest

import openmessaging as oms
from openmessaging.broker.jobs.service import JobService
from openmessaging.chaos.proxy import Proxy
from openmessaging.endpoint.security.audit import Audit
from openmessaging.endpoint.security.grants import parse_grant
from openmessaging.endpoint.security.guard import Guard, OpenResources
from openmessaging.endpoint.security.identity import Identity
from openmessaging.endpoint.security.jobs import GuardedJobs
from openmessaging.endpoint.security.quotas import Quota, Usage
from openmessaging.model.jobs.keys import KeyedReads
from openmessaging.model.jobs.operations import FinishedJob, JobConditions, JobOperations, WithdrawnJob
from openmessaging.model.jobs.types import Intervals, JobClaim, JobHeartbeat, JobState
from openmessaging.wire.operations import JOB_STORE_OPERATIONS
from tests.broker.jobs.client import DONE, FAILED, GROUP, NOTES, QUEUE, Jobs, call
from tests.servers import memory, serving
from tests.waiting import until_async


@asynccontextmanager
async def connected(url):
    async with oms.connect(url) as access_point:
        yield await Jobs(await access_point.get_driver()).create()


DECLARED = {name: kind for kind in (JobOperations, KeyedReads) for name in vars(kind) if not name.startswith("_")}


@pytest.mark.parametrize("name", DECLARED)
def test_all_have_the_same_signature(name):
    assert name in JOB_STORE_OPERATIONS
    assert len({inspect.signature(getattr(each, name)) for each in (DECLARED[name], JobService, GuardedJobs)}) == 1


async def test_every_operation(tmp_path):
    with serving(str(tmp_path / "store")) as server:
        async with connected(server.url) as jobs:
            assert [await jobs.send_unique(each) for each in "ab"] == [None, "a"]
            await jobs.finish(await jobs.start(), FAILED)
            assert await jobs.driver.retry_job(QUEUE, GROUP, "a")
            await jobs.finish(await jobs.start(), FAILED, jobs.batch(*map(call, "bcdefghij")))
            await jobs.driver.delete_job(QUEUE, GROUP, "a")
            await jobs.work_off(8)
            assert await jobs.driver.revoke_job(QUEUE, GROUP, "j")
            assert await jobs.states() == dict.fromkeys("bcdefghi", "done") | {"j": "cancelled"}
            assert (await jobs.driver.list_job_notes(QUEUE, GROUP, "unique:k")).total == 1


async def test_batches_are_validated():
    with serving(memory()) as server:
        async with connected(server.url) as jobs:
            await jobs.send("a")
            damaged = jobs.batch(call("b"))
            damaged.batch.payload = damaged.batch.payload[::-1]
            with pytest.raises(oms.OMSRuntimeException, match="1418"):
                await jobs.driver.enqueue_jobs(QUEUE, GROUP, [damaged], JobConditions())
            with pytest.raises(oms.OMSRuntimeException, match="1418"):
                await jobs.finish(await jobs.start(), DONE, damaged)


async def test_a_wait_goes_on_after_a_restart(tmp_path):
    first = serving(str(tmp_path / "store"))
    server = first.__enter__()
    async with connected(server.url) as jobs:
        await jobs.send("a")
        waiter = asyncio.create_task(jobs.get("a", 60))
        await until_async(lambda: server.node.driver.runner.job_waiters.positions)
        await asyncio.to_thread(first.__exit__, None, None, None)

        with serving(str(tmp_path / "store"), port=server.port):
            await jobs.counts()
            await jobs.work_off(1)
            assert (await waiter).state == "done"
            await jobs.driver.close()


@pytest.mark.parametrize("conditions", [JobConditions(), JobConditions(ids=["a"])])
async def test_an_enqueue_whose_answer_is_lost_is_stored_once(monkeypatch, conditions):
    enqueue = JobService.enqueue_jobs

    async def lose_the_answer(self, *arguments):
        answer = await enqueue(self, *arguments)
        if not arguments[-1]:
            proxy.cut()
        return answer

    monkeypatch.setattr(JobService, "enqueue_jobs", lose_the_answer)
    with serving(memory()) as server, Proxy("127.0.0.1", server.port) as proxy:
        async with connected(f"oms:oms://127.0.0.1:{proxy.port}/test") as jobs:
            assert await jobs.driver.enqueue_jobs(QUEUE, GROUP, [jobs.batch(call("a"))], conditions) is None
            assert (await jobs.driver.describe_queue(QUEUE)).messages == 1


def guarded(jobs, actions, usage=None):
    identity = Identity("alice", "token", [parse_grant(f"{each} {QUEUE}*") for each in actions], usage=usage)
    return Guard(jobs.driver, identity, OpenResources(), Audit(None, lambda: 0))


CLAIM = JobClaim("a", "add", 1, 0, 0, 1, keep=60)
NEEDS = {
    "enqueue_jobs": ({"send", "browse"}, [], JobConditions("k")),
    "heartbeat_jobs": ({"send", "receive"}, [JobHeartbeat(CLAIM)]),
    "finish_jobs": ({"send", "receive"}, [FinishedJob(CLAIM, DONE)]),
    "get_job_checkpoint": ({"receive"}, "a"),
    "get_job": ({"browse"}, "a"),
    "list_jobs": ({"browse"}, None, None, 5),
    "count_jobs": ({"browse"},),
    "job_timeline": ({"browse"}, Intervals(0, 1000, 60)),
    "list_job_notes": ({"browse"}, "unique:k"),
    "declare_job_limits": ({"receive"}, {"add": None}),
    "get_job_limit_usage": ({"browse"}, "add", "k"),
    "revoke_job": ({"browse", "send"}, "a"),
    "withdraw_jobs": ({"browse", "send"}, [WithdrawnJob("a", JobState.CANCELLED, 60)]),
    "list_expired_jobs": ({"browse"}, 5),
    "run_job_now": ({"browse", "send"}, "a"),
    "retry_job": ({"browse", "send", "receive"}, "a"),
    "delete_job": ({"browse", "send", "receive"}, "a"),
}


@pytest.mark.parametrize("name", [name for name in DECLARED if DECLARED[name] is JobOperations])
async def test_the_rights_are_those_of_the_manual(jobs, name):
    actions, *arguments = NEEDS[name]
    await getattr(guarded(jobs, actions), name)(QUEUE, GROUP, *arguments)

    for missing in actions:
        guard = guarded(jobs, {"browse", "send", "receive", "manage"} - {missing})
        with pytest.raises(oms.OMSSecurityException):
            await getattr(guard, name)(QUEUE, GROUP, *arguments)


@pytest.mark.parametrize("name", ["read_key", "list_keys"])
async def test_reading_by_key_needs_only_browse(jobs, name):
    table = f"{NOTES}.external"
    await jobs.driver.create_queue(table, 1, {"compact": True})

    await getattr(guarded(jobs, ["browse"]), name)(table, 0, "a")
    with pytest.raises(oms.OMSSecurityException):
        await getattr(guarded(jobs, ["send", "receive", "manage"]), name)(table, 0, "a")


async def test_batches_and_conditions_need_rights_on_their_queues(jobs):
    jobs.driver = guarded(jobs, ["browse", "send", "receive"])
    foreign = jobs.batch(call("a"), queue="default://payroll")
    for refused in (
        jobs.finish(CLAIM, DONE, foreign),
        jobs.driver.enqueue_jobs(QUEUE, GROUP, [foreign], JobConditions()),
        jobs.driver.enqueue_jobs(QUEUE, GROUP, [], JobConditions(ids=["a"], queues=["default://payroll"])),
    ):
        with pytest.raises(oms.OMSSecurityException, match="payroll"):
            await refused


async def test_a_full_quota_stops_senders_but_not_workers(jobs):
    usage = Usage("alice", Quota(stored_bytes=1), jobs.clock.monotonic)
    jobs.driver = guarded(jobs, ["browse", "send", "receive"], usage)
    await jobs.send_unique("a")
    with pytest.raises(oms.OMSRuntimeException, match="1502"):
        await jobs.send_unique("b", "other")

    assert await jobs.finish(await jobs.start(), DONE, jobs.note("unique:k/a", b"")) == "held"
