import logging
import os
import re
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from tests.app.measuring.fixture import measured_processes as measured_processes
from tests.cli.conftest import Oms
from tests.platforms import (
    TERMINATE,
    send_signal,
)
from tests.waiting import PATIENCE, until

PROGRAM = """
import openmessaging as oms

app = oms.App("oms:embedded://./store", title="shop")


@app.listener("orders")
async def cook(dish: str) -> None:
    print("cooking", dish, flush=True)
"""


def test_several_processes_on_a_store_in_memory_are_refused(oms_cli: Oms, tmp_path, monkeypatch) -> None:
    (tmp_path / "brief.py").write_text(PROGRAM.replace("oms:embedded://./store", "oms:memory:brief"))
    monkeypatch.syspath_prepend(tmp_path)
    assert "held by one process" in oms_cli("run", "brief:app", "--workers", "2", code=2).stderr
    target = "tests.app.program:app"
    assert "PORT" in oms_cli("run", target, "--health", "x", code=2).stderr
    assert "there is no module" in oms_cli("run", "tests.app.nothing:app", code=1).stderr


def test_it_runs_answers_and_stops(oms_cli: Oms, tmp_path) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM)
    process = oms_cli.popen("run", "shop:app", "--health", "0", cwd=tmp_path)
    assert process.stderr is not None
    url = next(line for line in process.stderr if "health on" in line).split()[-1]
    assert any("listener(s)" in line for line in process.stderr)
    with urllib.request.urlopen(url) as answer:
        assert answer.status == 200
    send_signal(process.pid, TERMINATE)
    _, rest = process.communicate(timeout=60)
    assert process.returncode == 0
    assert "shop has stopped" in rest
    with pytest.raises(urllib.error.URLError):
        urllib.request.urlopen(url)


CHAIN = """
import openmessaging as oms

app = oms.App("oms:embedded://./store")


@app.listener("a", sends_to="b", concurrency=2)
async def one(text: str) -> str:
    return text


@app.listener("b", sends_to="c")
async def two(text: str) -> str:
    if text == "bad":
        raise ValueError(text)
    return text
"""


def test_once_works_off_what_is_due_and_ends(oms_cli: Oms, tmp_path) -> None:
    (tmp_path / "chain.py").write_text(CHAIN)
    where = ("--url", f"oms:embedded://{tmp_path}/store")
    oms_cli("send", "a", *(["good"] * 50), "bad", *where)
    for _ in range(2):  # the second time there is nothing to do
        process = oms_cli.popen("run", "chain:app", "--once", "--quiet", cwd=tmp_path)
        assert process.communicate(timeout=60)[0] == ""
        assert process.returncode == 0
    assert oms_cli("receive", "c", "--peek", "--max", "100", *where).stdout.split() == ["good"] * 50
    assert "leave out" in oms_cli("run", "tests.app.program:app", "--once", "--reload", code=2).stderr


def test_a_wrong_name_is_refused_before_workers_start(oms_cli: Oms, tmp_path, monkeypatch) -> None:
    (tmp_path / "named.py").write_text(CHAIN)
    monkeypatch.syspath_prepend(tmp_path)
    refusal = oms_cli("run", "named:app", "--workers", "2", "--only", "one,three", code=1).stderr
    assert "'three'. Choose from: a, b, one, two" in refusal


@pytest.mark.slow
def test_workers_run_only_what_is_chosen(oms_cli: Oms, tmp_path) -> None:
    (tmp_path / "chain.py").write_text(CHAIN)
    process = oms_cli.popen("run", "chain:app", "--reload", "--only", "a,two", "--except", "one", cwd=tmp_path)
    assert process.stderr is not None
    started = next(line for line in process.stderr if "listener(s)" in line)
    send_signal(process.pid, TERMINATE)
    process.communicate(timeout=60)
    assert ": 1 listener(s)" in started


def test_the_logging_and_store_options_of_the_app_and_the_limits_apply(
    oms_cli: Oms, tmp_path, monkeypatch, capfd
) -> None:
    (tmp_path / "own.py").write_text("""
import logging
import openmessaging as oms

log = logging.getLogger("shop")
log.info("while importing")
logging.basicConfig(filename="app.log")
app = oms.App("./own", {"auto_create": False}, max_jobs=1)
app.queue("work")

@app.listener("work")
async def work(n: int) -> None:
    try:
        await app.send("undeclared", 1)
    except oms.OMSDestinationException:
        log.info("limits %s %s %s", app.concurrency, app.max_jobs, app.max_memory)
""")
    monkeypatch.chdir(tmp_path)
    oms_cli("send", "work", "1", "--url", "./own")
    oms_cli("run", "own:app", "--once", "--concurrency=3", "--max-jobs=7", "--max-memory=0.5GiB")
    assert f"limits 3 7 {1 << 29}" in (tmp_path / "app.log").read_text()
    assert capfd.readouterr().err.endswith(" INFO while importing\n")


@pytest.mark.parametrize("size", ["500", "", "much", "-1GB", "5iB"])
def test_a_wrong_size_is_refused(oms_cli: Oms, size: str) -> None:
    assert "500MB" in oms_cli("run", "none:app", f"--max-memory={size}", code=2).stderr


def test_health_is_answered_for_all_workers(oms_cli: Oms, tmp_path, monkeypatch, caplog) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM)
    monkeypatch.chdir(tmp_path)
    caplog.set_level(logging.INFO, "openmessaging.app")

    def probe() -> list[int]:
        url = until(lambda: re.search(r"http://[\d.:]+", caplog.text))[0]
        try:
            with httpx.Client(base_url=url, timeout=PATIENCE, trust_env=False) as client:
                assert client.get("/health/live").is_success
                until(lambda: client.get("/health/ready").is_success)
                return [client.get(path).status_code for path in ("/metrics", "/docs", "/asyncapi.json", "/other")]
        finally:
            send_signal(os.getpid(), TERMINATE)

    with ThreadPoolExecutor() as pool:
        found = pool.submit(probe)
        oms_cli("run", "shop:app", "--workers=2", "--health=0")
    assert found.result() == [200, 200, 200, 404]


def test_the_garbage_of_an_app_is_collected_although_it_was_made_during_its_import(oms_cli: Oms, tmp_path) -> None:
    (tmp_path / "cyclic.py").write_text("""
import contextlib, gc, weakref
import openmessaging as oms

class Model:
    def __init__(self):
        self.itself = self

models = [Model()]

@contextlib.asynccontextmanager
async def replace_model(app):
    old = weakref.ref(models.pop())
    gc.collect()
    print(gc.isenabled(), old())
    yield

app = oms.App("./store", lifespan=replace_model)
app.task(name="nothing", run_in="thread")(lambda: None)
""")
    process = oms_cli.popen("run", "cyclic:app", "--once", "--quiet", cwd=tmp_path)
    assert process.communicate(timeout=60)[0].split() == ["True", "None"]
