"""What happens to a table without appearing in the stream ends the task, or is warned of."""

import pytest

from openmessaging.connectors.interface import ConnectException
from tests.connectors.databases.capturing import TABLE, fails, summary
from tests.connectors.databases.postgres_tools import capturing, catch_up, db, recopy, version
from tests.connectors.databases.servers import execute

__all__ = ["db"]

SWAP = "CREATE TABLE new (LIKE t INCLUDING ALL); ALTER TABLE t RENAME TO old; ALTER TABLE new RENAME TO t"
WIDE = (
    "CREATE TYPE mood AS ENUM ('good')",
    "CREATE TABLE t (id int PRIMARY KEY, n int, m mood, s varchar(3), gone int)",
    "INSERT INTO t VALUES (1, 1, 'good')",
)
PARTITIONED = (
    "CREATE TABLE t (id int PRIMARY KEY, n int) PARTITION BY LIST (id)",
    *(f"CREATE TABLE p{n} PARTITION OF t FOR VALUES IN ({n})" for n in (1, 2, 3)),
    "INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)",
)


def like(n):
    return f"CREATE TABLE p{n} (LIKE t)"


def attach(n):
    return f"ALTER TABLE t ATTACH PARTITION p{n} FOR VALUES IN ({n})"


def warnings(task, caplog, *statements):
    """What a running task says of statements."""
    caplog.clear()
    execute(task.settings["url"], *statements)
    catch_up(task)
    return [record.args[1] for record in caplog.records if "may differ" in record.msg]


def test_changes_of_columns(db, caplog):
    with capturing(db, *WIDE, "CREATE PUBLICATION p FOR TABLE t", publication="p") as task:
        for statement, expected in [
            ("ALTER TABLE t ADD plain int", None),
            ("ALTER TABLE t ADD later int; ALTER TABLE t ALTER later SET DEFAULT 1", None),
            ("ALTER TABLE t ALTER s TYPE varchar(9), ALTER n SET NOT NULL", None),
            ("ALTER TABLE t ALTER s TYPE text", None),
            ("ALTER TYPE mood ADD VALUE 'bad'", None),
            ("CREATE TABLE u (id int PRIMARY KEY); ALTER PUBLICATION p SET TABLE t, u", None),
            (
                "ALTER TABLE t ADD a int DEFAULT 1; ALTER TABLE t ALTER a DROP DEFAULT",
                "a was added with a value",
            ),
            ("VACUUM FULL t", None),
            ("ALTER TABLE t ADD b serial", "column b was added with a value"),
            ("ALTER TABLE t ALTER n TYPE int USING n * 100", "column n was altered"),
            ("ALTER TABLE t ALTER n TYPE text", "type of n changed from integer to text"),
            ("ALTER TABLE t RENAME n TO amount", "n was renamed to amount"),
            ("ALTER TABLE t DROP gone", "gone was dropped"),
            ("ALTER TYPE mood RENAME VALUE 'good' TO 'fine'", "value 'good' of m was renamed"),
            ("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (b)", "key changed from (id) to (b)"),
            ("ALTER PUBLICATION p DROP TABLE t; ALTER PUBLICATION p ADD TABLE t", "place in the publication p"),
            ("TRUNCATE t", None),
        ]:
            said = warnings(task, caplog, statement)
            assert [expected in each for each in said] == [True][: bool(expected)], (statement, said)


def test_changes_of_partitions(db, caplog):
    with capturing(db, *PARTITIONED) as task:
        for statements, expected in [
            (["CREATE TABLE p4 PARTITION OF t FOR VALUES IN (4); INSERT INTO t VALUES (4)"], None),
            ([f"{like(5)}; {attach(5)}; INSERT INTO t VALUES (5)"], None),
            ([like(6), attach(6), "INSERT INTO t VALUES (6)"], None),
            ([f"{like(7)}; INSERT INTO p7 VALUES (7); {attach(7)}"], "p7 was attached with rows"),
            ([like(8), "INSERT INTO p8 VALUES (8)", attach(8)], "p8 was attached with rows"),
            (["TRUNCATE p1"], "p1 was truncated"),
            (["ALTER TABLE t DETACH PARTITION p2"], "p2 was detached or dropped"),
            ([f"ALTER TABLE t DETACH PARTITION p3; DELETE FROM p3; {attach(3)}"], "p3 was detached for a while"),
            (["DROP TABLE p3"], "p3 was detached or dropped"),
            (["ALTER TABLE t ADD a int DEFAULT 1"], "a was added with a value"),
            (["TRUNCATE t"], None),
            (["TRUNCATE t", "INSERT INTO t VALUES (1)", "TRUNCATE p1"], "p1 was truncated"),
            ([like(9), attach(9), "INSERT INTO t VALUES (9)", "DROP TABLE p9"], "p9 was detached or dropped"),
        ]:
            said = warnings(task, caplog, *statements)
            assert [expected in each and ";" not in each for each in said] == [True][: bool(expected)], statements


@pytest.mark.parametrize("kind", ["int", "text"])
def test_a_table_that_was_unlogged_for_a_while(db, caplog, kind):
    unlogged = "ALTER TABLE t SET UNLOGGED; INSERT INTO t SELECT count(*) FROM t; ALTER TABLE t SET LOGGED"
    setup = f"CREATE TABLE t (id int PRIMARY KEY, n {kind})", "CREATE PUBLICATION p FOR ALL TABLES"
    with capturing(db, *setup, publication="p") as task:
        for statements, is_warned in [
            ([unlogged], True),
            (["TRUNCATE t"], False),
            (["TRUNCATE t", unlogged], True),
            (["VACUUM FULL t"], kind == "int"),
        ]:
            said = warnings(task, caplog, *statements)
            assert ["SET UNLOGGED" in each for each in said] == [True][:is_warned], statements
        warnings(task, caplog, "TRUNCATE t")
    execute(db, unlogged, "VACUUM FULL t")
    with task:
        assert ["SET UNLOGGED" in each for each in warnings(task, caplog, "SELECT")] == [True]


def test_the_warning_is_repeated_until_the_table_is_copied_again(db, caplog):
    task = capturing(db, *TABLE)
    execute(db, "ALTER TABLE t ADD a int DEFAULT 5")
    for _ in range(2):
        caplog.clear()
        with task:
            catch_up(task)
        assert caplog.text.count("oms connect recopy NAME public.t") == 1
        assert task.context.skipped == {"changes to public.t that the log lacks": 1}
    caplog.clear()
    recopy(task, "public.t")
    with task:
        assert [record.data for record in task.take(2) + catch_up(task)] == [{}, {"id": 1, "n": 1, "a": 5}]
    assert not caplog.text


@pytest.mark.parametrize("running", [False, True])
@pytest.mark.parametrize(
    ("scope", "statement", "message"),
    [
        ("ALL TABLES", f"{SWAP}; TRUNCATE old", "replaced by another table"),
        ("TABLE t, u", f"DROP TABLE t; {TABLE[0]}", "replaced by another table"),
        ("TABLE t, u", "ALTER PUBLICATION p DROP TABLE t", "public.t: not in the publication p"),
    ],
)
def test_a_table_whose_changes_are_missing_is_copied_again(db, running, scope, statement, message):
    setup = *TABLE, "CREATE TABLE u (id int PRIMARY KEY)", f"CREATE PUBLICATION p FOR {scope}"
    task = capturing(db, *setup, tables=["t", "u"], publication="p")
    with task:
        if running:
            catch_up(task)
        execute(db, statement)
        with pytest.raises(ConnectException, match=f"{message}.*recopy NAME public.t`"):
            task.take(1)
    execute(db, "DELETE FROM t", "INSERT INTO t VALUES (2, 2)", "INSERT INTO u VALUES (3)")
    recopy(task, "public.t")
    with task:
        assert summary(task.take(2) + catch_up(task)) == [("truncate", None), ("create", 2), ("create", 3)]


def test_a_truncate_of_a_swapped_table_is_not_sent_before_the_next_look(db):
    task = capturing(db, *TABLE, "CREATE PUBLICATION p FOR ALL TABLES", publication="p")
    task.confirm_every(3600)
    execute(db, "DELETE FROM t")
    with task:
        task.take(1)
        execute(db, f"{SWAP}; TRUNCATE old")
        with pytest.raises(ConnectException, match="replaced by another table"):
            task.take(1)


def test_a_renamed_table_goes_on_when_it_has_its_name_back(db):
    task = capturing(db, *TABLE)
    with task:
        catch_up(task)
        execute(db, "ALTER TABLE t RENAME TO other", "UPDATE other SET n = 2")
        with pytest.raises(ConnectException, match=r"was renamed to public\.other"):
            task.take(1)
    fails(task, "was renamed to public.other")
    execute(db, "ALTER TABLE other RENAME TO t")
    assert [(record.data["n"], record.extensions["table"]) for record in task.run(1)] == [(2, "t")]
    execute(db, "DROP TABLE t")
    fails(task, "public.t was dropped")


def test_a_publication_that_was_missing_for_a_while(db, caplog):
    task = capturing(db, *TABLE, publication="p")
    execute(db, "DROP PUBLICATION p", "DELETE FROM t", "CREATE PUBLICATION p FOR TABLE t")
    if version(db) < 18:
        fails(task, "did not exist.*--all")
    else:
        with task:
            catch_up(task)
        assert "place in the publication p" in caplog.text
    recopy(task)
    task.snapshot()
    execute(db, TABLE[1])
    assert summary(task.run(1)) == [("create", 1)]
