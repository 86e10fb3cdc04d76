"""`verify` calls no store whole that does not open, although all its checksums are right."""

import msgspec
import pytest

from openmessaging.broker import entry as ops
from openmessaging.broker.maintenance.verify import verify
from openmessaging.ledger import Ledger
from openmessaging.storage import inspect
from openmessaging.storage.snapshot import SnapshotStore
from openmessaging.system import SystemDisk
from tests.broker.stores import code_of, killed, open_client
from tests.waiting import PATIENCE


def body(operations):
    data = msgspec.msgpack.encode(operations)
    return ops.HEAD.pack(ops.FORMAT, 0, len(data), 0) + data


def damage(directory):
    assert inspect.verify(str(directory)).whole
    with pytest.raises(Exception):  # noqa: B017, PT011 - whatever keeps it from opening
        open_client(directory)
    (finding,) = [each for each in verify(str(directory)).findings if each.acknowledged]
    return finding


@pytest.mark.parametrize(
    ("entry", "words"),
    [
        (body([[99]]), "operations cannot be read"),
        (body([[3, "default://q"]]), "operations cannot be read"),
        (body([ops.Lease(1, 404, 1, 0, 1, 1, 0)]), "cannot be applied: KeyError(404)"),
        (b"\x01", "ends inside its header"),
    ],
    ids=["unknown operation", "fields missing", "unknown group", "no entry"],
)
@pytest.mark.parametrize("snapshot", [False, True])
def test_an_entry_that_cannot_be_replayed(tmp_path, entry, words, snapshot):
    client = open_client(tmp_path / "store")
    client.join()
    if snapshot:
        client.store.maintenance.snapshot()
    client.send("a")
    index = client.runner.storage.append([entry]).index
    client.send("b")
    finding = damage(killed(client, tmp_path / "store", tmp_path / "killed"))
    client.close()
    assert (words in finding.what, finding.index) == (True, index)


def test_a_snapshot_that_cannot_be_loaded(tmp_path, client):
    client.send("a")
    client.close()
    snapshots = SnapshotStore(SystemDisk(), str(tmp_path / "snapshots"))
    snapshots.save(snapshots.newest()[0], b"\x01" + msgspec.msgpack.encode([1, 2]))
    finding = damage(tmp_path)
    assert ("damaged snapshot" in finding.what, finding.path.endswith(".snap")) == (True, True)


def test_an_entry_of_a_newer_release_is_no_damage(tmp_path, client):
    client.send("a")
    client.runner.storage.append([ops.HEAD.pack(ops.NEWEST_FORMAT + 1, 0, 0, 0)])
    client.runner.flush()
    assert code_of(verify, str(tmp_path)) == 1101


def test_it_changes_nothing(tmp_path, client):
    client.send("a")
    client.close()

    def files():
        return {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}

    before = files()
    assert (verify(str(tmp_path)).findings, files()) == ([], before)


def test_the_entries_of_a_ledger_are_its_programs_own(tmp_path):
    with Ledger(tmp_path, "a", {"a": "127.0.0.1:0"}) as ledger:
        ledger.wait_for_leader(PATIENCE)
        ledger.append(b"anything but an entry of a store")
    assert verify(str(tmp_path)).findings == []
