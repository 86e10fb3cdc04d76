"""Connections that are open before a worker starts its children."""

import http.client
import logging
import logging.handlers
import multiprocessing
import os
import socket
import subprocess
import sys
from contextlib import closing

import httpx
import pytest
import requests
import sqlalchemy

import openmessaging as oms
from openmessaging.app.run.pool.failures import FAILURES_TO_SUSPECT
from tests.app.run.pool.test_pool import ended, result
from tests.waiting import PATIENCE

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="children are forks only on Linux")
SERVER = """
import http.server

class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: 5\\r\\n\\r\\n%05d" % self.client_address[1])

server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
"""


@pytest.fixture(scope="module")
def port():
    """The port of a web server whose answer tells the client's connection from all others."""
    with subprocess.Popen([sys.executable, "-c", SERVER], stdout=subprocess.PIPE) as server:
        yield int(server.stdout.readline())
        server.kill()


def ask(connection):
    connection.request("GET", "/")
    return connection.getresponse().read().decode()


async def test_a_worker_whose_jobs_need_its_connection_does_not_start(app, port):
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        of_worker = ask(connection)
        app.task(lambda: ask(connection), name="ask")

        reason = f"the task ask uses a connection to 127.0.0.1 port {port}.*lifespan"
        with pytest.raises(oms.OMSRuntimeException, match=reason):
            await app.start()
        assert ask(connection) == of_worker


async def test_a_task_that_a_test_never_calls_does_not_stop_its_other_jobs(app, port, caplog):
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        ask(connection)
        app.task(lambda: ask(connection), name="ask")
        other = app.task(lambda: "done", name="other")

        async with app:
            assert await result(other) == "done"

    assert "finds it closed after the fork" in caplog.text


async def test_a_worker_starts_if_an_exception_handler_may_connect_again(app, port):
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        of_worker = ask(connection)

        def connect_again(_failure, _message):
            connection.close()
            return ask(connection)

        task = app.task(lambda: ask(connection), name="ask", on_error={OSError: connect_again})
        async with app:
            assert await result(task) != of_worker


async def test_a_rare_use_of_the_connection_keeps_no_job_from_running(app, port):
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        ask(connection)

        @app.task(retry=oms.Backoff(max_delivery=1))
        def work(is_rare: bool = False):
            return ask(connection) if is_rare else "done"

        async with app:
            for _ in range(FAILURES_TO_SUSPECT):
                assert app.health().ready
                assert (await (await work.aenqueue(True)).ajob(wait=PATIENCE)).state == "failed"

            [reason] = app.health().reasons
            assert "every job has failed in child processes, which do not have a connection to 127.0.0.1" in reason

            assert await result(work) == "done"
            await (await work.aenqueue(True)).ajob(wait=PATIENCE)
            assert app.health().ready


async def test_failed_jobs_are_not_blamed_on_a_connection_that_only_the_worker_uses(app, port):
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        ask(connection)
        app.task(lambda: ask(connection), name="ask", run_in="thread")
        divide = app.task(lambda: 1 / 0, name="divide", retry=oms.Backoff(max_delivery=1))

        async with app:
            for _ in range(FAILURES_TO_SUSPECT):
                assert (await ended(divide)).state == "failed"
            assert app.health().ready


async def test_a_task_that_is_declared_late_cannot_use_a_connection_of_its_worker(app, port, caplog):
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        other = app.task(lambda: "done", name="other")
        async with app:
            of_worker = ask(connection)
            job = await ended(app.task(lambda: ask(connection), name="ask"))
            assert await result(other) == "done"

        assert job.state == "failed"
        assert f"must not share a connection to 127.0.0.1 port {port}" in caplog.text
        assert ask(connection) == of_worker


@pytest.mark.parametrize("make_session", [requests.Session, lambda: httpx.Client(trust_env=False)])
async def test_an_http_pool_connects_again_in_a_fork(app, port, caplog, make_session):
    with make_session() as session:

        @app.task
        def fetch():
            return session.get(f"http://127.0.0.1:{port}").text

        of_worker = fetch()
        async with app:
            assert await result(fetch) != of_worker
    assert f"port {port}" not in caplog.text


@pytest.mark.parametrize(("database", "tables"), [("shop.db", 0), (":memory:", 1)])
async def test_an_engine_connects_again_unless_it_is_in_memory(app, tmp_path, monkeypatch, caplog, database, tables):
    monkeypatch.chdir(tmp_path)
    engine = sqlalchemy.create_engine(f"sqlite:///{database}", poolclass=sqlalchemy.QueuePool)
    with engine.begin() as connection:
        connection.exec_driver_sql("create temp table of_worker (n)")

    @app.task
    def count_tables():
        with engine.connect() as connection:
            return connection.exec_driver_sql("select count(*) from sqlite_temp_master").scalar()

    async with app:
        assert await result(count_tables) == tables
    engine.dispose()
    assert "shop.db" not in caplog.text


async def test_a_fork_keeps_the_socket_of_a_log_handler(app):
    with socket.create_server(("127.0.0.1", 0)) as server:
        handler = logging.handlers.SysLogHandler(server.getsockname(), socktype=socket.SOCK_STREAM)

        @app.task
        def log():
            handler.handle(logging.makeLogRecord({"msg": "from the child"}))

        with closing(handler):
            async with app:
                await result(log)
        with server.accept()[0] as accepted:
            assert b"from the child" in accepted.recv(100)


async def test_a_fork_keeps_a_socket_pair_with_a_warning(app, caplog):
    ours, theirs = multiprocessing.Pipe()
    with ours, theirs:
        task = app.task(lambda: theirs.send("hello"), name="send")
        async with app:
            await result(task)

        assert ours.recv() == "hello"
        assert f"the socket pair at descriptor {theirs.fileno()}" in caplog.text


async def test_a_fork_reads_a_file_from_its_own_position(app, tmp_path):
    (tmp_path / "prices").write_text("abc")
    with (tmp_path / "prices").open("rb", buffering=0) as file:
        read = app.task(lambda: file.read(1).decode(), name="read")
        assert read() == "a"
        async with app:
            assert await result(read) == "b"
        assert read() == "b"


PROGRAM = """
import os, socket, sqlite3, subprocess, sys, threading
from contextlib import asynccontextmanager
import openmessaging as oms

importer = os.getpid()
address = ("127.0.0.1", {port})
app = oms.App("./store", concurrency=2, tasks=dict(retry=oms.Backoff(max_delivery=1)))

def use():
    pass

@app.task(name="work")
def work():
    use()
    print("imported" if importer == os.getpid() else "forked")

if "ENQUEUE" in os.environ:
    work.using(max_processing=float(os.environ["ENQUEUE"])).enqueue()
    work.enqueue()
    sys.exit()
"""
TCP = """
connection = socket.create_connection(address)
def use():
    connection.sendall(b"GET / HTTP/1.1\\r\\n\\r\\n")
    assert connection.recv(100)
"""
OMS_RUN = ("-m", "openmessaging.cli", "run", "shop:app", "--once")


@pytest.fixture
def run(tmp_path, port):
    """Run two jobs. Returns how the child of each successful one was started, and the worker's log."""

    def run(tail, arguments=OMS_RUN, *, fails=False, first_time_limit=PATIENCE):
        (tmp_path / "shop.py").write_text(PROGRAM.format(port=port) + tail)
        enqueuing = {**os.environ, "ENQUEUE": str(first_time_limit)}
        subprocess.run([sys.executable, "shop.py"], cwd=tmp_path, env=enqueuing, check=True)

        command = [sys.executable, *arguments]
        worker = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert bool(worker.returncode) is fails, worker.stderr
        return worker.stdout.split(), worker.stderr

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tail", "name"),
    [
        (TCP, "a connection to 127.0.0.1 port"),
        ("unix = socket.socket(socket.AF_UNIX); unix.connect('service')", "a connection to service"),
        ("db = sqlite3.connect('empty.db')", "empty.db"),
        ("db = sqlite3.connect('shop.db'); db.execute('create table if not exists t (n)')", "shop.db"),
        ("cat = subprocess.Popen('cat', stdin=subprocess.PIPE, stdout=subprocess.PIPE)", "pipes to a subprocess"),
    ],
    ids=["tcp", "unix", "empty sqlite", "sqlite", "subprocess"],
)
def test_children_import_an_app_that_has_a_connection(run, tmp_path, monkeypatch, tail, name):
    monkeypatch.chdir(tmp_path)
    with socket.create_server("service", family=socket.AF_UNIX):
        jobs, log = run(tail)

    assert jobs == ["imported"] * 2
    assert log.count(name) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "tail",
    [
        "db = sqlite3.connect(':memory:'); import tempfile; empty = tempfile.NamedTemporaryFile()",
        "metrics = socket.create_server(('127.0.0.1', 0))",
        "udp = socket.socket(type=socket.SOCK_DGRAM); udp.bind(('127.0.0.1', 0)); udp.connect(udp.getsockname())",
        "import multiprocessing; seen = multiprocessing.Manager().list(); use = seen.reverse; use()",
        "app.send_sync('events', 1)",
        "work.handle('opens-the-index-of-jobs').job()",
    ],
)
def test_other_apps_are_forked_without_a_warning(run, tail):
    jobs, log = run(tail)

    assert jobs == ["forked"] * 2
    assert "WARNING" not in log


@pytest.mark.slow
@pytest.mark.parametrize("only_once", ["os.mkdir('once')", "app.send_sync('events', 1)"])
def test_an_import_that_cannot_be_repeated_leads_to_forks(run, only_once):
    jobs, log = run(f"unused = socket.create_connection(address); {only_once}")

    assert jobs == ["forked"] * 2
    assert "must not share a connection" in log


METRICS = """
metrics = socket.socket(socket.AF_UNIX)
metrics.bind("\\0" + os.getcwd()[-90:])  # Like a fixed port, this fails in a second import.
metrics.listen()
"""
ALONE = (*OMS_RUN, "--concurrency", "1")
LIFESPAN = """
@asynccontextmanager
async def lifespan(app):
    {}
    yield
app.lifespan = lifespan
"""
ASYNC_TASK = """
@app.task
async def other():
    {}
"""
THREAD = """
def watch():
    threading.Event().wait()
    use()
threading.Thread(target=watch, daemon=True).start()
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "beside",
    ["", LIFESPAN.format("pass"), ASYNC_TASK.format("pass"), "app.send_sync('events', 1)"],
    ids=["alone", "lifespan", "async task", "send"],
)
def test_a_single_child_gets_the_connection_of_an_import_that_cannot_be_repeated(run, beside):
    jobs, log = run(TCP + METRICS + beside, ALONE)

    assert jobs == ["forked"] * 2
    assert "only the first child process inherits a connection" in log


@pytest.mark.slow
def test_the_worker_loses_the_connection_that_its_child_gets(run):
    hidden_use = ASYNC_TASK.format("globals()['USE'.lower()]()") + "other.enqueue()"
    jobs, log = run(TCP + METRICS + hidden_use, ALONE)

    assert jobs == ["forked"] * 2
    assert "BrokenPipeError" in log


@pytest.mark.slow
@pytest.mark.parametrize(
    ("beside", "arguments"),
    [
        ("", OMS_RUN),
        (ASYNC_TASK.format("use()"), ALONE),
        ("app.listener('events')(lambda event: use())", ALONE),
        (LIFESPAN.format("app.state['ask'] = use"), ALONE),
        (THREAD, ALONE),
    ],
    ids=["two children", "async task", "listener", "lifespan", "thread"],
)
def test_a_worker_refuses_to_share_a_connection_that_its_jobs_need(run, beside, arguments):
    jobs, log = run(TCP + METRICS + beside, arguments, fails=True)

    assert jobs == []
    assert "the task work uses a connection to 127.0.0.1" in log
    assert "Traceback" not in log


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [OMS_RUN, ALONE], ids=["two children", "one child"])
def test_the_worker_keeps_a_connection_that_no_child_needs(run, arguments):
    in_worker = ASYNC_TASK.format("connection.sendall(b'GET / HTTP/1.1\\r\\n\\r\\n'); print('asked')")
    jobs, _ = run(f"connection = socket.create_connection(address){METRICS}{in_worker}other.enqueue()", arguments)

    assert sorted(jobs) == ["asked", "forked", "forked"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "tail",
    [
        LIFESPAN.format("global connection; connection.close(); connection = socket.create_connection(address)"),
        "app.task(use, name='elsewhere', queue='others'); use = lambda: None",
    ],
    ids=["opened again", "other queue"],
)
def test_a_worker_starts_if_its_own_jobs_do_not_need_the_lost_connection(run, tail):
    jobs, _ = run(TCP + METRICS + tail, (*OMS_RUN, "--only", "tasks"))

    assert jobs == ["forked"] * 2


CRASH = """
ask = use
def use():
    ask()
    if not os.path.exists("interrupted"):
        os.mkdir("interrupted")
        {}
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tail", "option", "time_limit", "done"),
    [
        ("", ("--max-jobs", "1"), PATIENCE, 2),
        (CRASH.format("os._exit(1)"), (), PATIENCE, 1),
        (CRASH.format("threading.Event().wait()"), (), 3, 1),
        ("ask = use; use = lambda: importer and ask()", ("--max-jobs", "1"), PATIENCE, 2),
    ],
    ids=["max jobs", "crash", "time limit", "use in a branch"],
)
def test_the_worker_is_replaced_with_the_child_that_had_its_connection(run, tail, option, time_limit, done):
    jobs, log = run(TCP + METRICS + tail, (*ALONE, *option), first_time_limit=time_limit)

    assert jobs == ["forked"] * done
    assert "a child process cannot be replaced" in log
    assert "BrokenPipeError" not in log


@pytest.mark.slow
@pytest.mark.parametrize(
    ("preparation", "expected"),
    [
        ("", ["imported"] * 2),
        ("settings = 1", []),
        ("app.concurrency = 1", ["forked"] * 2),
        ("app.concurrency = 1; metrics = socket.create_server(('127.0.0.1', 0))", ["forked"] * 2),
        ("app.concurrency = app.max_jobs = 1", ["forked"]),
        ("os.register_at_fork(after_in_child=reconnect)", ["forked"] * 2),
    ],
)
def test_a_script_is_imported_only_if_nothing_is_lost(run, preparation, expected):
    script = f"""
def reconnect():
    global connection
    connection.close()
    connection = socket.create_connection(address)

if __name__ == "__main__":
    {preparation}
    app.run_sync(once=True)
"""
    jobs, log = run(TCP + script, ["shop.py"], fails=len(expected) < 2)

    assert jobs == expected
    assert "a connection to 127.0.0.1" in log
