"""Reading, checking and converting DLedger's files, without Java."""

import random
import shutil
from contextlib import closing

import pytest

from openmessaging.ledger.dledger.format import HEADER, MAX_ENTRY_BYTES, Layout
from openmessaging.ledger.dledger.reader import Reader
from openmessaging.ledger.dledger.writer import write
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.storage.inspect import DumpEntry
from openmessaging.storage.log import Log
from openmessaging.system import SystemDisk
from tests.ledger.dledger.samples import SAMPLE, SAMPLE_DIGEST, converted, digest, entries, files, findings

DISK = SystemDisk()


def written(directory, sizes, layout, first=0):
    chance = random.Random(1)
    made = [DumpEntry("", 0, index, 0, index // 3, chance.randbytes(size)) for index, size in enumerate(sizes, first)]
    write(DISK, str(directory), made, layout)
    return [(entry.index, entry.term, entry.kind, entry.body) for entry in made]


def overwrite(path, position, data):
    with path.open("r+b") as file:
        file.seek(position)
        file.write(data)


@pytest.fixture
def sample(tmp_path):
    return shutil.copytree(SAMPLE, tmp_path / "sample")


def test_files_of_dledger_convert_there_and_back_byte_for_byte(tmp_path):
    assert findings(SAMPLE) == []
    ours = converted(SAMPLE, tmp_path / "ours")
    assert digest(SAMPLE) == digest(ours) == SAMPLE_DIGEST
    with closing(Log.open(DISK, str(ours), zero_fill=False)) as log:
        assert (log.min_index(), log.max_index(), log.term) == (1, 10, 2)
    assert files(converted(ours, tmp_path / "back")) == files(SAMPLE)


@pytest.mark.parametrize(
    ("sizes", "layout", "first"),
    [
        ([], Layout(), 0),
        ([100, 52, 100, 53, 200, 0, 0, 0, 0, 0, 0], Layout(256, 64), 0),  # an exact fit, then one byte too many
        (range(200), Layout(4096, 1024, first_position=9000, unchecked_from=100), 77),
        ([0, MAX_ENTRY_BYTES - HEADER.size, 2 << 20, 1], Layout(5 << 20, 1024), 0),
    ],
)
def test_written_files_convert_there_and_back(tmp_path, sizes, layout, first):
    theirs = tmp_path / "theirs"
    assert written(theirs, sizes, layout, first) == entries(converted(theirs, tmp_path / "ours"))
    assert files(converted(tmp_path / "ours", tmp_path / "back")) == files(theirs)


@pytest.mark.slow
@pytest.mark.parametrize("checksums", [True, False])
def test_every_flipped_bit_is_found_except_in_bodies_without_a_checksum(tmp_path, checksums):
    intact = written(tmp_path, [3, 5, 2], Layout(120, 96, unchecked_from=None if checksums else 0))
    missed = 0
    for path in sorted(tmp_path.glob("*/0*")):
        for position, byte in enumerate(path.read_bytes()):
            for bit in range(8):
                overwrite(path, position, bytes([byte ^ 1 << bit]))
                found = findings(tmp_path)
                missed += not found
                if found and not any(finding.acknowledged for finding in found):
                    assert entries(tmp_path) == intact, "only a note, but entries changed"
            overwrite(path, position, bytes([byte]))
    assert missed == (0 if checksums else 8 * (3 + 5 + 2))


def test_reading_goes_on_after_damage_and_converting_refuses(sample, tmp_path):
    third = list(Reader(DISK, str(sample)))[2]
    overwrite(sample / third.path, third.position % 256, bytes(HEADER.size))
    assert [entry[0] for entry in entries(sample)] == [1, 2, *range(4, 11)]
    assert [(each.index, each.position, each.acknowledged) for each in findings(sample)] == [(3, third.position, True)]
    with pytest.raises(OMSRuntimeException, match="the log is damaged"):
        converted(sample, tmp_path / "ours")
    assert list(tmp_path.iterdir()) == [sample]


@pytest.mark.parametrize("number", [1, -1])
@pytest.mark.parametrize("left", [None, 0, 50])
def test_a_missing_or_short_data_file_is_damage(sample, number, left):
    path = sorted(sample.glob("data/*"))[number]
    if left is None:
        path.unlink()
    else:
        path.write_bytes(path.read_bytes()[:left])
    assert any(each.acknowledged and each.path == str(path) for each in findings(sample))


def test_bytes_after_the_end_are_damage_only_without_an_index(sample):
    overwrite(max(sample.glob("data/*")), 240, b"old")
    assert [each.acknowledged for each in findings(sample)] == [False]
    shutil.rmtree(sample / "index")
    assert [each.acknowledged for each in findings(sample)] == [False, True]
    assert digest(sample) == SAMPLE_DIGEST


def test_an_entry_that_dledger_cannot_hold_is_refused(tmp_path):
    with pytest.raises(OMSRuntimeException, match="entry 1 takes 4,194,305 bytes"):
        written(tmp_path, [0, MAX_ENTRY_BYTES - HEADER.size + 1], Layout())
