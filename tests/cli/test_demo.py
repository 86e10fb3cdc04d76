import json
import subprocess
import sys
from collections import Counter
from pathlib import Path

import msgspec
import pytest

from openmessaging.cli.demo import showing
from openmessaging.demo.data import Flight, read
from openmessaging.demo.job import Job, Outcome
from openmessaging.demo.report import Begun, Drained, Finished, Killed, Opened, Plan, Received, Sent, Step
from openmessaging.demo.table import FlightCounts
from tests.cli.conftest import Oms, Terminal
from tests.platforms import (
    OWN_TERMINAL,
    alive,
    press_ctrl_c,
)
from tests.waiting import PATIENCE, until


@pytest.fixture
def data(tmp_path: Path) -> str:
    path = tmp_path / "flights.json"
    path.write_bytes(msgspec.json.encode(read(None)[:1_000]))
    return str(path)


@pytest.mark.slow
def test_the_main_job(oms_cli: Oms) -> None:
    out, err = oms_cli.process("demo", "--json")
    document = json.loads(out)
    flights = read(None)
    assert (document["sent"], document["received"], document["matches_input"]) == (20_000, 20_000, True)
    assert document["late"] == sum(flight.delay > 60 for flight in flights)
    assert {name: origin["flights"] for name, origin in document["origins"].items()} == Counter(
        flight.origin for flight in flights
    )
    atlanta = [flight.delay for flight in flights if flight.origin == "ATL"]
    assert document["origins"]["ATL"]["mean_delay"] == sum(atlanta) / len(atlanta)
    for words in ("20,000 flights to the queue flights", "killed (SIGKILL)", "reopened the store"):
        assert words in err
    assert "\x1b" not in err


@pytest.mark.slow
def test_three_nodes_lose_nothing_in_five_kills_of_the_leader(oms_cli: Oms, data: str) -> None:
    result = oms_cli("demo", "--nodes", "3", "--data", data, "--json")
    document, err = json.loads(result.stdout), result.stderr
    assert (document["received"], document["leader_kills"], document["matches_input"]) == (1_000, 5, True)
    assert err.count("killed (SIGKILL)") == err.count("restarts and catches up") == 5


def test_the_table_and_the_store_that_stays(oms_cli: Oms, data: str) -> None:
    text = oms_cli("demo", "--data", data, "--store", str(oms_cli.directory)).stdout
    assert text.splitlines()[0].split()[:5] == ["origin", "flights", "in", "file", "mean"]
    assert "all" in text
    assert "DIFFERS" not in text
    assert "What was consumed equals the file" in text
    queues = {queue["name"]: queue["messages"] for queue in oms_cli.json("queue", "list")}
    assert queues["default://flights"] == 1_000
    assert oms_cli("store", "verify", str(oms_cli.directory)).stdout.startswith("whole")


def test_a_difference_is_shown_and_fails(oms_cli: Oms, monkeypatch: pytest.MonkeyPatch, data: str) -> None:
    flights = read(data)
    plan = Plan("store", "flights", "late-flights", 1_000, 0, data)
    wrong = Outcome(plan, FlightCounts.of(flights), FlightCounts.of(flights[:-1]), sent=1_000, received=999)
    monkeypatch.setattr("openmessaging.demo.job.Job.run", lambda _: wrong)
    text = oms_cli("demo", "--data", data, code=1).stdout
    assert "DIFFERS" in text
    assert "What was consumed DIFFERS from the file of 1,000 flights" in text
    assert oms_cli.json("demo", "--data", data, code=1)["matches_input"] is False


def test_bad_input(oms_cli: Oms, tmp_path: Path) -> None:
    data = tmp_path / "bad.json"
    data.write_text("[\n nonsense")
    found = oms_cli.error("demo", "--data", str(data))
    assert (found["code"], "line 2" in found["reason"]) == (1400, True)
    data.write_text('[{"date": "x", "delay": "y"}]')
    found = oms_cli.error("demo", "--data", str(data))
    assert (found["code"], "flight 1, field delay" in found["reason"]) == (1418, True)
    assert oms_cli.error("demo", "--store", f"{data}/store")["code"] == 1501
    assert oms_cli.error("demo", "--store", str(tmp_path))["code"] == 1418
    assert oms_cli.error("demo", "--nodes", "3", "--store", f"{data}/store")["code"] == 1501
    assert oms_cli.error("demo", "--nodes", "3", "--store", str(tmp_path))["code"] == 1418


def test_an_interrupt_stops_the_worker_too(oms_cli: Oms, tmp_path: Path) -> None:
    process = oms_cli.popen("demo", "--store", str(tmp_path / "store"), **OWN_TERMINAL)
    assert process.stderr is not None
    worker = 0
    for line in process.stderr:
        if line.startswith("process "):
            worker = int(line.split()[1])
            break
    assert worker
    press_ctrl_c(process.pid)
    out, err = process.communicate(timeout=60)
    assert process.returncode == 130
    assert out == ""
    assert "Traceback" not in err
    until(lambda: not alive(worker))


FLIGHT = Flight("2001/01/01 00:00", 61, 100, "ATL", "LAX")
STEPS: list[Step] = [
    Begun(400, "flights", "late-flights", "a/store"),
    Opened(11, 0, 0),
    Sent(200),
    Received(1, "id", FLIGHT),
    Killed(11, 1),
    Opened(12, 200, 199),
    Received(1, "id", FLIGHT, again=True),
    Sent(200),
    Finished(),
    Drained(1),
]
SAID = [
    "400 flights to the queue flights, late ones to late-flights, store in a/store",
    "process 11 has the store: one sender, three members of the group read",
    "process 11 killed (SIGKILL) after 1 flights were received",
    "process 12 reopened the store and continues: 200 flights in the queue, 199 of them not acknowledged",
    "everything is sent, received and acknowledged; counting the late flights",
]


def test_lines_where_there_is_no_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    with showing() as show:
        for step in STEPS:
            show(step)
    out, err = capsys.readouterr()
    assert out == ""
    assert err.splitlines() == SAID


def test_bars_on_a_terminal(terminal: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", terminal.stream)
    monkeypatch.setenv("COLUMNS", "120")
    monkeypatch.setenv("TERM", "xterm")
    with showing() as show:
        for step in STEPS:
            show(step)
    shown = terminal.shown()
    assert all(text in shown for text in SAID)
    assert "400/400" in shown
    assert "1/400" in shown


def test_the_worker_ends_when_nobody_reads_its_reports(tmp_path: Path) -> None:
    plan = msgspec.json.encode(Job(str(tmp_path), None, print).outcome.plan).decode()
    with subprocess.Popen([sys.executable, "-m", "openmessaging.demo.worker", plan], stdout=subprocess.PIPE) as worker:
        try:
            assert all(worker.stdout.readline() for _ in range(5_000))  # by now the sender waits for the consumers
            worker.stdout.close()
            assert worker.wait(PATIENCE) == 1
        finally:
            worker.kill()
