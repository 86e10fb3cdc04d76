"""A hidden value never leaves its chain, and a correct chain runs without an error or a warning."""

import json
import re

import pytest

from openmessaging.connectors.builtin.sql.rows import RowFormat
from openmessaging.connectors.captured import ADDED, MIGRATIONS, read_added, write_added
from openmessaging.connectors.hiding import guard
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.migrations import Migration, read_migrations, write_migrations
from openmessaging.connectors.pipeline.flow import Flow
from openmessaging.records.record import Field, FieldType, Record, Schema
from tests.connectors.worker.support import pipeline

SECRET = "s3cret"
TEXT = Schema(FieldType.STRING)
CDC = {"type": "postgres_cdc", "url": "postgresql://127.0.0.1:1/unused", "tables": ["t"]}
SQL = {"type": "sql", "url": "sqlite:///unused.db"}
FILE = {"type": "file", "path": "unused"}
NO_KEY = {"type": "set_null", "part": "key"}
IN_GERMANY = "data.country == 'DE'"


def case_id(value):
    """Return a test's id. It has no function's address, since all processes of a parallel run need the same ids."""
    return re.sub(r" at 0x[0-9a-fA-F]+", "", str(value))


def mask(*fields, **settings):
    return {"type": "mask_field", "fields": list(fields), **settings}


def exclude(*fields, **settings):
    return {"type": "replace_field", "exclude": list(fields), **settings}


def include(*fields):
    return {"type": "replace_field", "include": list(fields)}


def rename(**names):
    return {"type": "replace_field", "rename": names}


def key_of(*fields):
    return {"type": "value_to_key", "fields": list(fields)}


def row(table="t", key=("id",), notes=None, **values):
    table_format = RowFormat(dict.fromkeys(values, (TEXT, str)), key, "public", table, notes)
    return table_format.record(values, "create")


def flow(transforms, source=CDC, sink=SQL):
    return Flow(pipeline(source=source, transforms=transforms, sink=sink))


def arrived(way, *records):
    return [each for record in records for made in way.process(record).values() for each in made]


def observes(record):
    return record


def hashes_the_key(record):
    record.key = {name: str(len(value)) for name, value in record.key.items()}
    return record


def lowers(record):
    record.data = {name.lower(): value for name, value in record.data.items()}
    return record


def parses(record):
    record.data = json.loads(record.data)
    return record


@pytest.fixture(params=["source", "sink"])
def flow_of(request):
    """Makes a flow with transforms on either side of the queue."""
    if request.param == "source":
        return flow
    return lambda transforms: flow([], sink={**SQL, "transforms": transforms})


def salary():
    return row(key=("tax", "year"), tax=SECRET, year="2025", country="US")


@pytest.mark.parametrize(
    "transforms",
    [
        [mask("tax")],
        [exclude("tax")],
        [include("year", "country")],
        [{"type": "map", "expression": "{year: data.year}"}],
        [rename(tax="number"), exclude("number")],
        [{"type": "change_case", "to": "pascal"}, mask("Tax")],
        [{"type": "hoist_field", "field": "row"}, mask("row.tax")],
        [{"type": "flatten"}, {"type": "cast", "fields": {"year": "int32"}}, exclude("tax")],
        [mask("tax", when=IN_GERMANY)],
        [mask("tax"), {**NO_KEY, "when": IN_GERMANY}],
        [key_of("tax"), mask("tax", replacement="hidden")],
        [exclude("tax"), {"type": "format_json", "part": "key"}],
        [observes, exclude("tax")],
        [exclude("tax"), observes],
        [{"type": "header_from", "fields": {"tax": "tax"}}, mask("tax"), NO_KEY],
        [mask("tax", part="key")],
    ],
    ids=case_id,
)
def test_a_hidden_column_passes_in_no_key_or_header(flow_of, transforms):
    with pytest.raises(ConnectException, match=r"hides the column 'tax' of public\.t"):
        arrived(flow_of(transforms), salary())


@pytest.mark.parametrize(
    "transforms",
    [
        [exclude("tax"), NO_KEY],
        [exclude("tax"), key_of("year")],
        [key_of("year"), mask("tax")],
        [exclude("tax"), exclude("tax", part="key")],
        [mask("tax"), mask("tax", part="key")],
        [mask("tax", when="data.country == 'US'"), mask("tax", part="key", when="data.country == 'US'")],
        [hashes_the_key, exclude("tax")],
        [exclude("tax"), hashes_the_key],
        [mask("tax"), {"type": "header_from", "fields": {"tax": "tax"}}, NO_KEY],
        [exclude("tax"), {"type": "filter", "drop": "extensions.table == 't'"}],
    ],
    ids=case_id,
)
def test_a_chain_that_also_changes_the_key_runs(flow_of, transforms):
    assert SECRET not in repr(arrived(flow_of(transforms), salary()))


@pytest.mark.parametrize(
    "transforms",
    [
        [key_of("tax", "year"), exclude("tax")],
        [key_of("tax", "year"), {"type": "flatten"}, exclude("tax")],
        [mask("tax", when="extensions.table == 'other'")],
        [{"type": "map", "expression": "{number: data.tax, year: data.year}"}],
    ],
    ids=case_id,
)
def test_a_key_that_is_meant_to_pass_does(transforms):
    (made,) = arrived(flow(transforms), salary())
    assert made.key == {"tax": SECRET, "year": "2025"}


def test_a_map_may_convert_a_column_of_the_key():
    (made,) = arrived(flow([{"type": "map", "expression": "{id: to_number(data.id)}"}]), row(id="1"))
    assert made.data == {"id": 1}


def test_a_key_is_checked_again_when_it_has_the_hidden_value():
    way = flow([mask("tax")], FILE)
    arrived(way, Record({"tax": None}, key={"tax": "unknown"}))
    with pytest.raises(ConnectException, match="key has it too"):
        arrived(way, Record({"tax": SECRET}, key={"tax": SECRET}))


def test_a_sink_that_writes_no_key_may_leave_out_its_columns():
    sink = {"type": "stdout", "transforms": [include("year")]}
    assert [each.data for each in arrived(flow([], sink=sink), salary())] == [{"year": "2025"}]

    with pytest.raises(ConnectException, match="key has it too"):
        arrived(flow([], sink={**sink, "fallback": SQL}), salary())


@pytest.mark.parametrize("spelling", ["Email", "EMAIL", "e_mail", "E-Mail", " email ", "\uff45mail"])
@pytest.mark.parametrize("transform", [mask("email"), exclude("email"), mask("email", when=IN_GERMANY)], ids=case_id)
def test_another_spelling_in_a_second_table_stops_the_chain(flow_of, transform, spelling):
    way = flow_of([transform])
    arrived(way, row(id="1", country="DE", email=SECRET))
    with pytest.raises(ConnectException, match=rf"of public\.leads .* List {spelling!r}"):
        arrived(way, row("leads", id="1", country="US", **{spelling: SECRET}))


@pytest.mark.parametrize(
    ("transforms", "data"),
    [
        ([mask("email")], {"Email": SECRET}),
        ([mask("user.email")], {"user": {"Email": SECRET}}),
        ([mask("user.email")], {"User": {"email": SECRET}}),
        ([mask("users.email")], {"users": [{"n": 1}, {"Email": SECRET}]}),
        ([mask("users.email")], {"users": [[{"Email": SECRET}]]}),
        ([{"type": "pattern_rename", "pattern": "^x", "replacement": "E"}, mask("email")], {"xmail": SECRET}),
        ([{"type": "flatten", "delimiter": "_"}, mask("user.email")], {"user": {"email": SECRET}}),
        ([rename(email="contact"), mask("email")], {"email": SECRET}),
        ([{"type": "parse_json"}, mask("email")], json.dumps({"Email": SECRET})),
        ([parses, exclude("email")], json.dumps({"Email": SECRET})),
        ([mask("email", when=IN_GERMANY)], {"Country": "DE", "email": SECRET}),
    ],
    ids=case_id,
)
def test_another_spelling_without_a_definition_stops_the_chain(transforms, data):
    way = flow(transforms, FILE)
    if isinstance(data, dict):
        arrived(way, Record({"other": 1}))

    with pytest.raises(ConnectException, match=r"List '|Use that spelling") as caught:
        arrived(way, Record(data))
    assert SECRET not in str(caught.value)


def test_the_error_names_the_nested_field_to_list():
    with pytest.raises(ConnectException, match=r"List 'user\.Email'"):
        arrived(flow([mask("user.email")], FILE), Record({"user": {"Email": SECRET, "id": 1}}))


@pytest.mark.parametrize("earlier", [[], [observes], [lowers, observes]], ids=case_id)
@pytest.mark.parametrize("name", ["public.users.email", "users.Email", '"users"."email"', "*.email", "users.email.a"])
def test_a_name_with_its_table_stops_the_chain(flow_of, earlier, name):
    with pytest.raises(ConnectException, match="without its table"):
        arrived(flow_of([*earlier, mask(name)]), row("users", id="1", email=SECRET))


@pytest.mark.parametrize(
    ("name", "source", "parts"),
    [
        ("public.users.email", FILE, {}),
        ("shop.dbo.users.email", FILE, {}),
        ("*.email", FILE, {}),
        ("users.email", FILE, {"partition": "exports/users.csv.gz"}),
        ("users.email", FILE, {"extensions": {"table": "users"}}),
        ("users.email", FILE, {"queue": "users"}),
        ("users.email", {"type": "queue", "url": "memory://", "queue": "shop.public.users"}, {}),
        ("users.email", {**FILE, "path": "a.csv"}, {"schema": Schema(FieldType.STRUCT, (Field("email", TEXT),))}),
    ],
    ids=case_id,
)
def test_a_name_with_its_table_stops_the_chain_without_a_database(name, source, parts):
    with pytest.raises(ConnectException, match="without its table"):
        arrived(flow([exclude(name)], source), Record({"email": SECRET}, **parts))


def test_a_name_with_its_table_is_checked_for_each_file():
    way = flow([exclude("users.email")], FILE)
    arrived(way, Record({"email": "public"}, partition="shops.jsonl"))
    with pytest.raises(ConnectException, match="without its table"):
        arrived(way, Record({"email": SECRET}, partition="users.jsonl"))


@pytest.mark.parametrize(
    ("transforms", "data"),
    [
        ([exclude("billing.email")], {"email": "public"}),
        ([exclude("order.customer.id")], {"id": 1}),
        ([exclude("users.email")], {"email": "public", "users": None}),
        ([exclude("users.email")], {"email": "public", "users": {"id": 1}}),
        ([exclude("users.email", when="data.users")], {"email": "public"}),
        ([exclude("users.email"), mask("email")], {"email": SECRET}),
        ([observes, exclude("users.email", "email")], {"email": SECRET}),
    ],
    ids=case_id,
)
def test_a_nested_field_that_a_record_lacks_is_no_name_with_its_table(transforms, data):
    (made,) = arrived(flow(transforms, FILE), Record(data, partition="users.jsonl"))
    assert SECRET not in repr(made)


PACKED = json.dumps({"ssn": SECRET, "city": "Ulm"})
PARSE = {"type": "parse_json", "fields": ["p"]}


@pytest.mark.parametrize(
    ("transforms", "value"),
    [
        ([exclude("p.ssn")], PACKED),
        ([mask("p.ssn")], PACKED.encode()),
        ([mask("p.ssn")], [{"ssn": SECRET}, PACKED]),
        ([mask("p.ssn")], PACKED.replace("ssn", r"\u0053SN")),
        ([mask("p.ssn")], PACKED[:-5]),
        ([mask("p.user.ssn")], {"user": PACKED}),
        ([include("id", "p.city")], PACKED),
        ([exclude("p.ssn", rename={"p": "q"})], PACKED),
        ([mask("p.ssn"), PARSE], PACKED),
        ([PARSE, mask("p.ssn")], json.dumps(PACKED)),
        ([mask("p.ssn"), mask("p.ssn")], PACKED),
    ],
    ids=case_id,
)
def test_a_hidden_field_in_a_text_of_json_stops_the_chain(transforms, value):
    way = flow(transforms, FILE)
    arrived(way, Record({"id": 1, "p": None}))
    with pytest.raises(ConnectException, match="parse_json") as caught:
        arrived(way, Record({"id": 2, "p": value}))
    assert SECRET not in str(caught.value)


def test_a_later_row_of_a_table_may_have_its_json_as_text(flow_of):
    table = RowFormat(
        {"id": (TEXT, str), "p": (Schema(FieldType.JSON), lambda same: same)}, ("id",), "public", "t", None
    )
    way = flow_of([exclude("p.ssn")])
    arrived(way, table.record({"id": "1", "p": {"ssn": SECRET}}, "create"))
    with pytest.raises(ConnectException, match=r"'p' of public\.t .* parse_json"):
        arrived(way, table.record({"id": "2", "p": PACKED}, "create"))


@pytest.mark.parametrize(
    ("transforms", "value"),
    [
        ([PARSE, mask("p.ssn")], PACKED),
        ([{**PARSE, "when": "type(data.p) == 'string'"}, mask("p.ssn")], PACKED),
        ([{**PARSE, "when": "type(data.p) == 'string'"}, mask("p.ssn")], {"ssn": SECRET}),
        ([mask("p.ssn"), PARSE, mask("p.ssn")], PACKED),
        ([exclude("p.ssn", "p")], PACKED),
        ([mask("p.ssn"), include("id")], PACKED),
        ([mask("p.ssn", when="data.id == `2`")], '{"ssn": "public"}'),
        ([mask("p.ssn")], "has no ssn"),
        ([mask("p.ssn")], '{"lacks": "ssn", "ssn_checked": true}'),
        ([include("p.city")], "[deleted]"),
        ([include("p", "p.city")], '{"city": "Ulm"}'),
    ],
    ids=case_id,
)
def test_a_text_that_reveals_nothing_passes(transforms, value):
    (made,) = arrived(flow(transforms, FILE), Record({"id": 1, "p": value}))
    assert SECRET not in repr(made)


IN_KEY = {"part": "key"}


@pytest.mark.parametrize(
    ("transforms", "data"),
    [
        ([mask("p.ssn", **IN_KEY)], {"id": 1}),
        ([exclude("p.ssn", **IN_KEY)], {"id": 1}),
        ([{**include("p.city"), **IN_KEY}], {"id": 1}),
        ([PARSE, mask("p.ssn")], {"p": PACKED}),
        ([PARSE, mask("p.ssn"), mask("p.ssn", **IN_KEY)], {"p": PACKED}),
    ],
    ids=case_id,
)
def test_a_hidden_field_in_a_text_of_the_key_stops_the_chain(transforms, data):
    with pytest.raises(ConnectException, match=r"parse_json, fields: \[p\], part: key"):
        arrived(flow(transforms, FILE), Record(data, key={"p": PACKED}))


@pytest.mark.parametrize(
    "later",
    [
        [NO_KEY],
        [key_of("id")],
        [key_of("p")],
        [exclude("p", **IN_KEY)],
        [{**PARSE, **IN_KEY}, mask("p.ssn", **IN_KEY)],
    ],
    ids=case_id,
)
def test_a_text_of_the_key_that_a_later_transform_hides_stops_nothing(later):
    record = Record({"id": 1, "p": PACKED}, key={"p": PACKED})
    (made,) = arrived(flow([PARSE, mask("p.ssn"), *later], FILE), record)
    assert SECRET not in repr(made)


def test_a_text_of_the_key_is_not_checked_for_a_sink_that_writes_no_key():
    sink = {"type": "stdout", "transforms": [PARSE, mask("p.ssn")]}
    assert arrived(flow([], FILE, sink), Record({"p": PACKED}, key={"p": PACKED}))


@pytest.mark.parametrize("key", [PACKED, PACKED.encode()])
@pytest.mark.parametrize("transforms", [[mask("ssn")], [include("city")], [exclude("ssn"), observes]], ids=case_id)
def test_a_key_that_is_json_as_text_is_checked_like_its_fields(transforms, key):
    way = flow(transforms, FILE)
    arrived(way, Record(json.loads(PACKED), key="{no JSON"), Record(json.loads(PACKED), key='{"city": "Ulm"}'))
    with pytest.raises(ConnectException, match="key has it too"):
        arrived(way, Record(json.loads(PACKED), key=key))


@pytest.mark.parametrize("later", [[NO_KEY], [{"type": "parse_json", **IN_KEY}, exclude("ssn", **IN_KEY)]], ids=case_id)
def test_a_key_that_is_json_as_text_may_be_changed_too(later):
    (made,) = arrived(flow([mask("ssn"), *later], FILE), Record(json.loads(PACKED), key=PACKED))
    assert SECRET not in repr(made)


def test_optional_fields_do_not_have_each_record_traced(monkeypatch):
    traces = []
    find_leaks = guard.find_leaks
    monkeypatch.setattr(guard, "find_leaks", lambda *given, **more: traces.append(given) or find_leaks(*given, **more))

    records = [Record({"user": {"email": SECRET, f"seen_{n}": 1}, f"tag_{n}": {n: 1}}) for n in range(20)]
    assert SECRET not in repr(arrived(flow([mask("user.email")], FILE), *records))
    assert len(traces) == 1


@pytest.mark.parametrize(
    ("transforms", "data"),
    [
        ([exclude("_id")], {"id": 1}),
        ([exclude("t")], {"t": SECRET, "T": 1}),
        ([rename(n="number"), exclude("t", when="data.t")], {"n": 1, "T": 1}),
        ([mask("email", "phone", "name")], {"emails": 2, "phone2": "none", "names": 3}),
        ([mask("email"), mask("Email")], {"Email": SECRET}),
        ([mask("email"), include("id")], {"id": 1, "Email": SECRET}),
        ([lowers, mask("email")], {"Email": SECRET}),
        ([{"type": "change_case", "to": "snake"}, mask("email")], {"Email": SECRET}),
        ([mask("name", when="data.kind == 'user'")], {"kind": "product", "Name": "tea"}),
    ],
    ids=case_id,
)
def test_a_similar_name_that_reveals_nothing_passes(transforms, data):
    (made,) = arrived(flow(transforms, FILE), Record(data))
    assert SECRET not in repr(made)


def test_the_names_of_several_tables_cause_no_warning(flow_of, caplog):
    rows = row("orders", id="1"), row(id="1", email=SECRET), row("leads", id="1", Email=SECRET)
    assert SECRET not in repr(arrived(flow_of([mask("email", "Email")]), *rows))
    assert not caplog.messages


def test_following_a_row_gives_no_warning_of_its_own(caplog):
    compares = {"type": "insert_field", "expressions": {"is_one": "data.n == `1`"}}
    arrived(flow([compares, mask("email")], FILE), Record({"n": 1, "email": SECRET}))
    assert not caplog.messages


def migrate(way, *definitions):
    return arrived(way, *(row(**dict.fromkeys(columns.split(), "x")) for columns in definitions))


@pytest.mark.parametrize(
    ("transforms", "after", "text"),
    [
        ([mask("email")], "id contact country", "has gained the column 'contact'"),
        ([exclude("email")], "id contact country", "has lost the column 'email'"),
        ([rename(email="who"), mask("who")], "id contact country", "has gained the column 'contact'"),
        ([observes, mask("email")], "id contact country", "has gained the column 'contact'"),
        ([mask("email", when=IN_GERMANY)], "id contact country", "has gained the column 'contact'"),
        ([mask("email", when=IN_GERMANY)], "id email land", "lost the column 'country', which decides"),
        ([mask("email")], "id contact country email", "'contact' of public.t has the place of 'email'"),
        ([mask("email")], "id country email", "'country' of public.t has the place of 'email'"),
    ],
    ids=case_id,
)
def test_what_may_be_a_rename_stops_the_chain(flow_of, transforms, after, text):
    way = flow_of(transforms)
    migrate(way, "id email country")
    for _ in range(2):
        with pytest.raises(ConnectException, match=text):
            migrate(way, after)


@pytest.mark.parametrize(
    ("transforms", "later"),
    [
        ([mask("email", "contact")], ["id contact country age"]),
        ([mask("email")], ["id email land"]),
        ([mask("email")], ["id email country age"]),
        ([mask("email")], ["id country", "id country age"]),
        ([include("id", "country")], ["id contact country"]),
        ([mask("email", when=f"{IN_GERMANY} || data.land == 'DE'")], ["id email land"]),
        ([mask("email", when="extensions.table == 'other'")], ["id contact country"]),
    ],
    ids=case_id,
)
def test_a_migration_that_reveals_nothing_stops_nothing(flow_of, transforms, later):
    assert len(migrate(flow_of(transforms), "id email country", *later)) == 1 + len(later)


@pytest.mark.parametrize("operation", ["create", "delete"])
@pytest.mark.parametrize("transform", [mask("pin"), mask("pin", when=IN_GERMANY), exclude("pin"), include("id", "n")])
def test_no_note_has_the_default_of_a_hidden_column(transform, operation):
    defaults = {"old_pin": SECRET, "n": "7"}
    added = Migration(1, added=list(defaults), defaults=write_added(defaults))
    migrations = write_migrations([added, Migration(2, renamed={"pin": "old_pin"})])

    for notes in ({MIGRATIONS: migrations}, {ADDED: write_added({"pin": SECRET})}):
        change = row(id="1", country="US", pin="", n="7", notes=notes)
        if operation == "delete":
            change.operation, change.data = "delete", change.key
        chain = flow([transform])._shared
        (made,) = chain(change)

        values = [each.values for each in read_migrations(made.extensions.get(MIGRATIONS))]
        assert SECRET not in repr([values, read_added(made.extensions.get(ADDED, write_added({})))])


def test_the_schema_of_a_masked_field_has_no_default():
    schema = Schema(FieldType.STRUCT, (Field("pin", Schema(FieldType.STRING, default_value=SECRET)),))
    assert SECRET not in repr(arrived(flow([mask("pin")], FILE), Record({"pin": SECRET}, schema=schema)))


FLATTEN = {"type": "flatten", "delimiter": "_"}


def person(profile):
    columns = {"id": (TEXT, str), "email": (TEXT, str), "p": (Schema(FieldType.JSON), lambda same: same)}
    return RowFormat(columns, ("id",), "public", "t", None).record({"id": "1", "email": "e", "p": profile}, "create")


@pytest.mark.parametrize("hide", [mask, exclude])
@pytest.mark.parametrize("earlier", [[], [{"type": "flatten"}], [observes]], ids=case_id)
@pytest.mark.parametrize("first", ["nothing", "a null", "another table"])
def test_a_nested_name_that_matches_nothing_causes_one_warning(flow_of, caplog, hide, earlier, first):
    before = {"nothing": [], "a null": [person(None)], "another table": [row("leads", id="1", email="e")]}[first]
    arrived(flow_of([*earlier, hide("email", "p.tax")]), *before, person({"ssn": SECRET}), person({"ssn": SECRET}))
    (warning,) = caplog.messages
    assert "'p.tax'" in warning


def test_a_nested_name_is_not_missed_in_a_null_or_in_another_table(flow_of, caplog):
    rows = row("leads", id="1"), person(None), person({"ssn": SECRET}), person({"city": "Ulm"})
    assert SECRET not in repr(arrived(flow_of([mask("p.ssn")]), *rows))
    assert not caplog.messages


def test_a_nested_name_is_checked_after_a_null_in_a_file(caplog):
    arrived(flow([mask("p.tax")], FILE), Record({"p": None}), Record({"p": {"ssn": SECRET}}))
    assert "'p.tax'" in caplog.text


@pytest.mark.parametrize(
    ("shared", "in_sink"),
    [
        ([FLATTEN], [mask("email", "p_tax")]),
        ([observes], [mask("email", "p_tax")]),
        ([{**FLATTEN, "when": "data.p"}, mask("email", "p_tax")], []),
        ([{**FLATTEN, "when": "extensions.table == 't'"}, mask("email", "p_tax")], []),
    ],
    ids=case_id,
)
def test_a_name_that_the_tables_cannot_rule_out_causes_a_warning(caplog, shared, in_sink):
    way = flow(shared, sink={**SQL, "transforms": in_sink})
    arrived(way, row("leads", id="1", email="e"), person({"ssn": SECRET}))
    assert "'p_tax'" in caplog.text


def test_a_wrong_name_causes_a_warning_for_changes_from_a_queue(caplog):
    source = {"type": "queue", "url": "memory://", "queue": "changes"}
    way = Flow(pipeline(source=source, transforms=[mask("card", "mail_address")], converter="json", sink=SQL))
    arrived(way, row(id="1", card="4111", email=SECRET))
    assert "'mail_address'" in caplog.text


@pytest.mark.parametrize(
    "transforms",
    [
        [FLATTEN, mask("p")],
        [{"type": "flatten"}, exclude("p")],
        [FLATTEN, mask("p.home", "p_home")],
        [FLATTEN, mask("p", "p_age")],
        [FLATTEN, {"type": "change_case", "to": "camel"}, mask("pHome")],
    ],
    ids=case_id,
)
def test_a_hidden_struct_that_was_flattened_stops_the_chain(flow_of, transforms):
    way = flow_of(transforms)
    arrived(way, person(None))
    with pytest.raises(ConnectException, match="before flatten") as caught:
        arrived(way, person({"age": 7, "home": {"street": SECRET}}))
    assert SECRET not in str(caught.value)


@pytest.mark.parametrize(
    "transforms",
    [
        [mask("p"), FLATTEN],
        [FLATTEN, mask("p_home_street")],
        [FLATTEN, mask("p", "p_age", "p_home_street")],
        [FLATTEN, mask("p"), include("id")],
        [FLATTEN, exclude("p", when="contains(keys(data), 'p')"), mask("p_home_street")],
    ],
    ids=case_id,
)
def test_a_flattened_struct_that_reveals_nothing_passes(flow_of, transforms):
    rows = person(None), person({"age": 7}), person({"age": 7, "home": {"street": SECRET}})
    made = arrived(flow_of(transforms), *rows)
    assert len(made) == 3
    assert SECRET not in repr(made)


def test_a_sink_warns_of_a_hidden_struct_that_was_flattened_before_the_queue(caplog):
    way = flow([FLATTEN], FILE, {**SQL, "transforms": [mask("p")]})
    arrived(way, Record({"p": None}), Record({"p": {"ssn": SECRET}}))
    assert "'p'" in caplog.text


@pytest.mark.parametrize("hide", [mask, exclude])
@pytest.mark.parametrize(
    ("earlier", "name"),
    [
        ([], "p.sns"),
        ([], "p.home.streeet"),
        ([], "p.hoem.street"),
        ([observes], "p.sns"),
        ([observes], "emial"),
        ([{"type": "flatten"}], "p.sns"),
        ([FLATTEN], "p_sns"),
    ],
    ids=case_id,
)
def test_a_typo_that_no_definition_shows_stops_the_chain(hide, earlier, name):
    way = flow([*earlier, hide(name)])
    with pytest.raises(ConnectException, match="Correct the name") as caught:
        arrived(way, person({"city": "Ulm"}), person({"ssn": SECRET, "home": {"street": SECRET}}))
    assert SECRET not in str(caught.value)


def test_a_typo_stops_a_sink_whose_fields_were_made_before_the_queue():
    way = flow([FLATTEN], sink={**SQL, "transforms": [mask("email", "p_sns")]})
    with pytest.raises(ConnectException, match="similar column 'p_ssn'"):
        arrived(way, person({"ssn": SECRET}))


@pytest.mark.parametrize("record", [Record({"email": SECRET}), row(id="1", email=SECRET)], ids=["plain", "change"])
def test_a_typo_stops_the_chain_without_a_database(record):
    source = {"type": "queue", "url": "memory://", "queue": "changes"}
    way = Flow(pipeline(source=source, transforms=[mask("emial")], converter="json", sink=SQL))
    with pytest.raises(ConnectException, match="hides 'emial'"):
        arrived(way, record)


@pytest.mark.parametrize("text", [PACKED, json.dumps(PACKED)], ids=["once", "twice"])
def test_a_typo_of_a_field_in_a_text_stops_the_chain(text):
    with pytest.raises(ConnectException, match="JSON as text"):
        arrived(flow([mask("p.sns")], FILE), Record({"p": text}))


@pytest.mark.parametrize(
    ("transform", "profile"),
    [
        (mask("p.pin"), {"pan": "public"}),
        (mask("p.phone"), {"phone2": "public", "phones": "public"}),
        (mask("p.state"), {"stage": "public", "state": SECRET}),
        (mask("p.state", "p.stage"), {"stage": SECRET}),
        (mask("p.state", when="data.p.state"), {"stage": "public"}),
        (mask("p.home.state"), {"stage": "public"}),
    ],
    ids=case_id,
)
def test_an_optional_field_beside_a_similar_one_is_no_typo(flow_of, transform, profile):
    (made,) = arrived(flow_of([transform]), person(profile))
    assert SECRET not in repr(made)
    assert repr(made).count("'public'") >= list(profile.values()).count("public")
