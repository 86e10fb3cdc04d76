import shutil
from pathlib import Path

import pytest

from openmessaging import blocking
from openmessaging.broker import entry as log_entry
from openmessaging.cli.store import describe
from openmessaging.model.batch import OWN_IDS, encode, encode_shared
from openmessaging.model.message import Record
from openmessaging.storage.inspect import DumpEntry
from openmessaging.storage.log import Log
from openmessaging.storage.segment.format import ENTRY_HEADER_BYTES, KAFKA_FORMAT
from openmessaging.system import SystemDisk
from tests.cli.conftest import Oms
from tests.waiting import until


def segment(oms_cli: Oms) -> Path:
    return sorted((oms_cli.directory / "log").glob("*.seg"))[0]


@pytest.fixture
def whole(oms_cli: Oms) -> Oms:
    for body in ("first", "second", "third"):
        oms_cli("send", "orders", body, "--key", "k")
    return oms_cli


@pytest.fixture
def damaged(whole: Oms) -> Oms:
    """One bit of the second message is another."""
    path = segment(whole)
    content = bytearray(path.read_bytes())
    content[content.index(b"second")] ^= 1
    path.write_bytes(content)
    return whole


def test_info(whole: Oms) -> None:
    found = whole.json("store", "info", str(whole.directory))
    assert (found["clean"], found["min_index"], len(found["segments"])) == (True, 0, 1)
    text = whole("store", "info", str(whole.directory)).stdout
    assert "closed in order  yes" in text
    assert segment(whole).name in text


def test_info_says_what_holds_the_space_also_of_a_running_store(oms_cli: Oms) -> None:
    with blocking.connect(oms_cli.directory) as mq:
        mq.table("prices").put("a", bytes(4000))
        mq.resource_manager().create_queue("jobs")
        with mq.create_pull_consumer("jobs", "slow"):
            pass
        mq.send("jobs", bytes(3000))
        mq.send("jobs", bytes(2000), delay=3600)
        mq.send("letters", bytes(1000))
        live = oms_cli.json("store", "info", str(oms_cli.directory))["live"]
    assert [(each["queue"], each["reason"], each["live_bytes"] // 1000) for each in live] == [
        ("default://prices", "table", 4),
        ("default://jobs", "unacknowledged", 3),
        ("default://jobs", "delayed", 2),
        ("default://letters", "no_group", 1),
    ]
    assert oms_cli.json("store", "info", str(oms_cli.directory))["live"] == live
    assert "not acknowledged by slow" in oms_cli("store", "info", str(oms_cli.directory)).stdout
    (oms_cli.directory / "index" / "1.idx").unlink()
    assert "live bytes are unknown" in oms_cli("store", "info", str(oms_cli.directory)).stderr


def test_verify_a_whole_store(whole: Oms) -> None:
    text = whole("store", "verify", str(whole.directory)).stdout
    assert text.startswith("whole: ")
    found = whole.json("store", "verify", str(whole.directory))
    assert (found["whole"], found["findings"]) == (True, [])


def test_dump(whole: Oms) -> None:
    entries = whole.lines("store", "dump", str(whole.directory))
    messages = [message for entry in entries for message in entry.get("messages", [])]
    assert [(message["queue"], message["offset"], message["body"]) for message in messages] == [
        ("default://orders", 0, "first"),
        ("default://orders", 1, "second"),
        ("default://orders", 2, "third"),
    ]
    text = whole("store", "dump", str(whole.directory)).stdout
    assert "create-queue name=default://orders" in text
    assert "default://orders/0 offset=1 key=k: second" in text


def test_damage_is_found_with_its_position(damaged: Oms) -> None:
    directory = str(damaged.directory)
    found = damaged.json("store", "verify", directory, code=1)
    assert found["whole"] is False
    [finding] = [finding for finding in found["findings"] if finding["acknowledged"]]
    assert finding["path"] == str(segment(damaged))
    at = segment(damaged).read_bytes().index(b"third")
    assert ENTRY_HEADER_BYTES < finding["position"] < at
    text = damaged("store", "verify", directory, code=1).stdout
    assert f"DAMAGE: {segment(damaged)}, position {finding['position']}" in text
    assert finding["path"] not in finding["what"]
    assert text.splitlines()[-1].startswith("damaged: ")


def test_a_damaged_store_is_dumped_as_far_as_it_can_be_read(damaged: Oms) -> None:
    entries = damaged.lines("store", "dump", str(damaged.directory), code=1)
    bodies = [message["body"] for entry in entries for message in entry.get("messages", [])]
    assert bodies == ["first", "third"]
    assert [entry["problem"] is not None for entry in entries if "problem" in entry] == [True]
    assert "DAMAGED: " in damaged("store", "dump", str(damaged.directory), code=1).stdout


def test_a_torn_tail_is_no_damage(whole: Oms) -> None:
    path = segment(whole)
    (whole.directory / "clean").unlink(missing_ok=True)
    content = bytearray(path.read_bytes())
    at = content.index(b"third")
    content[at + 5 : at + 100] = bytes(95)
    content[at + 2] ^= 1
    path.write_bytes(content)
    shutil.rmtree(whole.directory / "snapshots")
    text = whole("store", "verify", str(whole.directory)).stdout
    assert "note: " in text
    assert "torn tail" in text
    assert "DAMAGED" in whole("store", "dump", str(whole.directory)).stdout


def test_opening_a_damaged_store_loses_nothing(damaged: Oms) -> None:
    shutil.rmtree(damaged.directory / "snapshots")  # so that the whole log is read
    (damaged.directory / "clean").unlink()
    before = segment(damaged).read_bytes()
    found = damaged.error("receive", "orders", "--peek")
    assert found["code"] == 1501
    assert str(segment(damaged)) in found["reason"]
    assert segment(damaged).read_bytes() == before


def test_a_store_of_a_newer_format(whole: Oms) -> None:
    path = segment(whole)
    content = bytearray(path.read_bytes())
    newer = KAFKA_FORMAT + 1
    content[8:12] = newer.to_bytes(2, "big") + (newer ^ 0xFFFF).to_bytes(2, "big")
    path.write_bytes(content)
    assert whole.error("queue", "list")["code"] == 1101
    assert "format" in whole.error("store", "info", str(whole.directory))["reason"]
    assert path.read_bytes() == bytes(content)


def test_no_store(whole: Oms, tmp_path: Path) -> None:
    for command in ("info", "verify", "dump"):
        assert whole.error("store", command, str(tmp_path))["code"] == 1418
        assert whole.error("store", command, str(tmp_path / "nothing"))["code"] == 1418


def test_in_use(whole: Oms) -> None:
    process = whole.popen("receive", "orders", "--peek", "--follow")
    assert process.stdout is not None
    assert process.stdout.readline() == "first\n"
    try:
        assert whole.json("store", "info", str(whole.directory))["holder"]["pid"] == process.pid
        assert whole.json("store", "verify", str(whole.directory))["whole"] is True
    finally:
        process.kill()
        process.communicate()


def test_a_store_goes_on_without_what_is_damaged(damaged: Oms) -> None:
    shutil.rmtree(damaged.directory / "snapshots")  # so that the whole log is read
    (damaged.directory / "clean").unlink()
    assert "oms store repair" in str(damaged.error("receive", "orders", "--peek"))
    text = damaged("store", "repair", str(damaged.directory)).stdout
    assert text.splitlines() == [
        "left out: 1 of default://orders, partition 0, from offset 1",
        "1 message left out",
    ]
    assert [each["body"] for each in damaged.lines("receive", "orders", "--peek", "--max", "3")] == ["first", "third"]
    damaged("backup", str(damaged.directory.parent / "backup"))
    assert damaged.json("store", "repair", str(damaged.directory)) == {"left_out": [], "damaged": []}


def test_repair_names_a_queue_that_the_damaged_entry_created(whole: Oms) -> None:
    shutil.rmtree(whole.directory / "snapshots")
    path = segment(whole)
    path.write_bytes(path.read_bytes().replace(b"first", b"fXrst"))
    [lost] = whole.json("store", "repair", str(whole.directory))["left_out"]
    assert (lost["queue"], lost["partition"], lost["offset"]) == ("default://orders", 0, 0)


def test_dump_and_repair_name_a_queue_whose_creation_has_left_the_log(oms_cli: Oms) -> None:
    with blocking.connect(oms_cli.directory, {"segment_bytes": 1 << 16}) as mq:
        mq.resource_manager().create_queue("orders", partitions=3)
        for _ in range(10):
            mq.send("orders", bytes(30_000))
        mq.resource_manager().purge_queue("orders")
        until(lambda: int(segment(oms_cli).stem) > 0)
        partition = mq.send("orders", b"damaged").partition
        mq.send("orders", b"last")

    assert f"default://orders/{partition} offset=" in oms_cli("store", "dump", str(oms_cli.directory)).stdout
    for path in (oms_cli.directory / "log").glob("*.seg"):
        path.write_bytes(path.read_bytes().replace(b"damaged", b"dXmaged"))
    [lost] = oms_cli.json("store", "repair", str(oms_cli.directory))["left_out"]
    assert (lost["queue"], lost["partition"]) == ("default://orders", partition)


def test_what_is_damaged_elsewhere_stays_as_it_is(whole: Oms) -> None:
    path = segment(whole)
    content = bytearray(path.read_bytes())
    content[content.index(b"default://orders")] ^= 1  # the creation of the queue
    path.write_bytes(content)
    found = whole.json("store", "repair", str(whole.directory), code=1)
    assert (found["left_out"], len(found["damaged"])) == ([], 1)
    assert path.read_bytes() == bytes(content)


def item(entry: log_entry.Entry) -> DumpEntry:
    parts, _ = log_entry.encode(entry)
    body = b"".join(parts)
    return DumpEntry("log/0.seg", 64, 3, len(body), 0, body)


def test_operations_by_name() -> None:
    names: dict[int, tuple[str, int]] = {}
    create = log_entry.CreateQueue("default://orders", 1, 7, 2, {})
    shown = describe(item(log_entry.Entry(0, (create, log_entry.ReleaseAll(), log_entry.Settle(4)))), names)
    assert [operation["op"] for operation in shown.operations] == ["create-queue", "release-all", "settle"]
    assert (names[7], names[8]) == (("default://orders", 0), ("default://orders", 1))
    assert list(shown.lines())[2:] == ["  release-all keep_outside=False", "  settle lease_id=4"]


def test_lanes_are_numbered_behind_the_partitions_of_their_queue() -> None:
    names: dict[int, tuple[str, int]] = {}
    lanes = [log_entry.CreateLane(1, 9, 1, 8), log_entry.CreateLane(1, 12, 0, 2), log_entry.CreateLane(6, 13, 0, 2)]
    describe(item(log_entry.Entry(0, (log_entry.CreateQueue("default://orders", 1, 7, 2, {}), *lanes))), names)
    assert (names[9], names[12], 13 in names) == (("default://orders", 2), ("default://orders", 3), False)


def test_messages_with_queue_id_and_body() -> None:
    own = {"messageId": "own-id"}
    batch = encode(
        [Record(b"text", "k", None, own), Record(b"\xff")],
        shared=encode_shared({}),
        born_ms=1,
        producer_id=2,
        first_sequence=0,
        attributes=OWN_IDS,
    )
    entry = log_entry.Entry(0, (), (log_entry.Placed(7, 10, 2, 0),), (batch,))
    known = describe(item(entry), {7: ("default://orders", 1)})
    assert [(message["queue"], message["partition"], message["offset"]) for message in known.messages] == [
        ("default://orders", 1, 10),
        ("default://orders", 1, 11),
    ]
    assert known.messages[0]["message_id"] == "own-id"
    assert known.messages[1]["body_base64"] == "/w=="
    assert list(known.lines())[1:] == [
        "  default://orders/1 offset=10 key=k: text",
        "  default://orders/1 offset=11: hex:ff",
    ]
    assert describe(item(entry), {}).messages[0]["queue"] == "partition-id-7"


def test_a_message_is_one_line() -> None:
    batch = encode(
        [Record(b"a\nb")], shared=encode_shared({}), born_ms=1, producer_id=2, first_sequence=0, attributes=0
    )
    entry = log_entry.Entry(0, (), (log_entry.Placed(7, 0, 1, 0),), (batch,))
    assert list(describe(item(entry), {7: ("q", 0)}).lines())[1:] == ["  q/0 offset=0: a\\nb"]


def test_what_cannot_be_read_says_why() -> None:
    gap = DumpEntry("log/0.seg", 64, 3, 40, 0, b"", "40 bytes are not a complete entry")
    assert "DAMAGED: 40 bytes" in next(describe(gap, {}).lines())
    shown = describe(DumpEntry("log/0.seg", 64, 3, 40, 0, b"nonsense"), {})
    assert shown.problem is not None
    assert shown.operations == shown.messages == []


def test_repair_still_answers_to_its_first_name(whole: Oms) -> None:
    assert whole.json("store", "mend", str(whole.directory)) == {"left_out": [], "damaged": []}
    assert "mend" not in whole("store", "--help").stdout


def test_verify_and_repair_report_an_entry_that_cannot_be_replayed(whole: Oms) -> None:
    log = Log.open(SystemDisk(), str(whole.directory), zero_fill=False)
    log.append(log_entry.encode(log_entry.Entry(0, [log_entry.Lease(1, 404, 1, 0, 1, 1, 0)]))[0])
    log.flush()
    log.close()
    for command in ("verify", "repair"):
        assert "cannot be applied" in whole("store", command, str(whole.directory), code=1).stdout
