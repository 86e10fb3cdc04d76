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


@pytest.mark.parametrize("is_declared_late", [False, True])
async def test_a_fork_cannot_use_a_connection_of_its_worker(app, port, caplog, is_declared_late):
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:

        def declare():
            return ask(connection), app.task(lambda: ask(connection), name="ask")

        app.task(lambda: None, name="other")
        declared = None if is_declared_late else declare()
        async with app:
            of_worker, task = declared or declare()
            job = await ended(task)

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
import os, socket, sqlite3, subprocess, sys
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
    work.enqueue()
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

    def run(tail, arguments=OMS_RUN):
        (tmp_path / "shop.py").write_text(PROGRAM.format(port=port) + tail)
        subprocess.run([sys.executable, "shop.py"], cwd=tmp_path, env={**os.environ, "ENQUEUE": ""}, check=True)

        command = [sys.executable, *arguments]
        worker = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert worker.returncode == 0, worker.stderr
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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("preparation", "expected"),
    [
        ("", ["imported"] * 2),
        ("settings = 1", []),
        ("app.concurrency = 1", ["forked"] * 2),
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
    jobs, log = run(TCP + script, ["shop.py"])

    assert jobs == expected
    assert "a connection to 127.0.0.1" in log
