from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random
from types import SimpleNamespace

import pyarrow as pa
import pytest

import openmessaging.blocking as oms
from openmessaging.broker.maintenance.compaction import REVIEW_INTERVAL
from openmessaging.connectors.captured import ADDED, NO_SNAPSHOT, UNLOGGED, write_added
from openmessaging.connectors.interface import Checkpoint, ConnectException
from openmessaging.streaming import Scan, sql
from openmessaging.streaming.windows.lookups import Lookups
from tests.connectors.worker.support import Collected
from tests.server.kafka.test_store import maintain
from tests.streaming.capturing import Table, ordered, pipe, rows, store
from tests.streaming.conftest import column, fill
from tests.waiting import until


def at(seconds):
    return datetime.fromtimestamp(seconds, UTC)


def refused(mq, match, **options):
    with pytest.raises(oms.OMSRuntimeException, match=match):
        rows(mq, **options)


def history(seed, *, key=("id",), alters=True, leaves_out=True):
    """The records of random statements, and the table's rows after each."""
    random, table = Random(seed), Table(key=key, n="int32", text="string")
    present, changes, states = [], [], []

    def made():
        free = sorted(set(range(200)) - {row["id"] for row in present if key})[:2]
        values = {name: random.choice([None, "a" if kind == "string" else 1]) for name, kind in table.columns.items()}
        return values | {"id": random.choice(free)}

    for step in range(120):
        old, new, dice = None, made(), random.random()
        if alters and dice < 0.03:
            default = random.choice([None, 7])
            table.columns[f"c{step}"], table.notes = "int32", {ADDED: write_added({f"c{step}": default})}
            present = [row | {f"c{step}": default} for row in present]
            new = made()
        elif alters and dice < 0.05 and len(table.columns) > 3:
            del table.columns[random.choice([name for name in table.columns if name not in ("id", "text")])]
            present, new = [{name: row[name] for name in table.columns} for row in present], made()
        elif dice < 0.06 or step == 30:
            present, new = [], None
        elif dice < 0.65 and present:
            old = present.pop(random.randrange(len(present)))
            new = random.choice([None, new, new | {"id": old["id"]}])
        present += [new] if new else []
        if key and old and seed % 2:  # the default replica identity
            if leaves_out and new and new["text"] == old["text"]:
                new = {name: value for name, value in new.items() if name != "text"}
            old = {"id": old["id"]}
        changes.append(table.change(old, new))
        states.append(ordered(present))
    return changes, states


def flat(changes):
    return [record for each in changes for record in each]


@pytest.mark.parametrize("key", [("id",), ()])
@pytest.mark.parametrize("seed", range(8))
def test_the_rows_are_the_tables_at_every_time(mq, seed, key, caplog):
    changes, states = history(seed, key=key)
    mq.resource_manager().create_queue("q", 2)
    store(mq, flat(changes[:70]), partition=1)
    stored = column(Scan(mq, "q", schema=bytes).to_arrow(), "_time")[-1]
    until(lambda: datetime.now(UTC) > stored + timedelta(milliseconds=2))
    store(mq, flat(changes[70:]), partition=0)  # as after partitions were added
    assert rows(mq) == states[-1]
    for step in range(seed, 120, 13):
        assert rows(mq, as_of=at(step + 1)) == states[step]
    assert not caplog.records


@pytest.mark.parametrize("key", [("id",), ()])
@pytest.mark.parametrize("seed", range(8))
def test_changes_that_a_restart_repeats_count_once(mq, seed, key):
    changes, states = history(seed, key=key, leaves_out=False)
    store(mq, flat(changes[:110]) + flat(changes[60:]))
    assert rows(mq) == states[-1]


@pytest.mark.parametrize("compact", [False, True])
@pytest.mark.parametrize("kind", ["json", "envelope", "string", "avro", "confluent", "json_schema"])
def test_every_converter_gives_the_rows_and_its_sinks_the_changes(mq, kind, compact):
    converter = {
        "envelope": {"type": "json", "envelope": True},
        "avro": {"type": "avro", "registry": mq.url},
        "confluent": {"type": "avro", "registry": mq.url, "framing": "confluent"},
        "json_schema": {"type": "json_schema", "registry": mq.url},
    }.get(kind, kind)
    changes, states = history(1 + compact, alters=kind not in ("string", "json_schema"))
    mq.resource_manager().create_queue("q", 3, compact=compact, retention="keep")
    pipe(mq, flat(changes), converter=converter, sink=(sink := Collected()))
    assert rows(mq) == states[-1]
    sent, got = flat(changes), flat(sink.batches)
    assert "truncate" in [each.operation for each in sent]
    assert [(it.operation, it.key, it.extensions) for it in got] == [
        (it.operation, it.key, {"schema": "public", "table": "t"}) for it in sent
    ]
    assert kind == "string" or sink.data == [each.data for each in sent]
    if compact:
        assert {each.key for each in mq.table("q")} == {f'{{"id":{row["id"]}}}' for row in states[-1]}


@pytest.mark.parametrize("is_compacted_early", [False, True])
def test_compaction_frees_deleted_and_truncated_rows(tmp_path, is_compacted_early):
    table = Table(text="string")
    with oms.connect(tmp_path) as mq:
        mq.resource_manager().create_queue("q", compact=True)
        store(mq, table.snapshot(*({"id": n, "text": "a"} for n in range(600))) + table.delete(id=0))
        mq.table("q").put("own", {"id": -1, "text": "by hand"})
        records = table.truncate() + table.insert(id=2, text="c") + table.delete(id=2) + table.insert(id=1, text="b")
        pipe(mq, records)
        assert (before := rows(mq)) == [{"id": -1, "text": "by hand"}, {"id": 1, "text": "b"}]
    if is_compacted_early:
        maintain(tmp_path, 0)
    maintain(tmp_path, 2 * 86_400_000, pause=REVIEW_INTERVAL)
    with oms.connect(tmp_path) as mq:
        assert (rows(mq), mq.resource_manager().describe_queue("q").messages) == (before, 2)
        refused(mq, "is compacted", as_of=at(1))


def test_a_truncate_in_a_compacted_queue_of_another_system(redis_server):
    changes, states = history(2)
    with oms.connect(redis_server.url, emulate=["table"]) as mq:
        mq.resource_manager().create_queue("q", 2, compact=True)
        try:
            pipe(mq, flat(changes))
            assert (rows(mq), len(list(mq.table("q")))) == (states[-1], len(states[-1]))
        finally:
            mq.resource_manager().delete_queue("q")


def test_a_delete_with_a_body_removes_its_row_for_every_reader(mq):
    table = Table()
    mq.resource_manager().create_queue("q", 2, compact=True)
    store(mq, table.snapshot({"id": 1}, {"id": 2}))
    scan, live = Scan(mq, "q"), mq.table("q").follow()
    lookups = Lookups(mq, SimpleNamespace(tables=["q"], schemas={}), None, lambda *_: True)
    store(mq, table.delete(id=1))
    assert column(scan.to_arrow(), "id") == column(lookups.current()["q"], "id") == [2]
    assert list(live.messages()) == [each.key for each in mq.table("q")] == ['{"id":2}']
    assert mq.table("q").get('{"id":1}') is None


def test_a_tombstone_goes_to_the_partition_of_its_row_and_holds_only_the_key_of_a_large_one(mq):
    table, row = Table(text="string"), {"id": 1, "text": Random(1).randbytes(50_000).hex()}
    for partition in range(2):
        mq.resource_manager().create_queue("q", 2, compact=True)
        store(mq, table.snapshot(row), partition=partition)
        pipe(mq, table.delete(**row), sink=(sink := Collected()))
        assert (sink.data, mq.resource_manager().describe_queue("q").offsets[partition]) == ([row, {"id": 1}], (0, 2))
        mq.resource_manager().delete_queue("q")


def test_tables_share_a_compacted_queue_only_while_their_keys_differ(mq):
    one, other = Table("a"), Table("b")
    mq.resource_manager().create_queue("q", compact=True)
    pipe(mq, one.insert(id=1) + other.insert(id=2) + other.truncate() + one.insert(id=2))
    with pytest.raises(ConnectException, match=r"public\.a and public\.b have a row with the same key"):
        pipe(mq, other.insert(id=1))
    assert (rows(mq, table="a"), rows(mq, table="b")) == ([{"id": 1}, {"id": 2}], [])


def test_one_of_several_tables_must_be_chosen(mq):
    store(mq, Table("a").insert(id=1) + Table("b", id="string").insert(id="x") + Table("c").truncate())
    refused(mq, "several tables: public.a, public.b, public.c")
    refused(mq, "no change of a table 'd'", table="d")
    assert (rows(mq, table="a"), rows(mq, table="public.b")) == ([{"id": 1}], [{"id": "x"}])
    query = 'select a.id, b.id as other from q.a, "q"."public.b" b'
    assert sql(mq, query).to_pylist() == [{"id": 1, "other": "x"}]
    assert column(sql(mq, "from q.a at (timestamp => now())"), "id") == [1]
    assert len(sql(mq, "select id from q.c")) == 0


def test_an_emptied_table_keeps_its_columns(mq):
    table = Table(price="decimal(12,2)")
    store(mq, table.insert(id=1, price=Decimal("1.10")) + table.delete(id=1))
    for options in ({"changes": False}, {"as_of": at(0)}):
        found = Scan(mq, "q", **options).to_arrow()
        assert (len(found), found.schema.types[:2]) == (0, [pa.int32(), pa.decimal128(38, 2)])
    assert column(Scan(mq, "q").to_arrow(), "_operation") == ["create", "delete"]


def test_a_value_that_is_nowhere_in_the_queue_is_refused_if_it_is_used(mq):
    mq.resource_manager().create_queue("q", compact=True)
    store(mq, Table(text="string").update(id=1))
    refused(mq, "'text' is unknown in the row at partition 0, offset 0, because its last change leaves it out")
    assert column(sql(mq, "select id from q"), "id") == [1]


@pytest.mark.parametrize(
    ("columns", "notes", "expected", "said"),
    [
        ({"n": "int64"}, {}, {"n": 300}, ""),
        ({"n": "string"}, {}, {"n": "300"}, "is cast from int32 to string"),
        ({"n": "int32"}, {ADDED: write_added({"n": None})}, {"n": 300}, "dropped and added again"),
        ({"n": "int8"}, {}, None, "type has changed from int32 to int8"),
        ({"m": "int32"}, {}, None, "'m' is unknown .* renamed"),
        ({"n": "int32", "m": "int32"}, {}, {"n": 300, "m": None}, "wrong if it had a default"),
        ({"n": "int32", "m": "int32"}, {ADDED: write_added({})}, None, "'m' is unknown"),
    ],
)
def test_older_rows_get_the_present_columns(mq, caplog, columns, notes, expected, said):
    altered = Table(**columns)
    altered.notes = notes
    store(mq, Table(n="int32").insert(id=1, n=300) + altered.insert(id=2, **dict.fromkeys(columns)))
    if expected is None:
        refused(mq, said)
    else:
        assert rows(mq)[0] == {"id": 1, **expected}
        assert [said in each for each in caplog.messages] == [True] * bool(said)


def test_a_default_that_a_transform_would_have_changed_is_unknown(mq):
    altered = Table(secret="string")
    altered.notes = {ADDED: write_added({"secret": "a"})}
    mask = {"type": "mask_field", "fields": ["secret"]}
    pipe(mq, Table().insert(id=1) + altered.insert(id=2, secret="b"), transforms=[mask])
    refused(mq, "'secret' is unknown")


def test_a_field_that_comes_and_goes_is_kept(mq):
    store(mq, flat(Table().insert(id=n) if n % 2 else Table(n="int32").insert(id=n, n=n) for n in range(4)))
    assert [row["n"] for row in rows(mq)] == [0, None, 2, None]


def test_older_changes_after_a_resumed_snapshot_drop_no_column(mq):
    old, new = Table(), Table(n="int32")
    store(mq, old.snapshot({"id": 1}) + new.snapshot({"id": 2, "n": 2}) + old.update(id=1) + old.delete(id=1))
    assert rows(mq) == [{"id": 2, "n": 2}]
    refused(mq, "no complete copy", as_of=at(5))


def test_changes_that_find_no_row_are_refused_until_a_new_copy(mq):
    keyless = Table(key=())
    store(mq, keyless.insert(id=1) + keyless.delete(id=2))
    refused(mq, "equals none of the earlier ones")
    store(mq, Table().insert(id=3))
    refused(mq, r"different keys, \(\) and \(id int\)")
    store(mq, keyless.truncate() + Table().snapshot({"id": 3}))
    assert rows(mq) == [{"id": 3}]


def test_a_queue_without_its_beginning_is_refused_until_a_new_copy(mq):
    table = Table()
    store(mq, table.snapshot({"id": 1}))
    mq.resource_manager().purge_queue("q")
    store(mq, table.insert(id=2))
    refused(mq, "(?s)has deleted some of its changes.*oms connect recopy NAME public.t")
    store(mq, table.truncate() + table.snapshot({"id": 1}, {"id": 2}))
    assert len(rows(mq)) == 2
    refused(mq, "has deleted some", as_of=at(1))


@pytest.mark.parametrize("notes", [{}, {NO_SNAPSHOT: "true"}])
def test_a_capture_without_a_snapshot_is_warned_of(mq, caplog, notes):
    table = Table()
    table.notes = notes
    store(mq, table.insert(id=1) if notes else table.update(id=1))
    assert (rows(mq), "without a snapshot" in caplog.text) == ([{"id": 1}], True)


@pytest.mark.parametrize(("key", "expected"), [(("id",), [3]), ((), [2, 3])])
def test_polled_rows_replace_those_with_their_key(mq, key, expected):
    form = Table(key=key, n="int32").form
    later = [form.record({"id": 2, "n": n}) for n in (2, 3)]
    store(mq, [form.record({"id": 1, "n": 1}), form.record({}, "truncate"), *later])
    assert [row["n"] for row in rows(mq)] == expected


def test_other_messages_among_changes_are_unreadable(mq):
    fill(mq, "q", [{"id": 0}] * 1001)
    assert (len(rows(mq, as_of=at(0))), len(rows(mq, as_of=at(2**32)))) == (0, 1001)
    store(mq, Table().insert(id=1))
    fill(mq, "q", [{"id": 0}] * 1001)
    refused(mq, "has captured changes")
    refused(mq, "offset 0 cannot be read: it is not a captured change", infer_all=True)
    assert rows(mq, infer_all=True, on_unreadable=(skipped := []).append) == [{"id": 1}]
    assert len(skipped) == 2002
    refused(mq, "is not a valid time", as_of="today")
    store(mq, Table().truncate())
    assert rows(mq) == []


def test_dead_letters_stay_messages(mq):
    def refuse(_):
        raise ValueError("no")

    table = Table()
    errors = {"tolerance": "all", "dead_letter_queue": "dead"}
    pipe(mq, table.insert(id=1) + table.delete(id=1), sink=Collected(refuse), errors=errors)
    assert len(sql(mq, "from dead")) == 2


def test_rows_far_apart_are_found(mq):
    table = Table()
    store(mq, table.snapshot({"id": 1}) + table.update(id=2) * 700)
    assert rows(mq) == [{"id": 1}, {"id": 2}]
    assert rows(mq, schema=str) == [{"body": '{"id":1}'}, {"body": '{"id":2}'}]


@pytest.mark.parametrize("deleted", range(3))
def test_a_deleted_beginning_that_the_system_does_not_tell_is_warned_of(redis_server, caplog, deleted):
    table = Table()
    records = table.marked_snapshot((1,), (2,)) + table.insert(id=3)
    with oms.connect(redis_server.url) as mq:
        mq.resource_manager().create_queue("q", 1)
        try:
            if deleted:
                store(mq, records[:deleted])
                mq.resource_manager().purge_queue("q")
            store(mq, records[deleted:])
            assert (len(rows(mq)), "its first changes" in caplog.text) == (3 - deleted, deleted > 0)
            caplog.clear()
            store(mq, table.truncate())
            assert (rows(mq), caplog.text) == ([], "")
        finally:
            mq.resource_manager().delete_queue("q")


def test_a_snapshot_that_is_not_over_is_warned_of(mq, caplog):
    for count, record in enumerate(Table().marked_snapshot((1,), (2,), (3,)), 1):
        caplog.clear()
        store(mq, [record])
        assert (len(rows(mq)), "still being copied" in caplog.text) == (count, count < 3)


def test_a_second_snapshot_without_a_truncate_is_warned_of(mq, caplog):
    table = Table()
    store(mq, table.insert(id=1) + table.marked_snapshot((2,)))  # as after a reset of the offsets
    assert (len(rows(mq)), "too many rows" in caplog.text) == (2, True)


def test_what_a_source_has_found_is_told_for_its_table_in_its_queue(mq, caplog):
    found = Checkpoint(f"{UNLOGGED}public.t", {"reason": "it was altered"})
    pipe(mq, [*Table().insert(id=1), Checkpoint(f"{UNLOGGED}public.t2", found.offset)])
    pipe(mq, [found], name="other", queue="other")
    assert (len(rows(mq)), caplog.text) == (1, "")
    pipe(mq, [found])
    assert (len(rows(mq)), "has found: it was altered" in caplog.text) == (1, True)


def test_notes_for_queries_pass_by_transforms_and_reach_only_queues(mq, tmp_path, caplog):
    def anew(record):
        seen.append(set(record.extensions))
        record.extensions = {"schema": "public", "table": "t"}
        return record

    seen, altered = [], Table(n="int32")
    altered.notes = {ADDED: write_added({"n": 7})}
    copy = {"type": "queue", "url": str(tmp_path / "copy"), "queue": "q", "transforms": [anew]}
    records = Table().marked_snapshot((1,)) + altered.insert(id=2, n=2)
    pipe(mq, records, transforms=[anew], sinks={"own": (sink := Collected()), "copy": copy})
    assert seen + [set(each.extensions) for each in flat(sink.batches)] == [{"schema", "table"}] * 6
    with oms.connect(tmp_path / "copy") as other:
        assert (rows(other), caplog.text) == ([{"id": 1, "n": 7}, {"id": 2, "n": 2}], "")
