import json
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from openmessaging.cli import main, root
from openmessaging.connectors import Backlog, ConnectException, Pipeline, Record, Secret, plugins
from openmessaging.connectors.pipeline.document import to_yaml
from openmessaging.connectors.worker import run
from tests.cli.conftest import ROOT, Oms, Terminal
from tests.platforms import (
    TERMINATE,
    send_signal,
)
from tests.waiting import until

DEADLINE = 200


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path[:])
    yield
    sys.modules.pop("steps", None)


def numbers(context, *, count: int = 3):
    context.total = count
    for number in range(context.offsets.get("", 0) + 1, count + 1):
        context.done = number
        yield Record({"n": number}, offset=number)


def careless(records, *, login: Secret, address: str, fatal: bool = False):
    """A sink that repeats its credentials in its errors, as libraries do."""
    if not Path("repaired").exists():
        raise (ConnectException if fatal else ValueError)(f"refused {login!r} at {address}")


def write(file: str = "p.yaml", **keys) -> str:
    Path(file).write_text(to_yaml({"source": f"{__name__}:numbers", "sink": "stdout", **keys}))
    return file


@contextmanager
def started(oms_cli: Oms, *arguments: str) -> Iterator:
    with oms_cli.popen("connect", *arguments) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for(oms_cli: Oms, name: str, condition) -> None:
    until(lambda: next(each for each in oms_cli.json("connect", "list") if each["name"] == name), condition)


def test_the_starter_file_works_as_written(oms_cli: Oms):
    oms_cli("connect", "create", "first")
    assert "0 faults" in oms_cli("connect", "lint", "first.yaml").stdout
    assert "1 passed" in oms_cli("connect", "test", "first.yaml").stdout
    assert len(oms_cli("connect", "run", "first.yaml").stdout.splitlines()) == 5
    assert "exists" in oms_cli.error("connect", "create", "first.yaml")["reason"]


@pytest.mark.slow  # it imports the libraries of all connectors
@pytest.mark.parametrize("kind", ["source", "sink"])
def test_a_starter_file_for_every_type(oms_cli: Oms, kind):
    for name in plugins.builtins(kind):
        oms_cli("connect", "create", name, f"--{kind}", name)
        oms_cli("connect", "lint", f"{name}.yaml")
        oms_cli("connect", "test", f"{name}.yaml")


def test_a_second_run_resumes_or_starts_over(oms_cli: Oms):
    for name in ("steps.py", "steps.yaml"):
        shutil.copy(ROOT / "examples" / "connect" / name, name)
    oms_cli.env |= {"COUNT": "5", "TARGET": "one"}
    assert "5 records read, 2 filtered out" in oms_cli("connect", "run", "steps.yaml", "--from-start").stderr
    oms_cli.env["TARGET"] = "two"
    said = oms_cli("connect", "run", "steps.yaml").stderr
    assert "nothing new" in said
    assert "--from-start" in said
    oms_cli("connect", "run", "steps.yaml", "--from-start")
    assert sorted(Path("two").read_text()) == sorted(Path("one").read_text())
    oms_cli.env["COUNT"] = "7"
    assert "sink: 1 record written" in oms_cli("connect", "run", "steps.yaml").stderr


def copy(oms_cli: Oms, source: str, target: str, *options: str, code: int = 0) -> str:
    """Copy a file with a number in each line, and return the lines that the target has then."""
    sink = {"type": "file", "path": target, "format": "text", "batch": {"count": 1}}
    sink["transforms"] = [f"{__name__}:refuse_zero"]
    file = write(source={"type": "file", "path": source, "format": "jsonl"}, sink=sink)
    oms_cli("connect", "run", file, *options, code=code)
    return "".join(each.read_text().strip() for each in sorted(Path(target).glob("*.txt")))


def refuse_zero(record):
    if record.data == 0:
        raise ValueError("zero")
    return record


def test_a_new_directory_gets_exactly_the_input(oms_cli: Oms):
    Path("a").write_text("1\n2\n")
    Path("stuck").write_text("0\n9\n")
    assert copy(oms_cli, "a", "one") == copy(oms_cli, "a", "two") == "12"
    shutil.rmtree("two")
    assert copy(oms_cli, "a", "two") == "12"
    assert copy(oms_cli, "stuck", "three", code=1) == ""
    Path("a").write_text("3\n")
    assert copy(oms_cli, "a", "four") == "3"


def test_a_used_directory_gets_nothing_twice(oms_cli: Oms):
    Path("a").write_text("1\n")
    Path("b").write_text("2\n")
    assert copy(oms_cli, "a", "one") == copy(oms_cli, "a", "./one/") == "1"
    next(Path("one").glob("*.txt")).unlink()
    assert copy(oms_cli, "[ab]", "one") == "2"
    assert copy(oms_cli, "a", "two") == "1"
    assert copy(oms_cli, "b", "one", code=1) == "2"
    assert copy(oms_cli, "a", "one", "--from-start") == "21"


def test_a_run_that_another_overtakes_fails(oms_cli: Oms, monkeypatch):
    async def overtaken(mq, pipeline, **options):
        await run(mq, Pipeline.from_dict(pipeline.to_dict() | {"sink": "null"}))
        return await run(mq, pipeline, **options)

    monkeypatch.setattr("openmessaging.cli.connect.run.run", overtaken)
    Path("a").write_text("1\n")
    assert copy(oms_cli, "a", "one", code=1) == ""
    monkeypatch.setattr("openmessaging.cli.connect.run.run", run)
    assert copy(oms_cli, "a", "one") == "1"


def test_a_new_directory_keeps_an_offset_that_was_set(oms_cli: Oms):
    Path("a").write_text("not JSON\n2\n")
    assert copy(oms_cli, "a", "one", code=1) == ""
    offsets = {"source": {str(Path("a").absolute()): {"records": 1}}}
    oms_cli("connect", "offsets", "p", "--set", "-", input=json.dumps(offsets))
    assert copy(oms_cli, "a", "one") == "2"


def test_offsets_are_read_set_and_reset(oms_cli: Oms):
    oms_cli("connect", "run", write())
    assert oms_cli.json("connect", "offsets", "p")["source"] == {"": 3}
    oms_cli("connect", "offsets", "p.yaml", "--set", "-", input='{"source": {"": 2}}')
    assert json.loads(oms_cli("connect", "run", "p.yaml").stdout) == {"n": 3}
    oms_cli("connect", "offsets", "p", "--set", "-", input='{"sorce": {}}', code=2)
    oms_cli("connect", "offsets", "p", "--reset", input="n\n", code=1)
    oms_cli("connect", "offsets", "p", "--reset", "--only", "sink", "--yes")
    assert "4 were already in the queue" in oms_cli("connect", "run", "p.yaml").stderr


def test_faults_stop_everything_before_a_store_is_made(oms_cli: Oms):
    write(sink="stdot", tasks=0)
    for command in ("run", "apply", "dry-run"):
        assert oms_cli("connect", command, "p.yaml", code=1).stderr.count("p.yaml:") == 2
    faults = json.loads(oms_cli("connect", "run", "p.yaml", "--json", code=1).stderr)["error"]["faults"]
    assert [each["line"] for each in faults] == [2, 3]
    assert oms_cli.json("connect", "lint", "p.yaml", code=1) == faults
    assert not oms_cli.directory.exists()


def test_dry_run_shows_ten_records_and_writes_nothing(oms_cli: Oms, tmp_path):
    write(
        source={"type": f"{__name__}:numbers", "count": 10**9},
        transforms=[{"type": "filter", "drop": "data.n == `2`"}],
        sink={
            "type": "file",
            "path": "out",
            "format": "parquet",
            "transforms": [{"type": "value_to_key", "fields": ["n"]}],
            "fallback": {"type": "sql", "url": "sqlite:///out.db"},
        },
    )
    lines = oms_cli("connect", "dry-run", "p.yaml").stdout.splitlines()
    assert (len(lines), *lines[:2]) == (10, ' 1  {"n": 1}  key={"n": 1}', " 2  filtered out")
    assert [each.name for each in tmp_path.iterdir()] == ["p.yaml"]


def test_dry_run_knows_that_a_sink_reads_a_pattern(oms_cli: Oms):
    write(queue=["p", "to-*"], transforms=[{"type": "regex_router", "pattern": "p", "replacement": "to-p"}])
    assert list(oms_cli.json("connect", "dry-run", "p.yaml")["records"][0]["arrived"]) == ["sink"]


def test_dry_run_without_a_source_reads_the_queue(oms_cli: Oms):
    for body in ("[1]", "not JSON"):
        oms_cli("send", "p", body, "--key", "k")
    good, bad = oms_cli.json("connect", "dry-run", write(source=None), "--max", "2", code=1)["records"]
    assert good["arrived"]["sink"][0]["data"] == [1]
    assert "JSON" in bad["error"]
    assert oms_cli.json("group", "list") == []


def test_apply_shows_a_diff_and_refuses_written_secrets(oms_cli: Oms):
    first = oms_cli("connect", "apply", write(tasks=2))
    assert "p: created" in first.stdout
    assert "No worker is running" in first.stderr
    assert oms_cli("connect", "apply", "p.yaml").stdout == "p: unchanged\n"
    assert "would be changed" in oms_cli("connect", "apply", write(tasks=3), "--dry-run").stdout
    assert "-tasks: 2\n+tasks: 3\n" in oms_cli("connect", "apply", "p.yaml").stdout
    bad = write("bad.yaml", sink={"type": f"{__name__}:careless", "login": "zebra", "address": "db://me:zebra@db"})
    refused = oms_cli("connect", "apply", write("good.yaml"), bad, code=1).output
    assert refused.count("a secret is written out") == 2
    assert "zebra" not in refused
    assert [each["name"] for each in oms_cli.json("connect", "list")] == ["p"]
    oms_cli("connect", "pause", "p")
    assert "PAUSED" in oms_cli("connect", "list").stdout
    oms_cli("connect", "resume", "p.yaml")
    assert "No worker is running" in oms_cli("connect", "status", "p").stderr
    oms_cli("connect", "delete", "p", "--yes")
    assert oms_cli.error("connect", "status", "p")["code"] == 1404


def test_delete_warns_of_a_replication_slot(oms_cli: Oms):
    oms_cli("connect", "create", "p", "--source", "postgres_cdc")
    oms_cli("connect", "apply", "p.yaml")
    said = oms_cli("connect", "delete", "p", "--yes").stderr
    assert "pg_drop_replication_slot('oms_p'); DROP PUBLICATION \"oms_p\"" in " ".join(said.split())


@pytest.mark.slow
def test_no_secret_in_answers_logs_dead_letters_or_store_files(oms_cli: Oms):
    Path("key").write_text("zebra/in@file\n")
    oms_cli.env["LOGIN"] = "zebra-in-environment"
    sink = {"type": f"{__name__}:careless", "login": "${LOGIN}", "address": "db://me:${file:key}@db"}
    errors = {"tolerance": "all", "dead_letter_queue": "dead"}
    seen = []

    def call(*arguments: str, code: int = 0) -> str:
        seen.extend(oms_cli(*arguments, *form, code=code).output for form in ((), ("--json",)))
        return seen[-1]

    hidden = "refused '***' at db://me:***@db"
    assert hidden in call("connect", "run", write("literal.yaml", sink=sink | {"login": "zebra-written"}), code=1)
    call("connect", "apply", write(sink=sink, errors=errors), write("fatal.yaml", sink=sink | {"fatal": True}))
    with started(oms_cli, "worker") as worker:
        worker.stderr.readline()
        wait_for(oms_cli, "p", lambda status: sum(task["dead_letters"] for task in status["tasks"]) >= 3)
        wait_for(oms_cli, "fatal", lambda status: status["state"] == "FAILED")
        assert hidden in call("connect", "status", "fatal", code=1)
        seen.append(oms_cli.process("receive", "dead", "--peek", "--json")[0])
        assert hidden in seen[-1]
        call("connect", "offsets", "p")
        call("connect", "dry-run", "p.yaml")
        call("connect", "replay", "p", code=1)
        Path("repaired").touch()
        assert "0 left" in oms_cli("connect", "replay", "p").stdout
        assert "sink-0" in oms_cli("connect", "restart", "fatal", "--only-failed").stdout
        wait_for(oms_cli, "fatal", lambda status: status["lag"] == {"sink": 0})
        send_signal(worker.pid, TERMINATE)
        seen.append(worker.stderr.read())
        assert worker.wait(DEADLINE) == 0
    assert hidden in seen[-1]
    assert "zebra" not in "".join(seen)
    stored = b"".join(each.read_bytes() for each in oms_cli.directory.rglob("*") if each.is_file())
    assert (b"${LOGIN}" in stored, hidden.encode() in stored, b"zebra" in stored) == (True, True, False)


@pytest.mark.parametrize(("count", "number", "code"), [(None, TERMINATE, 0), (10**6, signal.SIGINT, 130)])
def test_a_signal_stops_cleanly(oms_cli: Oms, count, number, code):
    with started(oms_cli, "run", write(source={"type": "generate", "rate": 20, "count": count})) as process:
        assert process.stdout.readline()
        send_signal(process.pid, number)
        _, said = process.communicate(timeout=DEADLINE)
    assert process.returncode == code
    assert "The next run resumes" in said


@pytest.mark.parametrize("sink", ["stdout", "steps:show"])
def test_a_closed_pipe_ends_the_run(oms_cli: Oms, sink):
    Path("steps.py").write_text("def show(records): print(records, flush=True)")
    with started(oms_cli, "run", write(source={"type": "generate", "rate": 20}, sink=sink)) as process:
        assert process.stdout.readline()
        process.stdout.close()
        assert process.wait(DEADLINE) == 141
        assert "error" not in process.stderr.read()


def test_progress_on_a_terminal(oms_cli: Oms, terminal: Terminal, monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "100")
    shown = []
    with monkeypatch.context() as patch:
        patch.setattr(terminal.stream, "write", lambda text: shown.append("" + text))  # a full terminal would block
        patch.setattr(sys, "stderr", terminal.stream)
        assert root.run(main, ["connect", "run", write(sink="null"), "--url", oms_cli.url]) == 0
    assert "100%" in "".join(shown)


def test_exit_codes_of_test(oms_cli: Oms):
    oms_cli("connect", "test", write(), code=3)
    write(tests=[{"name": "wrong", "input": [{"data": 1}], "expect": [{"data": 2}]}])
    assert "p.yaml:4: wrong\n  expect[0].data: expected 2, got 1" in oms_cli("connect", "test", "p.yaml", code=1).stdout


def test_the_missing_extra_is_named(oms_cli: Oms, monkeypatch):
    monkeypatch.setitem(sys.modules, "yaml", None)
    assert "openmessaging[connect]" in oms_cli.error("connect", "create", "p")["next_step"]


def test_plugins(oms_cli: Oms):
    assert "mask_field" in oms_cli("connect", "plugins").stdout
    assert "url (text; required)" in oms_cli("connect", "plugins", "sql").stdout
    assert [each["kind"] for each in oms_cli.json("connect", "plugins", "sql")] == ["source", "sink"]
    assert "mean 'file'" in oms_cli("connect", "plugins", "files", code=2).stderr
    assert "$defs" in oms_cli.json("connect", "plugins", "--schema")


def test_translate_gives_a_file_without_faults(oms_cli: Oms):
    config = """\
connector.class=io.confluent.connect.jdbc.JdbcSinkConnector
topics=orders
connection.url=jdbc:postgresql://db.example/shop
connection.user=me
connection.password=zebra
something.else=1
"""
    result = oms_cli("connect", "translate", "-", input=config)
    assert "something.else" in result.stderr
    assert "zebra" not in result.output
    Path("p.yaml").write_text(result.stdout)
    oms_cli("connect", "lint", "p.yaml")
    assert "something.else" in oms_cli.json("connect", "translate", "-", input=config)["not_carried"]
    oms_cli("connect", "translate", "-", input="a=b", code=1)


def log_reader(context, *, log: int):
    context.skip("empty rows", 2)
    yield Record({"n": 1}, partition="log", offset=1_024)


log_reader.backlog = lambda context, *, log: Backlog(log - context.offsets["log"], 3 << 30)


def test_the_summary_counts_skipped_input_and_the_status_asks_for_the_backlog(oms_cli: Oms):
    file = write(source={"type": f"{__name__}:log_reader", "log": 3_072})
    assert "skipped empty rows: 2" in oms_cli("connect", "run", file).stderr
    shown = " ".join(oms_cli("connect", "status", file).stdout.split())
    assert "source behind 2.0 KiB of log log kept for it 3.0 GiB skipped empty rows: 2" in shown
    assert oms_cli.json("connect", "status", file)["retained_bytes"] == 3 << 30
    assert oms_cli.json("connect", "status", "p")["retained_bytes"] is None


def test_a_copy_of_csv_starts_over_with_its_column_types(oms_cli: Oms):
    Path("a.csv").write_text("id,price\n1,2.5\n")
    for target in ("one", "two"):
        oms_cli(
            "connect", "run", write(source={"type": "file", "path": "a.csv"}, sink={"type": "file", "path": target})
        )
        assert [json.loads(each.read_text()) for each in Path(target).glob("*.jsonl")] == [{"id": 1, "price": 2.5}]


def test_replay_says_why_unreadable_input_stays(oms_cli: Oms):
    Path("a.jsonl").write_text('{"n": 1}\nnonsense\n')
    file = write(source={"type": "file", "path": "a.jsonl"}, errors={"tolerance": "all"})
    assert "has to be read again" in oms_cli("connect", "run", file).stderr
    assert "1 of those left cannot be replayed" in oms_cli("connect", "replay", file, code=1).stderr


def test_the_status_of_an_applied_pipeline_imports_none_of_its_modules(oms_cli: Oms):
    # Not `steps`: once other tests have put the examples on the path, a second module of that name gets another.
    Path("applied.py").write_text("def read(context, *, size: int):\n    yield size\n")
    oms_cli("connect", "apply", write(source={"type": "applied:read", "size": 1}))
    del sys.modules["applied"]
    oms_cli("connect", "status", "p")
    assert "applied" not in sys.modules
