"""The operations with which a job store ends, hastens and keeps track of jobs that no worker has."""

import asyncio
import uuid
from collections import Counter
from contextlib import asynccontextmanager
from functools import wraps

import msgspec
import pytest

import openmessaging as oms
from openmessaging.model.jobs.call import GROUP, Burst, TaskCall, read_call
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.records import unique_lock_key, waiting_key
from openmessaging.model.jobs.types import (
    EXPIRED,
    INTERRUPTED,
    LOST,
    ClaimStatus,
    JobHeartbeat,
    JobOutcome,
    JobState,
    TaskLimit,
    WithdrawalStatus,
)
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.runtime.aio.consuming.message import begin
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.store.changes import (
    Changes,
    EndedJob,
    GroupEntry,
    GroupPlan,
    NewJob,
    PendingJob,
    StepOutcome,
    Withdrawal,
)
from openmessaging.tasks.store.interface import LIST_STEP, JobFilter
from openmessaging.tasks.worker.claimed import ClaimedJob
from tests.waiting import ENDLESS, PATIENCE, until_async

WITHDRAWN, DELIVERABLE, PENDING, OVER = WithdrawalStatus
TASK = "work"
KEEP = 600.0
ONLY_TOTAL = 2**53
ARGUMENTS = [msgspec.Raw(b"7")]
RETRY_LATER = JobOutcome(JobState.RETRYING, error="no luck", exception="ValueError", delay=ENDLESS)
POSTPONED = JobOutcome(JobState.WAITING, delay=ENDLESS)


class Jobs:
    """One queue of a store, with a worker that does only what a test tells it."""

    def __init__(self, app, store=None, queue=None):
        self.app = app
        self.store = store
        self.queue = queue
        self.subscription = None

    @asynccontextmanager
    async def connect(self):
        async with self.app.sending():
            client = self.app._jobs.client()
            tasks = self.app._jobs.registry()
            self.store = await client.store()
            self.queue = client.queue(tasks, *tasks.queues)
            await self.store.prepare(self.queue, update=True)
            try:
                yield
            finally:
                if self.subscription is not None:
                    await self.subscription.close()
                    self.subscription = None

    async def write(self, **changes):
        await self.store.enqueue(self.queue, Changes(**changes), JobConditions())

    def keys(self, *keys):
        return [(self.queue.name, key) for key in keys]

    async def add(self, job_id, *, delay=0.0, unique="", **options):
        """Enqueue a job as a client does, and return the job that holds its unique key instead."""
        notes = [unique_lock_key(unique, job_id)] if unique else []
        call = TaskCall(ARGUMENTS, notes=notes, **options)
        changes = Changes()
        if delay:
            call = msgspec.structs.replace(call, due_ms=now_ms() + round(delay * 1000))
            changes.pending.append(PendingJob(self.queue.name, job_id, TASK, call))
            call = msgspec.structs.replace(call, notes=[*notes, waiting_key(job_id)])

        changes.jobs.append(NewJob(self.queue.name, job_id, TASK, call, delay_ms=round(delay * 1000) or None))
        newest_call = msgspec.json.encode(call) if call.burst else b""
        return await self.store.enqueue(self.queue, changes, JobConditions(unique, newest_call=newest_call))

    async def add_step(self, job_id, task=TASK):
        await self.write(pending=[PendingJob(self.queue.name, job_id, task, TaskCall(ARGUMENTS))])

    async def end_step(self, job_id, state, task=TASK, keep=KEEP):
        outcome = StepOutcome(state, msgspec.Raw(b"[1]"), job_id="earlier", error="no luck")
        ended = EndedJob(self.queue.name, job_id, task, outcome, keep, TaskCall(ARGUMENTS))
        await self.write(ended=[ended], freed=self.keys(waiting_key(job_id)))

    async def get(self, job_id, wait=0.0):
        return (await self.store.get([self.queue], job_id, wait)).get(self.queue)

    async def row(self, job_id):
        [row] = [each for each in (await self.store.page(self.queue, JobFilter())).jobs if each.id == job_id]
        return row

    async def counts(self):
        counts = Counter()
        for each in await self.store.count(self.queue):
            counts[each.state] += each.count
        return counts

    async def marks(self, subject, after=-1):
        return await self.store.notes(self.queue, subject, after)

    async def withdraw(self, *ids, state=JobState.CANCELLED, keep=KEEP):
        """Withdraw jobs, each of which leaves a note under `workflow:ended`."""
        changes = {each: Changes(marks=self.keys(f"workflow:ended/{each}")) for each in ids}
        return await self.store.withdraw(self.queue, [Withdrawal(each, state, keep, changes[each]) for each in ids])

    async def join(self, lease=60.0):
        config = GroupConfig(order="none", start="earliest", invisible_time=lease)
        spec = SubscriptionSpec(self.queue.name, self.queue.group, config)
        self.subscription = await self.store.subscribe(self.queue, spec)

    async def claim(self):
        if self.subscription is None:
            await self.join()
        [message] = await until_async(lambda: self.subscription.claim(1))
        return ClaimedJob.of(message, TASK, KEEP)

    async def claim_now(self):
        return await until_async(lambda: self.subscription.claim_now(10), lambda claimed: claimed is not None)

    async def start(self):
        job = await self.claim()
        heartbeat = JobHeartbeat(job.claim(), "host:1", job.body)
        assert await self.store.heartbeat(self.queue, job.message, heartbeat) is ClaimStatus.HELD
        await begin([job.message])
        return job

    async def finish(self, job, outcome):
        assert await self.store.finish(self.queue, job.message, job.claim(), outcome, Changes()) is ClaimStatus.HELD

    async def run(self, outcome):
        job = await self.start()
        await self.finish(job, outcome)
        return job.id

    async def limit_rate(self, rate):
        await self.app.access_point.resource_manager().limit_group(self.queue.name, self.queue.group, rate)


@pytest.fixture(
    params=[
        "directory",
        "oms",
        *(pytest.param(name, marks=pytest.mark.system(name)) for name in ("postgresql", "redis")),
    ]
)
def url(request, tmp_path):
    if request.param == "directory":
        return str(tmp_path)
    return request.getfixturevalue(f"{request.param}_server").url


@pytest.fixture
def jobs(url):
    name = f"tasks-{uuid.uuid4().hex[:8]}"
    app = oms.App(url, tasks={"queue": name})
    app.task(name=TASK, run_in="thread")(lambda n: n)
    return Jobs(app)


def connected(test):
    """Open the store of `jobs` in the event loop of a test."""

    @wraps(test)
    async def run(jobs, **arguments):
        async with jobs.connect():
            await test(jobs, **arguments)

    return run


# ---- notes -----------------------------------------------------------------------------------------------------------


@connected
async def test_notes_are_listed_oldest_first_in_pages_and_counted(jobs):
    keys = [f"workflow:w.open/{n}.job" for n in range(1_200)]
    await jobs.write(marks=jobs.keys(*keys, "workflow:other.open/1.job"))

    first = await jobs.marks("workflow:w.open")
    rest = await jobs.marks("workflow:w.open", max(first.offsets.values()))
    offsets = [*first.offsets.values(), *rest.offsets.values()]
    assert [*first.offsets, *rest.offsets] == keys
    assert offsets == sorted(set(offsets))
    assert (len(first.offsets), first.total, rest.total) == (1_000, 1_200, 1_200)

    await jobs.write(marks=jobs.keys(keys[-1]), freed=jobs.keys(*keys[:700], "workflow:w.open/never"))
    assert list((await jobs.marks("workflow:w.open")).offsets) == keys[700:]
    assert msgspec.structs.astuple(await jobs.marks("workflow:w.open", ONLY_TOTAL)) == ({}, 500)

    await jobs.write(freed=jobs.keys(*keys))
    assert msgspec.structs.astuple(await jobs.marks("workflow:w.open")) == ({}, 0)


@connected
async def test_a_new_note_follows_those_that_were_deleted(jobs):
    await jobs.write(marks=jobs.keys("workflow:g.repairs/a"))
    [seen] = (await jobs.marks("workflow:g.repairs")).offsets.values()
    await jobs.write(freed=jobs.keys("workflow:g.repairs/a"))

    await jobs.write(marks=jobs.keys("workflow:g.repairs/b"))
    assert list((await jobs.marks("workflow:g.repairs", seen)).offsets) == ["workflow:g.repairs/b"]


@connected
async def test_the_entries_of_a_group_are_notes(jobs):
    plan = GroupEntry(jobs.queue.name, "group:g/plan", GroupPlan(3, []))
    member = GroupEntry(jobs.queue.name, "group:g/0.ab", StepOutcome(JobState.DONE))
    await jobs.write(group_entries=[plan, member])

    page = await jobs.marks("group:g")
    assert (set(page.offsets), page.total) == ({plan.key, member.key}, 2)
    assert msgspec.structs.astuple(await jobs.marks("group:g", ONLY_TOTAL)) == ({}, 2)


@connected
async def test_a_purge_removes_the_notes_of_open_jobs_but_not_the_watch(jobs):
    await jobs.add("a")
    await jobs.write(marks=jobs.keys("workflow:w.open-jobs/0.a", "workflow:watched/w"))
    assert (await jobs.marks("workflow:w.open-jobs")).total == 1

    await jobs.app.access_point.resource_manager().purge_queue(jobs.queue.name)
    assert msgspec.structs.astuple(await jobs.marks("workflow:w.open-jobs")) == ({}, 0)
    assert list((await jobs.marks("workflow:watched")).offsets) == ["workflow:watched/w"]


# ---- withdrawing -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_worker", [False, True])
@connected
async def test_withdrawn_jobs_end_with_their_changes_and_reach_no_worker(jobs, has_worker):
    if has_worker:
        await jobs.join()
    await jobs.add("queued")
    await jobs.add("stays")
    await jobs.add("delayed", delay=ENDLESS)
    await jobs.add("marked")
    assert await jobs.store.cancel(jobs.queue, "marked")

    ids = ["queued", "delayed", "marked"]
    assert await jobs.withdraw(*ids) == [WITHDRAWN] * 3
    assert await jobs.withdraw(*ids, "unknown") == [OVER] * 4

    for job_id in ids:
        job = await jobs.get(job_id)
        assert (job.state, job.attempt, job.attempts, job.error, job.task) == ("cancelled", 0, [], None, TASK)
        assert read_call(job.call).args == read_call((await jobs.row(job_id)).call).args == ARGUMENTS
        assert 0 < job.enqueued_ms <= job.ended_ms
    assert list((await jobs.marks("workflow:ended")).offsets) == [f"workflow:ended/{each}" for each in ids]
    assert await jobs.counts() == {"cancelled": 3, "waiting": 1}

    assert (await jobs.claim()).id == "stays"
    assert await jobs.claim_now() == []


@pytest.mark.parametrize(("outcome", "attempts"), [(RETRY_LATER, 1), (POSTPONED, 0)])
@pytest.mark.parametrize("state", [JobState.CANCELLED, JobState.FAILED])
@connected
async def test_a_job_is_withdrawn_between_two_runs_and_keeps_its_history(jobs, outcome, attempts, state):
    await jobs.add("a")
    await jobs.run(outcome)
    assert await jobs.withdraw("a", state=state) == [WITHDRAWN]

    job = await jobs.get("a")
    assert (job.state, job.attempt, (await jobs.row("a")).attempt, job.retry_ms) == (state, attempts, attempts, 0)
    assert [each.error for each in job.attempts] == ["no luck"] * attempts
    assert not await jobs.store.run_now(jobs.queue, "a")


@connected
async def test_an_expired_job_fails_without_a_dead_letter(jobs):
    await jobs.add("a")
    assert await jobs.withdraw("a", state=JobState.FAILED) == [WITHDRAWN]

    job = await jobs.get("a")
    assert (job.state, job.error, job.attempt, read_call(job.call).args) == ("failed", EXPIRED, 0, ARGUMENTS)
    assert not await jobs.store.retry(jobs.queue, "a")


@connected
async def test_a_job_that_cannot_be_withdrawn_is_only_marked_as_cancelled(jobs):
    await jobs.add("done")
    await jobs.run(JobOutcome(JobState.DONE))
    await jobs.add("running")
    running = await jobs.start()
    await jobs.add_step("step")
    ids = ["running", "step", "done"]

    assert await jobs.withdraw(*ids, state=JobState.FAILED) == [DELIVERABLE, PENDING, OVER]
    assert [(await jobs.get(each)).state for each in ids] == ["running", "waiting", "done"]
    inquiry = JobHeartbeat(running.claim())
    assert await jobs.store.heartbeat(jobs.queue, running.message, inquiry) is ClaimStatus.HELD

    for _ in range(2):
        assert await jobs.withdraw(*ids) == [DELIVERABLE, PENDING, OVER]
    assert [(await jobs.get(each)).state for each in ids] == ["running", "cancelled", "done"]
    assert await jobs.store.heartbeat(jobs.queue, running.message, inquiry) is ClaimStatus.CANCELLED
    assert (await jobs.marks("workflow:ended")).total == 0


@connected
async def test_only_one_caller_withdraws_a_job(jobs):
    await jobs.add("a")
    answers = await asyncio.gather(jobs.withdraw("a", "a"), jobs.withdraw("a"), jobs.withdraw("a"))
    assert Counter(status for each in answers for status in each) == {WITHDRAWN: 1, OVER: 3}


@connected
async def test_a_withdrawal_wakes_waiters_and_frees_the_key_and_later_the_id(jobs):
    await jobs.add("a", unique="d" * 32)
    assert await jobs.add("b", unique="d" * 32) == "a"
    waiter = asyncio.create_task(jobs.get("a", PATIENCE))
    await jobs.get("a")

    assert await jobs.withdraw("a", state=JobState.FAILED, keep=2.0) == [WITHDRAWN]
    assert (await asyncio.wait_for(waiter, PATIENCE / 2)).state == "failed"
    assert await jobs.add("b", unique="d" * 32) is None

    assert await jobs.withdraw("b", keep=0.2) == [WITHDRAWN]
    await until_async(jobs.counts, lambda counts: not counts)
    assert await jobs.get("a") is await jobs.get("b") is None


@connected
async def test_a_withdrawal_starts_the_jobs_of_its_changes(jobs):
    await jobs.add("a")
    handler = NewJob(jobs.queue.name, "handler", TASK, TaskCall())
    withdrawal = Withdrawal("a", JobState.FAILED, KEEP, Changes(jobs=[handler]))

    assert await jobs.store.withdraw(jobs.queue, [withdrawal]) == [WITHDRAWN]
    assert (await jobs.claim()).id == "handler"


@connected
async def test_withdrawn_jobs_take_no_turn_of_a_limit(jobs):
    await jobs.join()
    await jobs.subscription.declare_limits({TASK: TaskLimit(concurrency=1, starts=2, period_ms=3_600_000)})
    for job_id in ("first", "a", "b", "last"):
        await jobs.add(job_id)
    first = await jobs.start()
    assert await jobs.claim_now() == []

    assert await jobs.withdraw("a", "b") == [WITHDRAWN] * 2
    await jobs.finish(first, JobOutcome(JobState.DONE))
    assert (await jobs.claim()).id == "last"


@connected
async def test_a_backlog_is_withdrawn_without_using_the_rate(jobs):
    ids = [f"job-{n}" for n in range(3 * LIST_STEP)]
    await jobs.join()
    await jobs.limit_rate(0.001)
    await jobs.write(jobs=[NewJob(jobs.queue.name, each, TASK, TaskCall()) for each in [*ids, "last"]])

    for start in range(0, len(ids), LIST_STEP):
        assert await jobs.withdraw(*ids[start : start + LIST_STEP]) == [WITHDRAWN] * LIST_STEP
    assert await jobs.counts() == {"cancelled": len(ids), "waiting": 1}
    assert (await jobs.claim()).id == "last"


@connected
async def test_another_group_still_gets_a_withdrawn_job(jobs):
    await jobs.join()
    other = Jobs(jobs.app, jobs.store, msgspec.structs.replace(jobs.queue, group="audit"))
    await other.join()
    await jobs.add("a")

    assert await jobs.withdraw("a") == [WITHDRAWN]
    assert (await other.claim()).id == "a"
    await other.subscription.close()


# ---- expiry ----------------------------------------------------------------------------------------------------------


@connected
async def test_expired_jobs_are_those_that_wait_beyond_their_ttl(jobs):
    await jobs.add("retrying", ttl=0.01)
    await jobs.run(RETRY_LATER)
    await jobs.add("by-hand", ttl=0.01)
    await jobs.run(JobOutcome(JobState.FAILED, error="no luck", exception="ValueError"))
    await jobs.add("running", ttl=0.01)
    await jobs.start()
    assert await jobs.store.retry(jobs.queue, "by-hand")

    await jobs.add("plain")
    await jobs.add("patient", ttl=ENDLESS)
    await jobs.add("delayed", ttl=0.01, delay=ENDLESS)
    await jobs.write(pending=[PendingJob(jobs.queue.name, "step", TASK, TaskCall(ttl=0.01))])
    await jobs.add("waiting", ttl=0.2)

    expired = await until_async(lambda: jobs.store.expired(jobs.queue, 10), lambda ids: "waiting" in ids)
    assert sorted(expired) == ["retrying", "waiting"]
    assert len(await jobs.store.expired(jobs.queue, 1)) == 1
    assert (await jobs.get("waiting")).state == "waiting"

    await jobs.withdraw(*expired, state=JobState.FAILED)
    assert await jobs.store.expired(jobs.queue, 10) == []


@connected
async def test_a_debounced_job_expires_by_its_newest_call(jobs):
    burst = Burst("b" * 32, "r" * 32, now_ms() + 7_200_000)
    await jobs.add("a", unique=burst.key, delay=0.01, ttl=0.01, burst=burst, version=2)
    await until_async(lambda: jobs.store.expired(jobs.queue, 10))

    assert await jobs.add("b", unique=burst.key, delay=ENDLESS, ttl=0.01, burst=burst, version=2) == "a"
    assert await jobs.store.expired(jobs.queue, 10) == []

    assert await jobs.withdraw("a") == [WITHDRAWN]
    assert read_call((await jobs.get("a")).call).due_ms > now_ms()
    assert await jobs.add("c", unique=burst.key, delay=ENDLESS, burst=burst, version=2) is None


# ---- rates -----------------------------------------------------------------------------------------------------------


@connected
async def test_the_rate_of_a_queue_counts_only_calls_of_a_task(jobs):
    await jobs.join()
    await jobs.limit_rate(0.001)
    for job_id in ("a", "b", "c", "d"):
        await jobs.add(job_id)

    for _ in range(2):
        await jobs.finish(await jobs.claim(), JobOutcome(JobState.CANCELLED, skipped=True))
    assert await jobs.run(JobOutcome(JobState.DONE)) == "c"
    assert await jobs.claim_now() == []


# ---- running now -----------------------------------------------------------------------------------------------------


@connected
async def test_a_delayed_job_is_run_now(jobs):
    await jobs.join()
    await jobs.add("a", delay=ENDLESS)
    await jobs.add("later", delay=ENDLESS)
    assert (await jobs.row("a")).due_ms > now_ms()

    for _ in range(2):
        assert await jobs.store.run_now(jobs.queue, "a")
    job = await jobs.get("a")
    assert job.state == "waiting"
    assert job.due_ms is not None
    assert max(job.due_ms, (await jobs.row("a")).due_ms or 0) <= now_ms()

    assert await jobs.run(JobOutcome(JobState.DONE)) == "a"
    assert (await jobs.get("a")).due_ms <= now_ms()
    assert await jobs.claim_now() == []


@pytest.mark.parametrize(("outcome", "attempts"), [(RETRY_LATER, 1), (POSTPONED, 0)])
@connected
async def test_a_job_between_two_runs_is_run_now_and_keeps_its_attempts(jobs, outcome, attempts):
    await jobs.add("a")
    await jobs.run(outcome)
    job = await jobs.get("a")
    assert (job.state, job.error) == (outcome.state, outcome.error)
    assert job.retry_ms == (await jobs.row("a")).retry_ms > now_ms() + 3_000_000

    assert await jobs.store.run_now(jobs.queue, "a")
    job = await jobs.get("a")
    assert (job.state, job.error, job.attempt, len(job.attempts)) == (outcome.state, outcome.error, attempts, attempts)
    assert max(job.retry_ms, (await jobs.row("a")).retry_ms) <= now_ms()

    claimed = await jobs.start()
    assert claimed.attempt == attempts + 1
    await jobs.finish(claimed, RETRY_LATER)
    assert (await jobs.get("a")).retry_ms > now_ms()


@connected
async def test_running_now_wakes_a_waiting_worker(jobs):
    await jobs.add("a")
    await jobs.run(RETRY_LATER)
    claim = asyncio.create_task(jobs.claim())
    await jobs.get("a")

    assert await jobs.store.run_now(jobs.queue, "a")
    assert (await claim).id == "a"


@connected
async def test_only_a_job_that_waits_with_a_message_is_run_now(jobs):
    await jobs.add("done")
    await jobs.run(JobOutcome(JobState.DONE))
    await jobs.add("running")
    await jobs.start()
    await jobs.add_step("step")
    await jobs.add("due")

    ids = ["done", "running", "step", "unknown", "due"]
    assert [await jobs.store.run_now(jobs.queue, each) for each in ids] == [False, False, False, False, True]


# ---- history ---------------------------------------------------------------------------------------------------------


@connected
async def test_an_interrupted_run_stays_in_the_history_and_does_not_count(jobs):
    await jobs.add("a")
    await jobs.run(JobOutcome(JobState.WAITING, interrupted=True))
    job = await jobs.get("a")
    assert (job.state, job.attempt, job.error) == ("waiting", 0, None)
    assert [(each.number, each.error, each.ended_ms > 0) for each in job.attempts] == [(1, INTERRUPTED, True)]

    await jobs.run(JobOutcome(JobState.WAITING))
    await jobs.run(JobOutcome(JobState.DONE))
    job = await jobs.get("a")
    assert (job.attempt, [(each.number, each.error) for each in job.attempts]) == (1, [(1, INTERRUPTED), (1, None)])


@pytest.mark.parametrize("state", [JobState.CANCELLED, JobState.FAILED])
@connected
async def test_a_job_that_a_worker_ends_before_its_start_has_had_no_attempt(jobs, state):
    await jobs.add("a")
    await jobs.finish(await jobs.claim(), JobOutcome(state, skipped=True))

    job = await jobs.get("a")
    assert (job.state, job.attempt, job.attempts, (await jobs.row("a")).attempt) == (state, 0, [], 0)


@connected
async def test_the_delivery_that_only_fails_a_lost_job_is_no_attempt(jobs):
    await jobs.join(lease=1.0)
    await jobs.add("a")
    await jobs.start()
    await jobs.finish(await jobs.claim(), JobOutcome(JobState.FAILED, error=LOST, exception="Lost", skipped=True))

    job = await jobs.get("a")
    assert (job.state, job.attempt, (await jobs.row("a")).attempt) == ("failed", 1, 1)
    assert [(each.number, each.error) for each in job.attempts] == [(1, LOST)]


@pytest.mark.parametrize(
    ("task", "state"), [(TASK, JobState.CANCELLED), (TASK, JobState.FAILED), (GROUP, JobState.DONE)]
)
@connected
async def test_a_job_that_ends_without_running_keeps_its_call(jobs, task, state):
    await jobs.add_step("a", task)
    enqueued_ms = (await jobs.get("a")).enqueued_ms
    await jobs.end_step("a", state, task)

    job = await jobs.get("a")
    assert (job.state, job.task, job.attempt, job.enqueued_ms) == (state, task, 0, enqueued_ms)
    assert read_call(job.call).args == read_call((await jobs.row("a")).call).args == ARGUMENTS
    assert job.value.data == (b"[1]" if state is JobState.DONE else b"")


@pytest.mark.parametrize("state", [JobState.DONE, JobState.FAILED, JobState.CANCELLED])
@connected
async def test_a_failed_step_waits_again_with_its_note_and_then_ends_in_any_state(jobs, state):
    await jobs.add_step("a", GROUP)
    await jobs.end_step("a", JobState.FAILED, GROUP)

    await jobs.add_step("a", GROUP)
    job = await jobs.get("a")
    assert (job.state, job.error, job.ended_ms) == ("waiting", None, 0)

    await jobs.end_step("a", state, GROUP)
    assert (await jobs.get("a")).state == state
    assert await jobs.counts() == {state: 1}


@connected
async def test_a_cancelled_step_is_forgotten_after_its_end(jobs):
    await jobs.add_step("a")
    assert await jobs.withdraw("a") == [PENDING]
    await jobs.end_step("a", JobState.CANCELLED, keep=0.2)

    await until_async(lambda: jobs.get("a"), lambda job: job is None)
    assert await jobs.counts() == {}
