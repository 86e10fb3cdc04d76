"""A pipeline is checked against its database's tables, and stops before a hidden value reaches a queue or a target."""

import asyncio
import json
from functools import partial

import pytest
from msgspec.structs import replace

import openmessaging as oms
from openmessaging import blocking
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.pipeline import Errors
from openmessaging.connectors.testing import preview
from tests.cli.conftest import Oms
from tests.connectors.databases.servers import MYSQL, POSTGRES, execute
from tests.connectors.lazy import LazyModule
from tests.connectors.records.test_hiding import (
    FLATTEN,
    NO_KEY,
    SECRET,
    case_id,
    exclude,
    include,
    key_of,
    mask,
    observes,
    rename,
    row,
)
from tests.connectors.worker.support import Connect, in_memory, pipeline, run, running, stored
from tests.waiting import until_async

streaming = LazyModule("openmessaging.streaming")

USERS = "CREATE TABLE users (id int PRIMARY KEY, email varchar(20), name varchar(20))"
SALARIES = "CREATE TABLE salaries (tax varchar(20) PRIMARY KEY, id int, amount int)"
RENAME = "ALTER TABLE users RENAME COLUMN email TO contact"


class Setup:
    """A database, a store and a target, for a pipeline whose transforms change from run to run."""

    def __init__(self, url, target, directory):
        self.url, self.target, self.directory = url, target, directory
        self.polls = False
        self.tables = ["users"]
        self.in_sink = False

    def connect(self):
        return oms.connect(self.directory, {"flush": "never"})

    def pipeline(self, *transforms):
        if self.polls:
            source = {"type": "sql", "table": self.tables[0], "incrementing": "id", "interval": 0.05, "lag": 0}
        else:
            source = {"type": "postgres_cdc" if self.url.startswith("postgres") else "mysql_cdc", "tables": self.tables}
        parts = {"sink": {"type": "sql", "url": self.target}}
        (parts["sink"] if self.in_sink else parts)["transforms"] = list(transforms)
        return pipeline(self.url.rpartition("/")[2], source={**source, "url": self.url}, queue="q", **parts)

    def execute(self, *statements):
        execute(self.url, *statements)

    def add_user(self, number):
        self.execute(f"INSERT INTO users VALUES ({number}, '{SECRET}', 'Ann')")

    async def copied(self):
        names = {name for (name,) in execute(self.target, "SELECT name FROM sqlite_master")}
        return [row for name in self.tables if name in names for row in execute(self.target, f"SELECT * FROM {name}")]

    async def has(self, count, task):
        await until_async(self.copied, lambda rows: len(rows) >= count or task.done())

    async def copy(self, count, *transforms):
        """Run the pipeline until the target has some rows."""
        async with self.connect() as mq, running(mq, self.pipeline(*transforms)) as task:
            await self.has(count, task)

    async def refuses(self, text, *transforms):
        with pytest.raises(ConnectException, match=text):
            await self.copy(float("inf"), *transforms)
        await self.assert_hidden()

    async def assert_hidden(self):
        assert SECRET not in repr(await self.copied())
        async with self.connect() as mq:
            for queue in [] if self.in_sink else await mq.resource_manager().list_queues():
                messages = [(each.body, each.key, dict(each.properties)) for each in await stored(mq, queue)]
                assert SECRET not in repr(messages), queue


@pytest.fixture(params=[POSTGRES, MYSQL])
def url(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def capture(url, sqlite, tmp_path):
    with blocking.connect(tmp_path / "store") as mq:
        mq.resource_manager().create_queue("q", 1, retention="keep")
    execute(url, USERS)
    return Setup(url, sqlite, tmp_path / "store")


@pytest.fixture(params=["captured", "polled", "captured, in the sink", "polled, in the sink"])
def setup(request, capture):
    capture.polls, capture.in_sink = "polled" in request.param, "sink" in request.param
    return capture


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]


async def test_a_hidden_key_column_is_refused_until_the_key_is_replaced(setup, caplog):
    setup.tables = ["salaries"]
    setup.execute(SALARIES)
    await setup.refuses(r"column 'tax' of \S*salaries, but the record's key", include("id", "amount"))

    setup.execute(f"INSERT INTO salaries VALUES ('{SECRET}', 1, 50)")
    await setup.copy(1, include("id", "amount"), NO_KEY)
    await setup.assert_hidden()  # the offsets too
    assert not warnings(caplog)


async def test_a_rename_stops_a_running_pipeline_until_both_names_are_listed(setup):
    setup.add_user(1)

    async def rename_while_running():
        async with setup.connect() as mq, running(mq, setup.pipeline(mask("email"))) as task:
            await setup.has(1, task)
            await asyncio.to_thread(setup.execute, RENAME)
            setup.add_user(2)
            await setup.has(2, task)

    # If the rename comes in the middle of a poll, the database refuses that poll's query first.
    with pytest.raises(ConnectException, match="email" if setup.polls else "both the old and the new name"):
        await rename_while_running()
    await setup.refuses("both the old and the new name", mask("email"))

    await setup.copy(2, mask("email", "contact"))
    await setup.assert_hidden()


async def test_a_rename_in_an_empty_table_while_the_pipeline_is_stopped_is_noticed(capture):
    capture.tables = ["users", "salaries"]
    capture.execute(SALARIES, "INSERT INTO salaries VALUES ('none', 1, 50)")
    await capture.copy(1, exclude("email"))

    capture.execute(RENAME)
    capture.add_user(1)
    await capture.refuses("both the old and the new name", exclude("email"))


async def test_changes_from_before_a_rename_still_need_the_old_name(capture):
    capture.add_user(1)
    await capture.copy(1, mask("email"))

    capture.add_user(2)
    capture.execute(RENAME)
    await capture.refuses("Until now the column 'email'", mask("contact"))


async def test_a_dropped_column_stops_nothing(setup):
    setup.add_user(1)
    await setup.copy(1, exclude("email"))

    setup.execute("ALTER TABLE users DROP email", "INSERT INTO users VALUES (2, 'Bob')")
    await setup.copy(2, exclude("email"))
    setup.execute("ALTER TABLE users ADD age int", "INSERT INTO users VALUES (3, 'Eve', 30)")
    await setup.copy(3, exclude("email"))


async def test_the_spellings_of_all_tables_are_checked_before_the_first_row(capture, caplog):
    quoted = '"Email"' if capture.url.startswith("postgres") else "Email"
    capture.tables = ["users", "leads"]
    capture.execute(
        f"CREATE TABLE leads (id int PRIMARY KEY, {quoted} text)", f"INSERT INTO leads VALUES (1, '{SECRET}')"
    )
    capture.add_user(1)

    (fault,) = await asyncio.to_thread(preview.check_hiding, capture.pipeline(mask("email")))
    assert "List 'Email'" in fault
    await capture.refuses(r"column 'Email' of \w+\.leads", mask("email"))
    assert not await capture.copied()

    await capture.copy(2, mask("email", "Email"))
    await capture.assert_hidden()
    assert not warnings(caplog)


@pytest.mark.parametrize(
    ("transform", "text"),
    [
        (mask("name", "emial"), "'email' would pass"),
        (exclude("address"), "hides nothing"),
        (mask("email", when="extensions.table == 'Users'"), "hides nothing"),
    ],
)
async def test_a_name_that_no_table_has_is_refused(capture, transform, text):
    capture.add_user(1)
    await capture.refuses(text, transform)


def faults(sqlite, tmp_path, shared, **sink):
    """Return the reasons why a pipeline that polls a table with similar columns would not start."""
    url = f"sqlite:///{tmp_path}/source.db"
    execute(url, "CREATE TABLE t (id int PRIMARY KEY, pin, email, phone, name, user_id, created_at, line1)")
    source = {"type": "sql", "url": url, "table": "t"}
    return preview.check_hiding(pipeline(source=source, transforms=shared, sink={"type": "sql", "url": sqlite, **sink}))


@pytest.mark.parametrize("name", ["emails", "phone2", "names", "user_ip", "created_by", "line2", "username"])
def test_the_name_of_a_related_column_is_no_typo(sqlite, tmp_path, caplog, name):
    assert not faults(sqlite, tmp_path, [mask("pin", name)])
    assert f"names {name!r}" in caplog.text


@pytest.mark.parametrize("name", ["emial", "emali", "emil", "emaill", "emeil", "phnoe", "user_di"])
def test_a_typo_is_refused(sqlite, tmp_path, name):
    (fault,) = faults(sqlite, tmp_path, [mask("pin", name)])
    assert "would pass" in fault


@pytest.mark.parametrize("name", ["public.t.email", "shop.public.T.Email", '"t"."email"', "*.email", "public.t.name.a"])
@pytest.mark.parametrize("earlier", [[], [{"type": "parse_json", "fields": ["line1"]}]], ids=["first", "after parsing"])
def test_a_name_with_its_table_is_refused(sqlite, tmp_path, earlier, name):
    (fault,) = faults(sqlite, tmp_path, [*earlier, exclude("phone", name)])
    assert "without its table" in fault


@pytest.mark.parametrize(
    "names",
    [("email", "public.t.email"), ("pin", "public.billing.email"), ("pin", "billing.email"), ("name.a", "t.name.a")],
)
def test_a_name_with_a_dot_that_reveals_nothing_is_not_refused(sqlite, tmp_path, names):
    assert not faults(sqlite, tmp_path, [exclude(*names)])


async def test_a_name_with_its_table_is_refused_after_a_function(setup):
    setup.add_user(1)
    await setup.refuses("without its table", observes, mask("name", "users.email"))


async def test_a_nested_field_may_have_the_name_of_another_table(postgres, sqlite, tmp_path):
    setup = Setup(postgres, sqlite, tmp_path / "store")
    setup.tables = ["users", "orders"]
    setup.execute(USERS, "INSERT INTO users VALUES (1, 'public', 'Ann')")
    setup.execute("CREATE TABLE orders (id int PRIMARY KEY, users jsonb)")
    setup.execute(f"INSERT INTO orders VALUES (1, '{json.dumps({'email': SECRET})}')")

    given = setup.pipeline(observes, mask("users.email"))
    history = preview.History()
    assert not await asyncio.to_thread(preview.check_hiding, given, history)
    (outcome,) = preview.transform(given, [row("users", id="1", email="public", name="Ann")], history)
    assert outcome.error is None

    await setup.copy(2, observes, mask("users.email"))
    await setup.assert_hidden()


@pytest.mark.parametrize("name", ["email", "contact", "name.first"])
def test_a_condition_that_misses_the_table_of_a_column_is_refused(sqlite, tmp_path, name):
    (fault,) = faults(sqlite, tmp_path, [rename(email="contact"), mask(name, when="extensions.table == 'T'")])
    assert "hides nothing" in fault


@pytest.mark.parametrize(
    ("transforms", "sink"),
    [
        ([include("id"), mask("email")], {}),
        ([exclude("email")], {"transforms": [mask("email")]}),
        ([], {"when": "extensions.table == 'other'", "transforms": [mask("email")]}),
        ([mask("iban", when="extensions.table == 'later'")], {}),
    ],
    ids=str,
)
def test_a_transform_that_has_nothing_to_hide_yet_is_not_refused(sqlite, tmp_path, transforms, sink):
    assert not faults(sqlite, tmp_path, transforms, **sink)


@pytest.mark.parametrize(
    ("transform", "differs"),
    [(include("id", "name"), False), (exclude("name", "pin"), False), (mask("name", "pin"), True)],
)
async def test_a_copy_differs_only_by_the_columns_that_it_has(postgres, sqlite, tmp_path, caplog, transform, differs):
    setup = Setup(postgres, sqlite, tmp_path / "store")
    setup.execute(USERS)
    setup.add_user(1)
    await setup.copy(1, transform)

    setup.execute("ALTER TABLE users ADD pin text DEFAULT 'none', ALTER name TYPE char(30)")
    async with setup.connect() as mq, running(mq, setup.pipeline(transform)):
        await until_async(
            lambda: Connect(mq).offsets(setup.pipeline(transform)),
            lambda offsets: "pin" in repr(offsets.source["table:public.users"]),
        )

    (warning,) = [each for each in warnings(caplog) if "may differ" in each] or [""]
    assert ("the column pin was added" in warning) == differs
    assert ("the type of name" in warning) == ("name" not in transform.get("exclude", ()))


async def test_a_generated_column_before_a_hidden_one_stops_nothing(postgres, sqlite, tmp_path):
    setup = Setup(postgres, sqlite, tmp_path / "store")
    setup.execute(
        "CREATE TABLE users (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (2 * id) STORED, email text, n int)"
    )
    for number in (1, 2):
        setup.execute(f"INSERT INTO users (id, email) VALUES ({number}, '{SECRET}')")
        await setup.copy(number, mask("email"))
    await setup.assert_hidden()


async def test_a_change_whose_key_is_hidden_is_replayed_without_it(postgres, sqlite, tmp_path):
    setup = Setup(postgres, sqlite, tmp_path / "store")
    setup.tables = ["salaries"]
    setup.execute(SALARIES, "ALTER TABLE salaries REPLICA IDENTITY FULL")
    setup.execute(f"INSERT INTO salaries VALUES ('{SECRET}', 1, 500)")

    def casting_to(kind):
        made = setup.pipeline({"type": "cast", "fields": {"amount": kind}}, key_of("id"), exclude("tax"))
        return replace(made, errors=Errors("all"))

    failing = casting_to("int8")
    async with setup.connect() as mq:
        async with running(mq, failing):
            await until_async(lambda: stored(mq, f"{failing.name}.dead-letter"), bool)
        await Connect(mq).replay(casting_to("int32"))

    await setup.copy(1, key_of("id"), exclude("tax"))
    assert await setup.copied() == [(1, 500)]
    await setup.assert_hidden()


async def test_a_sink_that_has_run_refuses_a_name_that_no_table_has(capture):
    capture.in_sink = True
    capture.add_user(1)
    await capture.copy(1, mask("email"))

    capture.add_user(2)
    await capture.refuses("hides nothing", mask("address"))


async def test_the_default_of_a_column_that_is_left_out_reaches_no_message(capture):
    capture.add_user(1)
    await capture.copy(1, include("id", "name"))

    capture.execute(f"ALTER TABLE users ADD pin varchar(9) DEFAULT '{SECRET}'", "INSERT INTO users (id) VALUES (2)")
    capture.execute("DELETE FROM users WHERE id = 2", "INSERT INTO users (id) VALUES (3), (4)")
    await capture.copy(3, include("id", "name"))
    assert await capture.copied() == [(1, "Ann"), (3, None), (4, None)]
    with blocking.connect(capture.directory) as mq:
        assert SECRET not in repr([dict(each.properties) for each in mq.resource_manager().browse("q")])
        found = await asyncio.to_thread(streaming.sql, mq, "select id from q order by id")
    assert found["id"].to_pylist() == [1, 3, 4]


async def test_a_row_that_cannot_be_read_shows_no_hidden_value(sqlite, tmp_path, caplog):
    url = f"sqlite:///{tmp_path}/source.db"
    execute(url, "CREATE TABLE t (id int PRIMARY KEY, pin int)", f"INSERT INTO t VALUES (7, '{SECRET}')")
    source = {"type": "sql", "url": url, "table": "t"}
    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=[mask("pin")], errors={"tolerance": "all"}))
        (letter,) = await stored(mq, "p.dead-letter")

    assert letter.json() == {"id": 7, "pin": None}
    assert SECRET not in f"{dict(letter.properties)} {caplog.text}"


async def test_a_replica_identity_is_the_key_that_counts(postgres, sqlite, tmp_path):
    execute(
        postgres, SALARIES, f"INSERT INTO salaries VALUES ('{SECRET}', 1, 50)", "CREATE UNIQUE INDEX i ON salaries (id)"
    )
    execute(postgres, "ALTER TABLE salaries ALTER id SET NOT NULL, REPLICA IDENTITY USING INDEX i")
    setup = Setup(postgres, sqlite, tmp_path / "store")
    setup.tables = ["salaries"]
    await setup.copy(1, exclude("tax"), exclude("tax", part="key"))
    await setup.assert_hidden()


async def test_a_dry_run_knows_that_a_new_key_needs_the_old_row(postgres, sqlite, tmp_path):
    setup = Setup(postgres, sqlite, tmp_path / "store")
    setup.tables = ["Salaries"]
    setup.execute(SALARIES.replace("salaries", '"Salaries"'), f"""INSERT INTO "Salaries" VALUES ('{SECRET}', 1, 50)""")
    given = setup.pipeline(key_of("id"), include("id", "amount"))
    statement = 'ALTER TABLE public."Salaries" REPLICA IDENTITY FULL'

    file = tmp_path / "salaries.yaml"
    file.write_text(json.dumps(given.to_dict()))
    dry_run = partial(Oms(setup.directory), "connect", "dry-run", str(file), "--max", "1")
    assert statement in (await asyncio.to_thread(dry_run, code=1)).stderr
    await setup.refuses(statement, key_of("id"), include("id", "amount"))
    assert not await asyncio.to_thread(preview.check_following, given, preview.History(has_run=True))

    setup.execute(statement)
    await asyncio.to_thread(dry_run)


@pytest.mark.parametrize("kind", ["text", "jsonb"])
async def test_json_in_a_text_is_refused_until_it_is_parsed(postgres, sqlite, tmp_path, kind):
    setup = Setup(postgres, sqlite, tmp_path / "store")
    text = json.dumps({"ssn": SECRET, "city": "Ulm"})
    value = json.dumps(text) if kind == "jsonb" else text
    setup.execute(f"CREATE TABLE users (id int PRIMARY KEY, p {kind})", f"INSERT INTO users VALUES (1, '{value}')")
    await setup.refuses("parse_json", exclude("p.ssn"))

    await setup.copy(1, {"type": "parse_json", "fields": ["p"], "when": "type(data.p) == 'string'"}, exclude("p.ssn"))
    assert "Ulm" in repr(await setup.copied())
    await setup.assert_hidden()


RESHAPING = [
    [{"type": "flatten"}],
    [FLATTEN],
    [{**FLATTEN, "when": "data.line1"}],
    [FLATTEN, {"type": "change_case", "to": "snake"}],
    [FLATTEN, rename(line1_zip="zip")],
    [{"type": "parse_json", "fields": ["line1"]}, FLATTEN],
    [{"type": "split", "field": "line1"}],
    [{"type": "extract_field", "field": "line1.zip", "into": "zip"}],
    [{"type": "insert_field", "expressions": {"loud": "upper(data.name)"}}],
    [{"type": "map", "expression": "{id: data.id, pin: data.pin, email: data.email}"}],
]


@pytest.mark.parametrize("earlier", RESHAPING, ids=case_id)
@pytest.mark.parametrize("hide", [mask, exclude])
@pytest.mark.parametrize(
    ("names", "text"),
    [(("pin", "emial"), "'email' would pass"), (("pin", "emaill"), "'email' would pass"), (("ssn",), "hides nothing")],
    ids=str,
)
def test_a_wrong_name_is_refused_after_a_transform_that_reshapes(sqlite, tmp_path, earlier, hide, names, text):
    (fault,) = faults(sqlite, tmp_path, [*earlier, hide(*names)])
    assert text in fault


def test_a_typo_of_a_new_name_is_refused(sqlite, tmp_path):
    (fault,) = faults(sqlite, tmp_path, [rename(email="contact"), mask("pin", "contcat")])
    assert "'contact' would pass" in fault


@pytest.mark.parametrize(
    ("earlier", "name"),
    [
        ([{"type": "flatten"}], "line1.ssn"),
        ([FLATTEN], "line1_ssn"),
        ([FLATTEN], "phone_a"),
        ([{**FLATTEN, "delimiter": ""}], "line1ssn"),
        ([{**FLATTEN, "when": "data.line1"}], "line1_ssn"),
        ([FLATTEN, exclude("line1")], "line1_ssn"),
        ([FLATTEN, {"type": "change_case", "to": "camel"}], "line1Ssn"),
        ([FLATTEN, rename(line1_ssn="tax-number")], "tax-number"),
        ([FLATTEN, {"type": "pattern_rename", "pattern": "^line1_", "replacement": ""}], "ssn"),
        ([FLATTEN, {"type": "hoist_field", "field": "row"}], "row.line1_ssn"),
        ([FLATTEN, {"type": "insert_field", "expressions": {"tax": "data.line1_ssn"}}], "tax"),
        ([rename(line1="p"), FLATTEN], "p_ssn"),
        ([{"type": "extract_field", "field": "line1.owner", "into": "owner"}, FLATTEN], "owner_ssn"),
        ([NO_KEY, {"type": "extract_field", "field": "line1"}], "ssn"),
        ([NO_KEY, {"type": "extract_field", "field": "line1.owner"}], "ssn"),
        ([{"type": "map", "expression": "merge(data, data.line1)"}], "ssn"),
        ([{"type": "map", "expression": "{id: data.id, tax: data.line1.ssn}"}], "tax"),
        ([observes], "ssn"),
    ],
    ids=case_id,
)
def test_a_name_that_may_come_from_a_value_is_not_refused(sqlite, tmp_path, caplog, earlier, name):
    assert not faults(sqlite, tmp_path, [*earlier, mask(name)])
    assert not warnings(caplog)


async def test_wrong_names_around_json_are_noticed_by_a_run_and_a_dry_run(setup, caplog):
    is_postgres = setup.url.startswith("postgres")
    setup.execute(f"ALTER TABLE users ADD p {'jsonb' if is_postgres else 'json'}")
    setup.execute(f"""INSERT INTO users VALUES (1, '{SECRET}', 'Ann', NULL), (2, '', 'Bob', '{{"ssn": "123"}}')""")
    parse = {"type": "parse_json", "fields": ["p"], "when": "type(data.p) == 'string'"}

    async def dry_run(*transforms, code):
        file = setup.directory.parent / "users.yaml"
        file.write_text(json.dumps(setup.pipeline(*transforms).to_dict()))
        command = partial(Oms(setup.directory), "connect", "dry-run", str(file), "--max", "2", code=code)
        return (await asyncio.to_thread(command)).stderr

    assert "'email' would pass" in await dry_run(parse, FLATTEN, mask("name", "emial"), code=1)
    await setup.refuses("'email' would pass", parse, FLATTEN, mask("name", "emial"))
    await dry_run(parse, FLATTEN, mask("p_tax"), code=0)

    await dry_run(parse, mask("email", "p.sns"), code=1)

    caplog.clear()
    assert "'p.tax'" in await dry_run(parse, mask("email", "p.tax"), code=0) + caplog.text
    caplog.clear()
    await setup.copy(2, parse, mask("email", "p.tax"))
    assert "'p.tax'" in caplog.text
