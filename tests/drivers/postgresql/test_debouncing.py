"""No enqueue of a debounced job is lost, and none that is in an open transaction holds up a worker."""

import asyncio
from contextlib import ExitStack, closing

import psycopg2
import pytest

from openmessaging.drivers.postgresql.jobs.codec import to_conflict, to_enqueue
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.table import Conflict, JobWrites, NoteWrite
from tests.drivers.postgresql.jobs import GROUP, QUEUE, message, open_jobs
from tests.waiting import until_async


def call(number):
    return b'{"args":[%d],"due_ms":%d}' % (number, number)


def request(number):
    writes = JobWrites([NoteWrite(QUEUE, f"unique:burst/{number}", b"{}")], [message(str(number), call=call(number))])
    return QUEUE, GROUP, [writes], JobConditions("burst", newest_call=call(number))


def enqueue_in(connection, number):
    cursor = connection.cursor()
    cursor.execute("SELECT enqueue_in_transaction(%s)", [to_enqueue(*request(number))])
    return to_conflict(cursor.fetchone()[0])


async def end_burst(jobs, job_id):
    writes = JobWrites([NoteWrite(QUEUE, f"unique:run/{job_id}", b"{}")])
    writes.deleted_notes.append(NoteWrite(QUEUE, f"unique:burst/{job_id}"))
    return await jobs.table.enqueue(QUEUE, GROUP, [writes], JobConditions("run"))


@pytest.fixture(params=["READ COMMITTED", "REPEATABLE READ"])
def begin(request, dsn, schema):
    """A function that returns a new connection, whose transaction has taken its snapshot."""

    def connect():
        connection = stack.enter_context(closing(psycopg2.connect(dsn, options=f"-c search_path={schema}")))
        connection.set_session(isolation_level=request.param)
        connection.cursor().execute("SELECT")
        return connection

    with ExitStack() as stack:
        yield connect


@pytest.mark.parametrize("has_side_queues", [False, True])
async def test_the_newest_call_outlasts_a_claim_and_a_copy(url, has_side_queues):
    async with open_jobs(url) as jobs:
        if has_side_queues:
            await jobs.driver.create_queue(f"{QUEUE}.{GROUP}.job-states", 1, {})
        await jobs.table.enqueue(*request(1))
        assert await jobs.table.enqueue(*request(2)) == Conflict("1")

        assert await jobs.claim() == ["1"]
        await jobs.send(message("1", call=call(1), **{"task.requeues": 1}))

        job = await jobs.table.get(QUEUE, "1", 0)
        assert (job.call, job.due_ms) == (call(2), 2)


async def test_the_next_burst_goes_on_until_the_running_job_ends(url):
    async with open_jobs(url) as jobs:
        await jobs.table.enqueue(*request(1))
        await jobs.claim()
        assert await end_burst(jobs, "1") is None
        assert await jobs.table.enqueue(*request(2)) is None
        assert await end_burst(jobs, "1") is None

        assert await end_burst(jobs, "2") == Conflict("1")
        assert await jobs.table.enqueue(*request(3)) == Conflict("2")

        await jobs.report("1")
        assert await end_burst(jobs, "2") is None


async def test_open_transactions_hold_up_only_the_end_of_their_burst(url, begin, sql):
    async with open_jobs(url) as jobs:
        await jobs.table.enqueue(*request(1))
        older, newer, rolled_back = begin(), begin(), begin()
        assert enqueue_in(older, 2) == Conflict("1")

        assert await jobs.claim() == ["1"]
        assert await jobs.report("1", "running") == "held"
        assert await jobs.table.enqueue(*request(3)) == Conflict("1")
        assert enqueue_in(newer, 4) == enqueue_in(rolled_back, 5) == Conflict("1")

        newer.commit()
        rolled_back.rollback()
        assert sql("SELECT args FROM jobs") == [([4],)]
        assert await jobs.call_of("1") == call(4)
        with pytest.raises(OMSRuntimeException) as refusal:
            await end_burst(jobs, "1")
        assert refusal.value.kind is ErrorKind.BUSY

        older.commit()
        assert await end_burst(jobs, "1") is None
        assert await jobs.call_of("1") == call(4)


@pytest.mark.parametrize("end", [end_burst, lambda jobs, job_id: jobs.table.cancel(QUEUE, job_id)])
async def test_an_old_snapshot_does_not_join_a_burst_that_has_ended(url, begin, end):
    async with open_jobs(url) as jobs:
        await jobs.table.enqueue(*request(1))
        connection = begin()
        await end(jobs, "1")

        assert enqueue_in(connection, 2) is None


async def test_a_purge_ends_a_burst_without_waiting_for_its_transactions(url, begin, sql):
    async with open_jobs(url) as jobs:
        await jobs.table.enqueue(*request(1))
        with begin() as connection:
            enqueue_in(connection, 2)
            await jobs.driver.purge_queue(QUEUE)

        assert await jobs.table.enqueue(*request(3)) is None
        sql("SELECT clean_jobs()")
        assert sql("SELECT * FROM job_newest_calls") == []


async def test_each_job_runs_with_the_last_call_that_was_answered_with_its_id(url, begin):
    async with open_jobs(url) as jobs:
        expected = {}
        ran = {}

        def send_all(connection):
            for number in range(1, 300):
                try:
                    with connection:
                        conflict = enqueue_in(connection, number)
                except psycopg2.errors.SerializationFailure:
                    continue
                expected[conflict.job_id if conflict else str(number)] = call(number)

        sending = asyncio.create_task(asyncio.to_thread(send_all, begin()))
        while not sending.done() or len(ran) < len(expected):
            for job_id in await jobs.claim(1):
                try:
                    assert await end_burst(jobs, job_id) is None
                except OMSRuntimeException:
                    await jobs.report(job_id, "waiting")
                else:
                    ran[job_id] = await jobs.call_of(job_id)
                    await jobs.report(job_id)

        await sending
        assert ran == expected


@pytest.mark.parametrize("begin", ["READ COMMITTED"], indirect=True)
async def test_overlapping_transactions_cannot_keep_a_burst_open(url, begin, sql):
    async def until_blocked(count):
        await until_async(lambda: len(sql("SELECT pid FROM pg_locks WHERE NOT granted")) == count)

    not_due_yet = 10**13
    async with open_jobs(url) as jobs:
        await jobs.table.enqueue(*request(1))
        await jobs.table.enqueue(*request(not_due_yet))
        await jobs.claim()
        earlier, later = begin(), begin()
        enqueue_in(earlier, 2)

        ending = asyncio.create_task(end_burst(jobs, "1"))
        await until_blocked(1)
        joining = asyncio.create_task(asyncio.to_thread(enqueue_in, later, 4))
        await until_blocked(2)
        assert enqueue_in(earlier, 3) == Conflict("1")
        earlier.commit()

        assert await ending is None
        assert await joining is None, "it begins the next burst"
        assert (await jobs.table.get(QUEUE, "1", 0)).call == call(3)
