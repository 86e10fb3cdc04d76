"""The dlt sink gives columns the types of the records' schema, and refuses what dlt would change."""

import json
import logging
import os
import subprocess
import sys
from datetime import UTC, date, datetime, time
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import pytest

from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.records.digits import WITH_DIGITS, Number
from openmessaging.records.record import Field, FieldType, Record, Schema
from tests.connectors.lazy import LazyModule

duckdb, dlt = LazyModule("duckdb"), LazyModule("openmessaging.connectors.builtin.dlt")
pytestmark = pytest.mark.slow


def decimal(precision, scale):
    return Schema(FieldType.DECIMAL, parameters={"precision": str(precision), "scale": str(scale)})


def row(number, origin="eu", **fields):
    """A row of the table `t`. Each field is its type and its value."""
    fields = {"id": ("int32", number), **fields}
    kinds = {name: Schema(FieldType(kind)) if isinstance(kind, str) else kind for name, (kind, _) in fields.items()}
    schema = Schema(FieldType.STRUCT, tuple(Field(*each) for each in kinds.items()))
    data = {name: value for name, (_, value) in fields.items()}
    return Record(data, {"id": number}, extensions={"schema": origin, "table": "t"}, schema=schema)


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DLT_DATA_DIR", str(tmp_path))
    sinks = []

    def start(**settings):
        sinks.append(dlt.DltSink(destination="duckdb", arguments={"credentials": f"{tmp_path}/lake.db"}, **settings))
        sinks[-1].start(Context())
        return sinks[-1]

    yield start
    for sink in sinks:
        sink.stop()


def select(columns, table="t"):
    with duckdb.connect("lake.db") as database:
        return database.sql(f"SELECT {columns} FROM test_dataset.{table} ORDER BY id").fetchall()


@pytest.mark.parametrize("tiny", ["0.5", "1.234567890123456789012345678E-7"])
def test_values_keep_their_types(start, tiny):
    fields = {
        "rate": (decimal(30, 18), Decimal("123456789012.123456789012345678")),
        "tiny": (decimal(38, 37), Decimal(tiny)),
        "ratio": ("float64", 0.9007199254740993),
        "note": ("string", "2026-01-01T10:00:00+02:00"),
        "path": ("string", "a\\b'\n\t✈"),
        "no__value": ("int64", None),
        "raw": ("bytes", b"\0\xff"),
        "day": ("date", date(1, 2, 3)),
        "clock": ("time", time(1, 2, 3, 4)),
        "wall": ("datetime", datetime(2001, 2, 3, 4, 5, 6, 7)),
    }
    others = {
        "huge": (decimal(50, 0), Decimal(10**49 + 1)),
        "uid": ("uuid", UUID(int=1)),
        "moment": ("timestamp", datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)),
    }
    documents = [{"a": [1], "A": None}, [1], "123", 1.5, True]
    later = [row(n, doc=("json", doc), rate=(decimal(30, 18), Decimal("0E-18"))) for n, doc in enumerate(documents, 1)]
    start().put([row(0, **fields, **others), *later])
    assert select(", ".join(fields))[0] == tuple(value for _, value in fields.values())
    assert select("huge, uid, epoch(moment)")[0] == (str(10**49 + 1), str(UUID(int=1)), 1)
    assert [json.loads(doc) for (doc,) in select("doc")[1:]] == documents


def test_a_decimal_without_a_precision_may_gain_places(start):
    sink = start()
    for scale, total in enumerate(["10", "20.5"]):
        sink.put([row(scale, total=(Schema(FieldType.DECIMAL, parameters={"scale": str(scale)}), Decimal(total)))])
    assert select("total") == [(10,), (Decimal("20.5"),)]


def test_what_dlt_would_change_is_refused(start):
    sink = start()
    sink.put([row(1, zip=("int32", 1), rate=(decimal(9, 2), Decimal(1)))])
    sink.stop()
    faults = {
        "type has changed at the source": [row(2, zip=("string", "01234"))],
        "rounded to 2 places": [row(2, rate=(decimal(9, 3), Decimal("1.234")))],
        "'userId' and 'user_id'": [row(2, userId=("int32", 1), user_id=("int32", 2))],
        "schemas eu and us": [row(2, origin="us")],
        "a different key": [Record({"n": 1}, {"n": 1}, extensions=row(1).extensions, schema=row(1).schema)],
    }
    for message, batch in faults.items():
        with pytest.raises(ConnectException, match=message):
            sink.put(batch)
    loose = [{"zip": "01234"}, {"new": Decimal("1E-10")}, {"a": [{"b c": 1, "b_c": 2}]}]
    bad = [row(2, n=("float64", float("nan"))), row(2, text=("string", "a\0"))]
    for record in [*bad, *(Record({"id": 2, **data}, extensions=row(1).extensions) for data in loose)]:
        with pytest.raises(ValueError, match="cannot hold"):
            sink.put([record])
    start(table="{schema}_{table}").put([row(2, origin="us")])
    assert select("id") + select("id", "us_t") == [(1,), (2,)]
    assert sink.row_of(row(1)) == ("t", (1,))


MARKED = ["\uf02612", "\uf0272020-01-01T00:00:00", "\uf02aabcd", "\uf02babcd"]


def test_text_that_dlt_takes_for_another_type_is_refused(start):
    sink = start()
    for text in MARKED:
        for record in row(1, note=("string", text)), Record({"note": text}), Record({"note": [{"a": text}]}):
            with pytest.raises(ValueError, match=r"column 'note' .* set DLT_JSON_TYPED_PUA_START"):
                sink.put([record])
    kept = ["\uf028 555 0100", "\uf026", "a\uf02612"]
    sink.put([row(number, note=("string", text)) for number, text in enumerate(kept)])
    assert [text for (text,) in select("note")] == kept


def test_other_marks_load_such_text_and_keep_older_offsets(start):
    program = f"""
import datetime, dlt
from openmessaging.connectors.builtin.dlt import DltSink, extract
from openmessaging.connectors.interface import Context
from openmessaging.records.record import Record

@dlt.resource
def ticks():
    assert dlt.current.source_state()["at"] == datetime.date(2020, 1, 2)
    yield [{{"id": number, "note": text}} for number, text in enumerate({MARKED!a})]

context = Context()
context.offsets = {{"state": {{"resource": {{"at": "\\uf0282020-01-02"}}}}}}
sink = DltSink(destination="duckdb", arguments={{"credentials": "lake.db"}}, table="t")
sink.start(context)
sink.put(list(extract(context, source="__main__:ticks"))[0])
sink.stop()
"""
    Path("program.py").write_text(program)
    subprocess.run([sys.executable, "program.py"], env=os.environ | {"DLT_JSON_TYPED_PUA_START": "0xfdd0"}, check=True)
    assert [text for (text,) in select("note")] == MARKED


def test_documents_arrive_as_they_are(start):
    documents = [{"wei": [2 * 10**19 + 1, -(2**63) - 1]}, 10**30 + 1, {"icons": [*MARKED, "\uf026 x"]}, MARKED[0]]
    sink = start()
    sink.put([row(number, doc=("json", doc)) for number, doc in enumerate(documents)])
    assert [json.loads(doc) for (doc,) in select("doc")] == documents
    for record in row(9, doc=("json", [float("nan")])), Record({"n": 2**63}), Record({"n": {"m": [10**30]}}):
        with pytest.raises(ValueError, match=r"column '(doc|n)' .* cannot hold"):
            sink.put([record])
    with pytest.raises(ValueError, match="surrogates"):
        sink.put([row(9, doc=("json", ["\ud800"]))])


def test_a_destination_of_json_lines_refuses_what_it_would_change(start, tmp_path):
    sink = dlt.DltSink(destination="filesystem", arguments={"bucket_url": str(tmp_path / "lake")})
    sink.start(Context())
    try:
        for doc, message in ([10**30], "64 bits"), (10**30, "64 bits"), (MARKED, "U.F026|U.F02B"):
            with pytest.raises(ValueError, match=message):
                sink.put([row(1, doc=("json", doc))])
    finally:
        sink.stop()


def test_a_table_without_a_key_gets_one_of_its_own(start, caplog):
    def change(operation, number):
        return Record({"id": number}, operation=operation, extensions={"table": "log"}, schema=row(1).schema)

    sink = start()
    sink.put([change("create", 1), change("create", 2)])
    with pytest.raises(ConnectException, match=r"`primary_key: \{log: \[COLUMN"):
        sink.put([change("delete", 1)])
    assert caplog.text.count("log has no key") == 1
    sink.stop()
    sink = start(primary_key={"log": ["id"]})
    sink.put([change("delete", 1), row(1), row(1)])
    assert (select("id", "log"), select("id")) == ([(2,)], [(1,)])
    said = []
    logging.getLogger("dlt").addFilter(keep := said.append)
    try:
        sink.put([change("truncate", 0)])
    finally:
        logging.getLogger("dlt").removeFilter(keep)
    assert select("id", "log") == []
    assert not [record for record in said if "hard_delete" in record.getMessage()]


def test_a_table_whose_types_dlt_guessed_goes_on(start):
    def rows(*numbers):
        notes = ("hello", "2026-01-01T10:00:00Z")
        fields = {"doc": ("json", {"a": 1}), "rate": (decimal(30, 18), Decimal("1.5")), "late": ("int32", None)}
        return [row(n, note=("string", notes[n % 2]), **fields) for n in numbers]

    sink, first = start(), rows(1, 2)
    for record in first:
        record.schema = None
    sink.put(first)
    sink.stop()
    sink.put(rows(2, 3, 4))
    found = select("note__v_text, doc__a, rate, late")
    assert found == [(note, 1, Decimal("1.5"), None) for note in (None, "hello") * 2]


def test_a_price_is_a_double(start):
    price = Number("12.50")
    record = row(1, price=(WITH_DIGITS, price), nested=("json", {"price": price}))
    record.data["guessed"] = price
    start().put([record])
    assert select("price, typeof(price), guessed, nested->>'price'") == [(12.5, "DOUBLE", 12.5, "12.5")]


@pytest.mark.parametrize("make_id", [int, str, Decimal, lambda n: date(2026, 1, n), lambda n: UUID(int=n)])
@pytest.mark.parametrize(
    "make_key", [lambda value: {"id": str(value)}, lambda value: {"id": value}], ids=["text", "typed"]
)
def test_a_tombstone_deletes_its_row(start, make_id, make_key):
    def put(n):
        return Record({"id": make_id(n), "n": n}, make_key(make_id(n)), queue="t")

    def tombstone(n):
        return Record(None, make_key(make_id(n)), queue="t")

    sink = start(primary_key=["id"])
    sink.put([tombstone(9)])
    sink.put([tombstone(1), put(1), put(2), put(3), put(4), tombstone(2)])
    sink.stop()

    start(primary_key=["id"]).put([tombstone(3), tombstone(4), put(4)])

    assert select("n") == [(1,), (4,)]


@pytest.mark.parametrize("key", ["1", {"customer": 1}])
def test_a_tombstone_that_does_not_name_the_key_deletes_nothing(start, key):
    sink = start(primary_key=["id"])
    sink.put([Record({"id": 1, "customer": 1}, key, queue="t")])

    with pytest.raises(ValueError, match=r"part: key|has no id"):
        sink.put([Record(None, key, queue="t")])
    assert select("id") == [(1,)]


def test_a_table_without_a_key_appends_tombstones_with_a_warning(start, caplog):
    start().put([Record({"id": 1}, "1", queue="t"), Record(None, "1", queue="t")])

    assert set(select("id")) == {(1,), (None,)}
    assert "deletes none" in caplog.text


def test_a_key_that_updates_can_change_is_warned_of(start, caplog):
    start(primary_key=["code"]).put([Record({"id": 1, "code": 2}, {"id": 1}, queue="t", operation="update")])
    assert "`primary_key` finds the rows of t by code" in caplog.text
