"""Against DLedger's jar from Maven: it writes what we read, and reads what we write."""

import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from openmessaging.ledger.dledger.format import HEADER, MAX_ENTRY_BYTES, Layout
from openmessaging.storage.interface import EntryKind
from openmessaging.storage.log import Log
from openmessaging.system import SystemDisk
from openmessaging.testing.servers import Missing
from openmessaging.testing.servers.java import QUICK_START, JavaServer
from tests.ledger.dledger import samples
from tests.ledger.dledger.samples import converted, digest, files, findings

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(1800),
    pytest.mark.system("dledger"),
]
LARGEST = MAX_ENTRY_BYTES - HEADER.size
OPENS = [f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in ("java.nio", "sun.nio.ch", "jdk.internal.ref")]
"""DLedger needs them to unmap a file."""


def upstream(version: str, directory: Path, sizes: tuple[int, int], commands: str = "") -> str:
    """Let DLedger recover a directory and run commands; returns the digest of the entries that it then reads."""

    class Jars(JavaServer):
        name = "dledger"
        artifacts = (f"io.openmessaging.storage:dledger:{version}",)

    if not (shutil.which("javac") and shutil.which("mvn")):
        raise Missing("needs a JDK and Maven")
    program = Path(__file__).with_name("Upstream.java")
    command = ["java", *QUICK_START, *OPENS, "-cp", *Jars.class_path(), *map(str, (program, directory.parent, *sizes))]
    done = subprocess.run(command, input=commands, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    return done.stdout.split()[-1]


@pytest.fixture
def theirs(tmp_path):
    yield tmp_path / "theirs" / "dledger-n0"
    shutil.rmtree(tmp_path)


def test_the_sample_is_what_dledger_writes(theirs):
    assert upstream("0.4.0", theirs, samples.SAMPLE_SIZES, samples.SAMPLE_COMMANDS) == samples.SAMPLE_DIGEST
    assert files(theirs) == files(samples.SAMPLE)


@pytest.mark.parametrize(("version", "count"), [("0.3.2", 10_000), ("0.4.0", 1_000_000)])
def test_its_files_convert_there_and_back_byte_for_byte(theirs, tmp_path, version, count):
    sizes = (16 << 20, 1 << 20)
    term = f"elect noop append {count // 10} 0 200 append 50 0 70000 append 3 0 {LARGEST} append 1 {LARGEST} {LARGEST} "
    expected = upstream(version, theirs, sizes, term * 10)
    assert findings(theirs) == []
    ours = converted(theirs, tmp_path / "ours")
    assert digest(ours) == expected
    back = converted(ours, tmp_path / "dledger-n0")
    assert files(back) == files(theirs)
    assert upstream(version, back, sizes) == expected


@pytest.mark.parametrize("change", ["truncate 90 elect append 2 0 9", "reset 70", "reset 500 append 3 0 99"])
def test_truncation_and_deletion_are_no_damage(theirs, tmp_path, change):
    sizes = (4096, 1024)
    expected = upstream("0.4.0", theirs, sizes, f"elect append 100 0 99 {change}")
    back = converted(converted(theirs, tmp_path / "ours"), tmp_path / "dledger-n0")
    assert digest(theirs) == upstream("0.4.0", back, sizes) == expected


@pytest.mark.parametrize("version", ["0.3.2", "0.4.0"])
def test_it_reads_and_continues_a_log_of_ours(theirs, tmp_path, version):
    ours, sizes = tmp_path / "ours", (Layout().data_file_bytes, Layout().index_file_bytes)
    with closing(Log.open(SystemDisk(), str(ours), zero_fill=False)) as log:
        for size in (2 << 20, LARGEST, 0, 1, 1000):
            log.append([b"x" * size])
        if version != "0.3.2":
            log.append_control(EntryKind.TERM_START, 3)
            log.append_control(EntryKind.MEMBERSHIP, 3, b"members")
        log.flush()
        log.drop_before(1)
        assert log.min_index() == 1
    assert upstream(version, converted(ours, theirs), sizes) == digest(ours)
    assert upstream(version, theirs, sizes, "elect append 5 0 99") == digest(theirs) != digest(ours)
    assert findings(theirs) == []
