"""The index as a cache: what it costs, and that it is right whatever happens to its file."""

import os
import shutil
import subprocess
import sys

import pytest

from openmessaging.broker.jobs.database import Database, DatabaseError
from openmessaging.broker.jobs.indexer import GroupIndex
from openmessaging.broker.jobs.reader import MessageReader
from openmessaging.model.message import Record
from tests.broker.jobs.client import FAILED, GROUP, KEEP, LETTERS, NOTES, QUEUE, STATES
from tests.waiting import PATIENCE


@pytest.fixture
def reads(monkeypatch):
    """The messages that the index reads."""
    messages = []
    read = MessageReader.read

    def counting(*arguments):
        found, reached = read(*arguments)
        messages.extend(found)
        return found, reached

    monkeypatch.setattr(MessageReader, "read", counting)
    return messages


def file_of(jobs):
    return jobs.directory / "jobs" / "index.sqlite"


async def test_a_store_without_jobs_has_no_index(open_jobs):
    jobs = open_jobs()
    await jobs.driver.send([jobs.batch(Record(b"plain"))])
    jobs.maintain()
    assert not file_of(jobs).parent.exists()


async def test_a_backlog_is_read_once_for_the_first_group_and_a_restart(open_jobs, reads):
    jobs = open_jobs()
    await jobs.send(*map(str, range(600)))
    jobs.maintain()
    reads.clear()
    assert await jobs.counts(None) == {"waiting": 600}

    await jobs.create("mail.eu")
    jobs.maintain()
    jobs.store.close()
    jobs.open()
    assert await jobs.counts("mail.eu") == {"waiting": 600}
    assert not reads


@pytest.mark.parametrize("fault", ["deleted", "header", "pages", "older", "newer", "other history", "no directory"])
async def test_a_file_that_does_not_fit_is_replaced(jobs, tmp_path, fault):
    async def go_on(job_id):
        jobs.open()
        await jobs.join()
        await jobs.send(job_id)
        await jobs.work_off(1)
        await jobs.counts()
        jobs.store.close()

    await jobs.send("a")
    await jobs.counts()
    jobs.store.close()
    shutil.copytree(jobs.directory, tmp_path / "backup")
    older = file_of(jobs).read_bytes()
    await go_on("b")
    newer = file_of(jobs).read_bytes()
    expected = {"a": "done", "b": "waiting"}

    if fault in ("newer", "other history"):
        shutil.rmtree(jobs.directory)
        shutil.copytree(tmp_path / "backup", jobs.directory)
        expected = {"a": "waiting"}
    if fault == "other history":
        jobs.clock.advance(1)
        await go_on("c")
        expected = {"a": "done", "c": "waiting"}

    damaged = {"header": b"x" * 9_000, "pages": newer[:12_288].ljust(len(newer), b"x"), "older": older}
    file_of(jobs).write_bytes(damaged.get(fault, newer))
    if fault in ("deleted", "no directory"):
        shutil.rmtree(file_of(jobs).parent)
    if fault == "no directory":
        file_of(jobs).parent.touch()

    jobs.open()
    assert await jobs.states() == expected


async def test_a_seek_is_followed(jobs):
    await jobs.send("a", "b")
    await jobs.counts()
    await jobs.driver.seek_group(QUEUE, GROUP, "latest")
    assert await jobs.states() == {}

    await jobs.driver.seek_group(QUEUE, GROUP, "earliest")
    await jobs.claim()
    assert await jobs.states() == {"a": "waiting", "b": "waiting"}


async def test_an_interrupted_step_and_a_failed_save_lose_nothing(jobs, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    def fail(*_):
        raise DatabaseError("database or disk is full")

    await jobs.send("a")
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(GroupIndex, "_set_status", interrupt)
        jobs.maintain()
    assert await jobs.states() == {"a": "waiting"}

    monkeypatch.setattr(Database, "commit", fail)
    jobs.clock.advance(60)
    jobs.maintain()
    assert await jobs.states() == {"a": "waiting"}


async def test_malformed_messages_do_not_stop_it(jobs):
    reports = ["", 5, '{"state":"done","lasts":1e308}', '{"state":"running","lasts":-1e308,"offset":-1}']
    reports += [f'{{"state":"failed","lasts":1,"{name}":{10**30}}}' for name in ("attempt", "expires_ms")]
    reports.append('{"x":' + "[" * 10_000)
    odd = [Record(b"x", f"r{number}", {"job": each}) for number, each in enumerate(reports)]
    odd += [
        Record(b"x", "job:/waiting", {"task.name": 5}),
        Record(b'{"due_ms":"', "job:\0/waiting", {"task.name": "\0"}),
    ]
    odd.append(
        Record(b"\xff", "k", {"task.name": "", "task.id": 'a\0"', "task.requeues": 2**64 - 1}, {"expireTime": "x"})
    )
    for queue in (QUEUE, STATES, NOTES, LETTERS):
        await jobs.driver.send([jobs.batch(*odd, queue=queue)])

    await jobs.send("a")
    assert (await jobs.states())["a"] == "waiting"


@pytest.mark.parametrize("how", ["results expire", "queues are deleted"])
async def test_the_file_shrinks_and_is_then_left_alone(jobs, how):
    def rest():
        for _ in range(2):
            jobs.maintain()
            jobs.clock.advance(61)
        return file_of(jobs).stat()

    await jobs.send(*map(str, range(2_000)))
    await jobs.work_off(2_000)
    full = rest()

    if how == "results expire":
        jobs.clock.advance(KEEP)
    else:
        await jobs.driver.delete_queue(STATES)
    empty = rest()
    assert empty.st_size < full.st_size / 5
    assert rest().st_mtime_ns == empty.st_mtime_ns


async def work_of_questions(jobs, size, reads):
    """The instructions of SQLite, and the messages read."""
    await jobs.send(*map(str, range(3 * size)))
    await jobs.work_off(size)
    await jobs.work_off(size, FAILED)
    await jobs.driver.send([jobs.note(f"group:g/{number}") for number in range(size)])
    await jobs.counts()

    instructions = []
    jobs.runner.job_index._database._connection.set_progress_handler(lambda: instructions.append(1), 1)
    reads.clear()
    await jobs.get("5")
    await jobs.send_unique("new")
    await jobs.driver.revoke_job(QUEUE, GROUP, "new")
    await jobs.driver.retry_job(QUEUE, GROUP, str(2 * size - 1))
    await jobs.driver.delete_job(QUEUE, GROUP, str(2 * size - 2))
    await jobs.driver.list_job_notes(QUEUE, GROUP, "group:g", size - 5)
    await jobs.counts()
    for task in (None, "add", "rare"):
        await jobs.driver.list_jobs(QUEUE, GROUP, None, task, 10)
    return len(instructions), len(reads)


async def test_questions_cost_the_same_with_many_jobs(open_jobs, tmp_path, reads):
    few = await work_of_questions(await open_jobs(tmp_path / "few").create(), 50, reads)
    many = await work_of_questions(await open_jobs(tmp_path / "many").create(), 1_500, reads)
    assert many == pytest.approx(few, rel=0.1)


FORKING = """
import asyncio, os, sys
import openmessaging as oms
from tests.broker.jobs.client import Jobs

async def begin():
    access_point = await oms.connect(sys.argv[1]).__aenter__()
    jobs = await Jobs(await access_point.get_driver()).create()
    await jobs.send("a")
    await jobs.counts()
    return access_point, jobs

async def as_client():
    async with oms.connect(sys.argv[1]) as access_point:
        assert await Jobs(await access_point.get_driver()).states() == {"a": "waiting"}

loop = asyncio.new_event_loop()
access_point, jobs = loop.run_until_complete(begin())
files = os.listdir(sys.argv[1] + "/jobs")
if not os.fork():
    asyncio.run(as_client())
    jobs.driver.runner.job_index.close()
    sys.exit()
assert os.wait()[1] == 0
assert os.listdir(sys.argv[1] + "/jobs") == files
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_asks_its_parent_and_leaves_the_files_alone(tmp_path):
    subprocess.run([sys.executable, "-c", FORKING, str(tmp_path / "store")], check=True, timeout=PATIENCE)
