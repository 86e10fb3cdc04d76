"""A store's threads, and those that share it with other processes."""

import threading
from contextlib import closing

import pytest

from openmessaging import OMSRuntimeException, blocking
from openmessaging.broker.entry import Entry
from openmessaging.broker.maintenance import disk_log
from openmessaging.broker.maintenance.maintenance import Maintenance
from openmessaging.drivers.embedded import driver
from openmessaging.drivers.embedded.sharing_client import open_client
from openmessaging.model.access_point import parse
from openmessaging.system.supervisor import failure_counts
from tests.waiting import PATIENCE, calls_of, until


@pytest.fixture
def url(tmp_path):
    return f"oms:embedded://{tmp_path}"


@pytest.mark.parametrize("at", ["_write_if_woken", "flush", "note_flush"])
def test_after_a_failed_sync_sends_are_refused_and_nothing_is_lost(faults, url, at):
    mq = blocking.connect(url)
    mq.send("q", b"kept")

    def refusal():
        try:
            mq.send("q", b"more")  # After a pause, a sender leaves the sync to the thread.
        except OMSRuntimeException as failure:
            return failure

    fault = faults.inject("sync", at=at)
    assert until(refusal).code == 1501
    fault.struck()
    assert "Open the store again" in str(refusal())
    with pytest.raises(OMSRuntimeException, match="writing the log failed"):
        mq.close()

    with blocking.connect(url) as mq, mq.create_pull_consumer("q", "g") as consumer:
        assert consumer.receive(timeout=PATIENCE).body == b"kept"


def test_a_failing_callback_leaves_no_other_sender_of_its_sync_waiting(url):
    answered = threading.Event()
    with blocking.connect(url) as mq:
        runner = mq.get_driver().runner
        with runner.lock:
            runner.stage_locked(Entry(runner.clock.now_ms()))
            runner._committer.wait_locked(runner.storage.max_index(), lambda _: 1 / 0)
            runner._committer.wait_locked(runner.storage.max_index(), lambda _: answered.set())

        assert answered.wait(PATIENCE)
        assert failure_counts() == {"sync-callback": 1}
        mq.send("q", b"accepted")


@pytest.mark.parametrize("at", ["_sleep", "tick_locked"])
def test_a_delayed_message_arrives_after_maintenance_has_failed(faults, url, at):
    with blocking.connect(url) as mq, mq.create_pull_consumer("q", "g") as consumer:
        faults.inject("maintenance", at=at)
        until(failure_counts)

        with calls_of(Maintenance, "work") as work:
            mq.send("q", b"later", delay=0.2)
            assert consumer.receive(timeout=PATIENCE).body == b"later"
            until(lambda: work.called)

        assert failure_counts() == {"maintenance": 1}


def test_a_full_disk_is_still_logged(faults, url, monkeypatch, caplog):
    with blocking.connect(url) as mq:
        mq.send("q", b"x")
        faults.inject("disk", at="_problems").struck()

        monkeypatch.setattr(disk_log, "is_full", lambda *_: True)
        until(lambda: "is full" in caplog.text)


def test_writing_back_goes_on(faults, url):
    with blocking.connect(url) as mq:
        runner = mq.get_driver().runner
        fault = faults.inject("writeback", at="write_back")
        runner.storage.on_backlog()
        fault.struck()

        with calls_of(type(runner), "write_back") as write_back:
            runner.storage.on_backlog()
            until(lambda: write_back.called)
        mq.send("q", b"accepted")


@pytest.mark.parametrize(("name", "at"), [("sharing", "select"), ("sharing-accept", None), ("sharing-admission", None)])
async def test_a_store_is_still_shared(faults, url, tmp_path, name, at):
    async def no():
        return False

    with closing(driver.open_blocking(parse(url), {})):
        fault = faults.inject(name, at=at)
        for _ in range(2):
            visitor = await open_client(str(tmp_path), no, no, PATIENCE)
            assert await visitor.list_queues("default") == []
            await visitor.close()
            await fault.struck_async()
