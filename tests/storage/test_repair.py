"""Entries with damaged parts are sealed again, and nothing else is touched."""

import pytest

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.storage.inspect import verify
from openmessaging.storage.log import Log
from openmessaging.storage.repair import repair
from openmessaging.system.disk import SystemDisk

BODIES = [b"zero", b"one", b"two", b"three", b"four"]


def changed(tmp_path, *texts: bytes) -> str:
    """A log that was closed, with some bodies changed on the disk."""
    disk = SystemDisk()
    log = Log.open(disk, str(tmp_path), segment_bytes=1 << 16, zero_fill=False, salt=7)
    for body in BODIES:
        log.append([body])
    log.flush()
    log.close()
    for path in (tmp_path / "log").iterdir():
        content = bytearray(path.read_bytes())
        for text in texts:
            content[content.index(text)] ^= 1
        path.write_bytes(content)
    return str(tmp_path)


@pytest.mark.parametrize("texts", [(b"one",), (b"one", b"two"), (b"zero", b"four")])
def test_what_can_be_explained_is_sealed(tmp_path, texts) -> None:
    directory = changed(tmp_path, *texts)
    assert not verify(directory).whole
    repaired, left = repair(directory, SystemDisk(), lambda body: [body])
    assert [found.index for found, _ in repaired] == [BODIES.index(text) for text in texts]
    assert left == []
    assert verify(directory).whole
    log = Log.open(SystemDisk(), directory, segment_bytes=1 << 16, zero_fill=False, salt=7)
    assert [entry.body for entry in log.entries(0) if entry.body in BODIES] == [
        body for body in BODIES if body not in texts
    ]
    log.close()


def test_what_cannot_stays(tmp_path) -> None:
    directory = changed(tmp_path, b"one", b"three")
    repaired, left = repair(directory, SystemDisk(), lambda body: [])
    assert (repaired, [found.index for found in left]) == ([], [1, 3])
    assert not verify(directory).whole


def test_a_missing_store(tmp_path) -> None:
    with pytest.raises(OMSRuntimeException, match="holds no store"):
        repair(str(tmp_path), SystemDisk(), lambda body: [])


def test_the_directory_of_a_member_is_refused_and_left_as_it_is(tmp_path):
    directory = changed(tmp_path, b"one")
    (tmp_path / "MEMBER").touch()
    before = {path: path.read_bytes() for path in (tmp_path / "log").iterdir()}
    with pytest.raises(OMSRuntimeException, match=r"1418.*belongs to a node of a cluster"):
        repair(directory, SystemDisk(), lambda body: [body])
    assert {path: path.read_bytes() for path in before} == before
