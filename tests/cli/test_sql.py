import csv
import io
import subprocess
import sys

import pyarrow.parquet

from openmessaging.cli.output import print_table
from tests.cli.conftest import Oms

QUERY = "select origin, sum(delay) as delay, list(delay order by delay) as each from flights group by 1 order by 1"
ROWS = [{"origin": "LAX", "delay": 2001, "each": [2001]}, {"origin": "SFO", "delay": 3, "each": [1, 2]}]


def fill(oms_cli: Oms) -> None:
    bodies = ('{"origin": "SFO", "delay": 1}', '{"origin": "SFO", "delay": 2}', '{"origin": "LAX", "delay": 2001}')
    oms_cli("send", "flights", *bodies)


def test_each_format_has_the_same_rows(oms_cli: Oms, tmp_path) -> None:
    fill(oms_cli)
    assert oms_cli("sql", QUERY).stdout == "origin  delay  each\nLAX      2001  [2001]\nSFO         3  [1,2]\n"
    assert oms_cli.lines("sql", "-", input=QUERY) == ROWS
    rows = list(csv.reader(io.StringIO(oms_cli("sql", QUERY, "--csv").stdout)))
    assert rows == [["origin", "delay", "each"], ["LAX", "2001", "[2001]"], ["SFO", "3", "[1,2]"]]
    file = tmp_path / "out.parquet"
    assert oms_cli.json("sql", QUERY, "-o", str(file)) == {"file": str(file), "rows": 2, "skipped": 0}
    assert pyarrow.parquet.read_table(file).to_pylist() == ROWS
    assert oms_cli("sql", QUERY, "-o", str(file)).stdout == f"2 rows written to {file}\n"
    assert oms_cli("sql", "select 1", "-o", str(file)).stdout == f"1 row written to {file}\n"


def test_a_long_table_says_that_it_is_cut(oms_cli: Oms) -> None:
    fill(oms_cli)
    result = oms_cli("sql", "from range(5000)")
    assert len(result.stdout.splitlines()) == 1001
    assert "only the first 1,000 rows" in result.stderr


def test_an_unreadable_body_leaves_the_old_file_or_is_counted(oms_cli: Oms, tmp_path) -> None:
    fill(oms_cli)
    oms_cli("send", "flights", "{")
    file = tmp_path / "out" / "all.csv"
    file.parent.mkdir()
    file.write_text("old")
    assert "offset 3" in oms_cli.error("sql", "from flights", "-o", str(file))["reason"]
    assert [each.read_text() for each in file.parent.iterdir()] == ["old"]
    assert "skipped 1 unreadable" in oms_cli("sql", "from flights", "-o", str(file), "--skip-unreadable").stderr
    assert len(file.read_text().splitlines()) == 4


def test_wrong_use(oms_cli: Oms, tmp_path) -> None:
    fill(oms_cli)
    assert oms_cli.error("sql", "from nothing")["code"] == 1404
    assert oms_cli.error("sql", "select 1", "--memory-limit", "much")["code"] == 1418
    assert oms_cli.error("sql", "select 1", "-o", str(tmp_path / "missing" / "a.csv"))["code"] == 1418
    oms_cli("sql", "select 1", "-o", "a.xlsx", code=2)
    oms_cli("sql", "select 1", "--csv", "--json", code=2)


def test_ctrl_c_ends_a_query_that_is_computing(oms_cli: Oms) -> None:
    fill(oms_cli)
    program = """
import signal, sys, threading
import openmessaging.blocking as oms
from openmessaging.streaming import sql
signal.signal(signal.SIGINT, signal.default_int_handler)
main = threading.get_ident()
interrupt = signal.raise_signal if sys.platform == "win32" else lambda number: signal.pthread_kill(main, number)
endless = "select sum(hash(delay, a.range, b.range)) from flights, range(1_000_000_000) a, range(1_000_000) b"
with oms.connect(sys.argv[1]) as mq:
    try:
        sql(mq, endless, progress=lambda _: interrupt(signal.SIGINT))
    except KeyboardInterrupt:
        print("interrupted")
"""
    done = subprocess.run([sys.executable, "-c", program, oms_cli.url], capture_output=True, text=True, timeout=120)
    assert (done.stdout, done.stderr) == ("interrupted\n", "")


def test_a_terminal_shows_the_names_of_columns_as_they_are(capsys, monkeypatch) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    print_table(["items[i][/x]\a"], [["1"]])
    assert r"items[i][/x]\x07" in capsys.readouterr().out
