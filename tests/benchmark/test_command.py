"""`oms bench run` and `openmessaging.benchmark.run` on a real clock, where only counts are certain."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from functools import partial

import psutil
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from openmessaging import OMSRuntimeException
from openmessaging.benchmark import FLAT_OUT, Progress, Workload, read_result, run
from openmessaging.benchmark.drivers.null import NullDriver
from openmessaging.cli import main
from openmessaging.system.fine_clock import Clock
from openmessaging.testing.servers.oms import OMS, child_environment
from tests.benchmark.simulated import assert_balance

SHORT = """\
name: short
topics: 2
partitionsPerTopic: 3
keyDistributor: KEY_ROUND_ROBIN
messageSize: 100
subscriptionsPerTopic: 2
consumerPerSubscription: 2
producersPerTopic: 2
producerRate: 10000000
maxInFlight: 200
warmupDurationMinutes: 0
testDurationMinutes: 1
"""
QUICK = Workload(producer_rate=FLAT_OUT, max_in_flight=10, test_duration_minutes=0.001, warmup_duration_minutes=0)


def bench(folder, *arguments):
    (folder / "data").mkdir()
    command = [*OMS, "bench", "run", "--folder", "data", *arguments]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    pipes["preexec_fn"] = partial(signal.signal, signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
    return subprocess.Popen(command, cwd=folder, env=child_environment(), **pipes)


def test_one_command_starts_the_servers_and_writes_the_results(tmp_path) -> None:
    (tmp_path / "short.yaml").write_text(SHORT + "fsync: true\n")
    process = bench(tmp_path, "short.yaml", "--on", "embedded,oms", "--time-scale", "0.005", "--output", "out")
    out, err = process.communicate()
    assert process.returncode == 0, out + err
    assert "the generator alone does" in err
    assert "run 2 of 2: short on oms" in err
    assert "short on oms (synced, 1 copy)" in out
    assert "publish rate to the first" in out
    assert out.endswith(f"report: {os.path.join('out', 'report.html')}\n")
    assert "warning: short.yaml: fsync is unknown and has no effect" in out
    embedded, served = map(read_result, sorted((tmp_path / "out").glob("short-*.json")))
    for result in (embedded, served):
        counts, details = result.details.counts, result.details
        assert counts.received == 2 * counts.sent > 0
        assert (counts.lost, counts.doubled, counts.reordered) == (0, 0, 0)
        assert details.workers[0].host.cores
        assert details.disk.sync_p99_ms >= details.disk.sync_p50_ms
        assert details.cpu.client_per_million > 0
        assert details.ceiling.keys() == {100, 1024}
        assert details.loop_lag.max > 0
    assert served.details.cpu.server_per_million is not None
    assert embedded.details.digest != served.details.digest
    assert os.listdir(tmp_path / "data") == []


@pytest.mark.slow
def test_a_failed_run_ends_with_1_and_the_others_still_run(tmp_path) -> None:
    (tmp_path / "short.yaml").write_text(SHORT)
    (tmp_path / "refusing.py").write_text(
        "from openmessaging.benchmark.drivers.null import NullDriver\n"
        "class Refusing(NullDriver):\n"
        "    async def open(self): print('knocking'); raise ConnectionRefusedError('nobody home')\n"
    )
    process = bench(tmp_path, "short.yaml", "--on", "refusing:Refusing,null", "--time-scale", "0.002", "--json")
    out, err = process.communicate()
    assert process.returncode == 1
    assert "FAILED: the driver could not connect: ConnectionRefusedError nobody home" in err
    assert [bool(each["oms"]["problems"]) for each in json.loads(out)] == [True, False]


@pytest.mark.slow
@pytest.mark.parametrize("number", [each for each in signal.Signals if each.name in ("SIGINT", "SIGTERM", "SIGHUP")])
def test_an_interrupted_run_leaves_its_result_and_no_server(tmp_path, number) -> None:
    (tmp_path / "short.yaml").write_text(SHORT)
    with bench(tmp_path, "short.yaml", "--on", "oms", "--rate", "100", "--repeats", "2") as process:
        assert any("measuring" in line for line in process.stderr)
        children = psutil.Process(process.pid).children(recursive=True)
        process.send_signal(number)
        process.communicate()
    assert process.returncode == 130
    (result,) = map(read_result, (tmp_path / "bench-results").glob("short-*.json"))
    assert result.problems[0] == "interrupted"
    assert "interrupted" in (tmp_path / "bench-results" / "report.html").read_text("utf-8")
    assert result.periods
    assert children
    assert not [child for child in children if child.is_running()]
    assert os.listdir(tmp_path / "data") == []


@pytest.mark.slow
def test_a_server_that_dies_fails_its_run_and_is_started_again_for_the_next() -> None:
    class Killing(Progress):
        killed = False

        def status(self, status):
            if status.phase == "measuring" and not self.killed:
                self.killed = True
                (server,) = [
                    each
                    for each in psutil.Process().children()
                    if "serve" in each.cmdline() and "oms-bench-" in each.cwd()
                ]
                server.kill()

    workload = Workload(producer_rate=FLAT_OUT, max_in_flight=10, test_duration_minutes=0.01, warmup_duration_minutes=0)
    first, second = run(workload, "oms", repeats=2, progress=Killing())
    assert first.problems[0].startswith("the server ended with -9")
    assert_balance(first)
    assert second.problems == []


def test_the_ceiling_is_measured_as_each_workload_sends() -> None:
    notes = []

    class Noting(Progress):
        note = staticmethod(notes.append)

    run([QUICK, replace(QUICK, batch_size=1, subscriptions_per_topic=0), QUICK], "null", progress=Noting())
    assert [each.partition("CPU second, ")[2] for each in notes] == [
        "10 in a send, 10 in flight, with a consumer",
        "1 in a send, 10 in flight",
    ]


def test_repeats_take_turns_and_have_the_same_digest(tmp_path) -> None:
    results = run(QUICK, ["null", "memory://turns"], repeats=2, output=tmp_path)
    assert [result.driver for result in results] == ["null", "memory://turns", "memory://turns", "null"]
    assert results[0].details.digest == results[3].details.digest != results[1].details.digest
    assert len(list(tmp_path.glob("*.json"))) == 4


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ({"on": "embeded"}, r"there is no system 'embeded' \(did you mean embedded\?\)"),
        ({"on": ["null", "null"]}, "two systems are named null"),
        ({"on": 5}, "5 is not a system"),
        ({"on": []}, "there is nothing to run"),
        ({"on": "missing.yaml"}, r"missing\.yaml: No such file"),
        ({"on": "null", "workers": 2}, "null lives in one process"),
        ({"workloads": "simpel"}, r"there is no workload simpel \(did you mean simple\?\)"),
        ({"workloads": Workload(topics=1_000_000)}, "topics: a run has at most 10,000"),
        ({"workloads": Workload(message_size=8)}, "messageSize: a body begins with 32 bytes"),
        ({"workloads": Workload(producer_rate=1, consumer_backlog_size_gb=1e6)}, "it needs 1,000,001.0 GiB"),
        ({"repeats": 0}, "repeats: 0 is not valid"),
        ({"time_scale": 0}, "the time scale must be above 0"),
        ({"time_scale": "fast"}, "the time scale must be above 0"),
        ({"sync": "later", "on": "memory://"}, "sync applies only to systems that the benchmark starts"),
        ({"folder": "/no/such/disk"}, "is not a directory"),
        ({"workloads": "redis://al:hunter2@host"}, "a URL is not a workload"),
        ({"sync": True}, "sync: True is not valid"),
        ({"output": os.devnull}, "Name a directory that you can write to"),
    ],
)
def test_what_cannot_run_is_refused_at_the_start(arguments, said) -> None:
    with pytest.raises(OMSRuntimeException, match=said):
        run(**{"workloads": QUICK, **arguments})


@pytest.mark.parametrize("option", ["--max-p99=20", "--max-p99=0ms", "--max-p99=1us", "--rate=-5", "--rate=nan"])
def test_an_unclear_option_is_refused(option) -> None:
    ran = CliRunner().invoke(main, ["bench", "run", option])
    assert ran.exit_code == 2
    assert "such as" in ran.output


def test_a_driver_cannot_end_the_command_with_success() -> None:
    class Leaving(NullDriver):
        async def open(self):
            sys.exit(0)

    with pytest.raises(OMSRuntimeException, match=r"a driver called sys\.exit"):
        run(QUICK, Leaving)


def test_the_timer_is_never_early() -> None:
    async def ring():
        clock, rung = Clock(), asyncio.Queue()
        timer = clock.timer(lambda: rung.put_nowait(clock.now()))
        timer.set(clock.now() + 3600 * 10**9)
        for wait_ns in (-5, 300_000, 2_000_000):
            timer.set(at := clock.now() + wait_ns)
            assert await rung.get() >= at
        timer.close()

    asyncio.run(ring())
