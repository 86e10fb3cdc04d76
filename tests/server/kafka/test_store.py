"""Topics on disk: formats, restarts, damage, retention and compaction."""

import shutil
from contextlib import contextmanager

import pytest

from openmessaging.broker.maintenance import compaction
from openmessaging.broker.maintenance.verify import verify
from openmessaging.broker.queue import TOPIC_RETENTION_MS
from openmessaging.broker.store import StoreOptions, open_store
from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import messages as m
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.storage.inspect import info
from openmessaging.system import SystemClock
from openmessaging.testing.servers import OmsServer
from tests.released import RELEASES, ROOT, UP_TO_SECOND, oms, released
from tests.runtime.threads.quick import connect
from tests.server.kafka.conftest import KAFKA
from tests.server.kafka.wire import LONG_MS, Transacting, Wire, batch, record
from tests.servers import serving

SEGMENT_BYTES = 64 << 10


@contextmanager
def opened(path):
    with (
        serving(str(path), {"segment_bytes": SEGMENT_BYTES}, kafka=KAFKA) as served,
        Wire(served.node.kafka.bootstrap_servers) as wire,
        connect(served.url) as native,
    ):
        yield wire, native


def maintain(path, after_ms, pause=0):
    """Run retention and compaction at a later time, with `pause` seconds between rounds.

    Returns the bytes that count for a quota.
    """
    clock = SimulatedClock(SystemClock().now_ms() + after_ms)
    store = open_store(str(path), StoreOptions(segment_bytes=SEGMENT_BYTES), clock=clock, background=False)
    try:
        sizes = store.runner.live
        sizes.of(bool)
        for _ in range(3):
            store.maintenance.work(full_round=True)
            clock.advance(pause)
        return sizes.of(bool)
    finally:
        store.close()


def test_a_store_keeps_its_format_until_a_queue_is_used_as_a_topic(tmp_path):
    with opened(tmp_path) as (wire, native):
        native.send("q", b"x")
        assert ([*wire.topics()], wire.offset_at("q", -1), wire.settings("q")["segment.ms"]) == (
            ["q"],
            (1, -1),
            "604800000",
        )
    assert info(str(tmp_path)).format == 1
    with opened(tmp_path) as (wire, _):
        wire.produce("q", batch(b"y", b"z"))
        wire.delete_records("q", 2)
    assert (info(str(tmp_path)).format, verify(str(tmp_path)).findings) == (3, [])
    shutil.rmtree(tmp_path / "index")
    with opened(tmp_path) as (wire, native):
        assert wire.values("q", 2)[2] == b"z"
        assert [each.data for each in native.resource_manager().browse("q")] == [b"z"]


def test_a_damaged_batch_is_reported_and_not_skipped(tmp_path, caplog):
    with opened(tmp_path) as (wire, _):
        wire.create("t")
        for value in (b"before", b"to be damaged", b"after"):
            wire.produce("t", batch(value))
    for path in (tmp_path / "log").glob("*.seg"):
        path.write_bytes(path.read_bytes().replace(b"to be damaged", b"is so damaged"))
    with opened(tmp_path) as (wire, _):
        assert (wire.values("t"), wire.values("t", 2)) == ({0: b"before"}, {2: b"after"})
        assert wire.fetch("t", 1).error_code == Error.CORRUPT_MESSAGE
    assert "Go on at 2" in caplog.text


def test_consumed_messages_are_kept_for_a_week_and_for_a_group_that_needs_them(tmp_path):
    with opened(tmp_path) as (wire, native):
        native.resource_manager().create_queue("q")
        for _ in range(20):
            wire.produce("q", batch(bytes(30_000)))
        assert wire.commit("ahead", "q", 20) == wire.commit("behind", "q", 10) == 0
    for after_ms, starts in ((TOPIC_RETENTION_MS // 2, [0]), (TOPIC_RETENTION_MS + 1000, range(5, 11))):
        maintain(tmp_path, after_ms)
        with opened(tmp_path) as (wire, _):
            assert wire.offset_at("q", -2)[0] in starts


def test_a_topics_age_limit_holds_beside_a_topic_that_keeps_the_segment(tmp_path):
    with opened(tmp_path) as (wire, _):
        for topic, age_ms in (("short", "3600000"), ("long", str((1 << 63) - 1)), ("ever", "-1")):
            wire.create(topic, settings={"retention.ms": age_ms})
            wire.produce(topic, batch(b"old"))
    maintain(tmp_path, 7_200_000)
    with opened(tmp_path) as (wire, _):
        assert [wire.offset_at(topic, -2)[0] for topic in ("short", "long", "ever")] == [1, 0, 0]
        assert wire.values("short", wire.produce("short", batch(b"new")).base_offset) == {1: b"new"}


def test_compaction_keeps_binary_keys_apart_and_takes_only_null_for_a_tombstone(tmp_path):
    pairs = [(bytes(10_000), b"\xff"), (b"", b"empty"), (b"1", b"gone"), (b"1", b"\xfe"), (None, b"gone")]
    with opened(tmp_path) as (wire, _):
        times = dict.fromkeys(("retention.ms", "delete.retention.ms", "max.compaction.lag.ms"), "3600000")
        wire.create("t", settings={"cleanup.policy": "compact", **times})
        refused = wire.produce("t", batch(record(key=b""), b"no key"))
        assert (refused.error_code, [x.batch_index for x in refused.record_errors]) == (Error.INVALID_RECORD, [1])
        for some in (pairs, [(b"2", b"\xff")], [(bytes(5000), b"last")]):
            wire.produce("t", batch(*(record(*pair) for pair in some)))
    assert maintain(tmp_path, 0) > 15_000
    assert 5000 < maintain(tmp_path, 7_200_000) < 6000
    with opened(tmp_path) as (wire, native):
        expected = {1: b"", 3: b"1", 5: b"2", 6: bytes(5000)}
        assert wire.values("t") == expected
        assert {each.offset: each.data for each in native.resource_manager().browse("t")} == expected


def keyed(*pairs):
    return [record(pair[1:], pair[:1]) for pair in pairs]


def test_compaction_lets_neither_aborted_nor_open_records_replace_a_value(tmp_path):
    with opened(tmp_path) as (wire, _):
        wire.create("t", settings={"cleanup.policy": "compact", "max.compaction.lag.ms": "60000"})
        producer = Transacting(wire)
        producer.send("t", *keyed(b"a1", b"a2", b"b1")).commit()
        producer.send("t", *keyed(b"a3")).abort()
        producer.send("t", *keyed(b"c1")).commit()
        producer.send("t", *keyed(b"b2")).send("t", *keyed(b"c2"))
    maintain(tmp_path, 120_000)
    with opened(tmp_path) as (producer.wire, native):
        assert producer.abort() == 0
        assert producer.wire.read_committed("t") == {1: b"2", 2: b"1", 6: b"1"}
        assert producer.wire.offset_at("t", -2)[0] == 0
        assert {each.key: each.data for each in native.table("t")} == {"a": b"2", "b": b"1", "c": b"1"}


def test_a_compacted_topic_waits_for_its_minimum_lag_and_deletes_by_age(tmp_path, monkeypatch):
    times = {"min.compaction.lag.ms": "600000", "max.compaction.lag.ms": "600000", "retention.ms": "3600000"}
    with opened(tmp_path) as (wire, _):
        wire.create("t", settings={"cleanup.policy": "compact,delete", **times})
        for each in keyed(b"a1", b"a2", b"b1", b"b2", b"c1"):
            wire.produce("t", batch(each))
    with monkeypatch.context() as patch:
        patch.setattr(compaction, "MIN_DIRTY", 1)
        maintain(tmp_path, 0)
    with opened(tmp_path) as (wire, _):
        assert [*wire.values("t")] == [0, 1, 2, 3, 4]
        assert wire.settings("t").items() > {"cleanup.policy": "compact,delete", **times}.items()
    maintain(tmp_path, 1_200_000)
    with opened(tmp_path) as (wire, native):
        assert [*wire.values("t")] == [1, 3, 4]
        assert wire.delete_records("t", 2).low_watermark == 2
        assert ([*wire.values("t", 2)], native.resource_manager().describe_queue("t").messages) == ([3, 4], 2)
    maintain(tmp_path, 7_200_000)
    with opened(tmp_path) as (wire, _):
        assert (wire.offset_at("t", -2)[0], wire.fetch("t", 4).error_code) == (5, Error.OFFSET_OUT_OF_RANGE)
    assert verify(str(tmp_path)).findings == []


def test_a_transaction_times_out_in_a_store_that_no_longer_serves_kafka(tmp_path):
    with opened(tmp_path) as (wire, native):
        wire.create("t")
        producer = Transacting(wire).send("t", b"open")
        native.send("t", b"behind")
    maintain(tmp_path, LONG_MS + 1000)
    with opened(tmp_path) as (producer.wire, _):
        assert (producer.wire.read_committed("t"), producer.commit()) == ({1: b"behind"}, Error.PRODUCER_FENCED)


def test_a_group_keeps_its_members_through_a_restart(tmp_path):
    with opened(tmp_path) as (wire, _):
        wire.create("t")
        joined = wire.join_alone("g")
    with opened(tmp_path) as (wire, _):
        assert wire.commit("g", "t", 0, joined=joined) == 0
        assert wire.call(m.LeaveGroupRequest("g", joined.member_id), 2).error_code == 0
    with opened(tmp_path) as (wire, _):
        assert wire.commit("g", "t", 0, joined=joined) == Error.UNKNOWN_MEMBER_ID


@pytest.mark.slow
def test_a_backup_a_dump_and_sql_have_the_records_and_releases_read_them_only_as_clients(tmp_path):
    with OmsServer(tmp_path, kafka=True) as server, Wire(server.bootstrap_servers) as wire:
        wire.create("t")
        wire.produce("t", batch(b'{"n":20}', b'{"n":22}', attributes=2))
        wire.commit("g", "t", 1, metadata="kept")
        at = ("--url", server.url)
        assert "42" in oms(ROOT, "sql", *at, "select sum(n) from t")
        oms(ROOT, "backup", *at, str(tmp_path / "backup"))
        for commit in RELEASES:
            assert oms(released(commit), "receive", *at, "t", "--group", commit, "--max", "1") == '{"n":20}\n'
    for commit in UP_TO_SECOND:
        with pytest.raises(AssertionError, match="has format 3"):
            oms(released(commit), "send", "--url", f"oms:embedded://{server.store}", "t", "x")
    assert ":22}" in oms(ROOT, "store", "dump", str(server.store))
    oms(ROOT, "restore", str(tmp_path / "backup"), "--store", str(tmp_path / "restored"))
    with opened(tmp_path / "restored") as (wire, _):
        assert (len(wire.values("t")), wire.committed("g", "t").metadata) == (2, "kept")
