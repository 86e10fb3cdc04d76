import threading

import pytest

from tests.broker.stores import open_client
from tests.waiting import PATIENCE

THREAD = "openmessaging-writeback"


@pytest.fixture
def threads():
    """Lists the threads of that name which this test has started."""
    others = set(threading.enumerate())
    return lambda: [thread for thread in set(threading.enumerate()) - others if thread.name == THREAD]


def test_what_was_written_goes_to_the_disk_beside_the_senders(tmp_path, monkeypatch, threads):
    monkeypatch.setattr("openmessaging.storage.log.WRITE_BACK_BYTES", 1000)
    client = open_client(tmp_path, background=True, flush="never")
    storage = client.runner.storage
    written = threading.Semaphore(0)
    write_back = storage.write_back

    def counted():
        write_back()
        written.release()

    monkeypatch.setattr(storage, "write_back", counted)
    client.send("a")
    before = threads()
    for _ in range(2):
        client.send(bytes(1000))
        assert written.acquire(timeout=PATIENCE)
    assert (before, len(threads())) == ([], 1), "there is a thread once there is something to do"
    client.close()
    assert threads() == []


def test_a_store_that_syncs_by_itself_has_no_such_thread(tmp_path, monkeypatch, threads):
    monkeypatch.setattr("openmessaging.storage.log.WRITE_BACK_BYTES", 1000)
    client = open_client(tmp_path, background=True)
    for _ in range(3):
        client.send(bytes(1000))
    assert threads() == []
    client.close()


def test_the_next_segment_is_made_ready_as_soon_as_one_was_taken(tmp_path, monkeypatch):
    client = open_client(tmp_path, background=True)
    storage = client.runner.storage
    prepared = threading.Semaphore(0)
    prepare = storage.prepare

    def counted():
        if threading.current_thread().name == THREAD:
            prepared.release()
        return prepare()

    monkeypatch.setattr(storage, "prepare", counted)
    while len(storage.segments()) == 1:
        client.send(bytes(1 << 20))
    assert prepared.acquire(timeout=PATIENCE)
    client.close()
