"""Which connections a function's code leads to."""

import socket
import sys
from types import ModuleType

import pytest

from openmessaging.app.run.pool import reach
from openmessaging.system.descriptors import Descriptor

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="children are forks only on Linux")
PRELUDE = """
import contextlib, functools, socket, threading, types, urllib3
import openmessaging as oms

app = oms.App("memory://never-opened")

class Repository:
    def __init__(self, connection):
        self.connection = connection
    def save(self):
        self.connection.sendall(b"")
    def describe(self):
        return "a repository"
    def repair(self):
        self.connection = None

repository = Repository(db)
"""


@pytest.fixture
def search(monkeypatch):
    """Return whether the function `job` in some source may use the connection `db`, and whether it relies on it."""

    def search(source, *, in_every_call=True):
        module = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", module)
        with socket.socket() as module.db:
            exec(PRELUDE + source, vars(module))
            descriptor = Descriptor.of(module.db.fileno())
            needed = reach.relies_on([module.job], in_every_call=in_every_call)
            return descriptor in reach.may_use([module.job]), descriptor in needed

    return search


@pytest.mark.parametrize(
    "source",
    [
        "def job(): db.sendall(b'')",
        "def job(connection=db): connection.sendall(b'')",
        "def job(): repository.save()",
        "def job(): Repository(db).save()",
        "def save(where): where.save()\ndef job(): save(repository)",
        "def job():\n import shop\n shop.db.sendall(b'')",
        "app.state['main'] = db\ndef job(): app.state['main'].sendall(b'')",
        "settings = types.SimpleNamespace(main=db)\ndef job(): settings.main.sendall(b'')",
        "given = [db]\nopened = functools.cache(lambda: given.pop())\nopened()\ndef job(): opened().sendall(b'')",
        "job = functools.partial(Repository.save, repository)",
        "job = repository.save",
        "@contextlib.contextmanager\ndef using(): yield db\ndef job():\n with using() as each: each.recv(1)",
        "shards = {'east': db}\ndef job(region): shards[region].sendall(b'')",
        "@functools.cache\ndef get(): return db or socket.create_connection(())\nget()\ndef job(): get().recv(1)",
        "def opened():\n global db\n if db is None: db = socket.socket()\n return db\ndef job(): opened().recv(1)",
        "def job():\n if db: db.sendall(b'')",
        "def job(n):\n if n < 0: raise ValueError\n db.sendall(b'')",
        "def job():\n with threading.Lock(): db.sendall(b'')",
        "def job():\n try: db.sendall(b'')\n except OSError: print(); raise",
        "def job():\n try: db.sendall(b'')\n finally: print()",
        "def timed(function): return lambda: function()\n@timed\ndef job(): db.sendall(b'')",
    ],
)
def test_a_function_relies_on_a_connection_that_it_names(search, source):
    assert search(source) == (True, True)


@pytest.mark.parametrize(
    "source",
    [
        "def job(n):\n if n > 100: db.sendall(b'')",
        "def job(n):\n if n < 100: return\n repository.save()",
        "def job(n): return [db.recv(1) for _ in range(n)]",
        "def job():\n try: print()\n except OSError: db.sendall(b'')",
        "def job():\n try: db.sendall(b'')\n except OSError: pass",
        "def job():\n with contextlib.suppress(OSError): db.sendall(b'')",
        "def audit(where, n):\n if n: where.sendall(b'')\ndef job(n): audit(db, n)",
        "handlers = {'rare': lambda: db.sendall(b''), 'usual': print}\ndef job(kind): handlers[kind]()",
        "def quiet(f):\n def call():\n  try: f()\n  except OSError: pass\n return call\n@quiet\ndef job(): db.recv(1)",
    ],
)
def test_a_function_that_can_return_without_a_connection_needs_it_only_in_some_calls(search, source):
    assert search(source) == (True, False)
    assert search(source, in_every_call=False) == (True, True)


@pytest.mark.parametrize(
    "source",
    [
        "def job(): pass",
        "def job(): repository.describe()",
        "def job(order): order.db",
        "app.state['main'] = db\ndef job(): app.state['other']",
        "other = app.task(lambda: db.sendall(b''), name='other')\ndef job(): other.enqueue()",
        "class Lazy:\n def __getattribute__(self, name): raise SystemExit\nlazy = Lazy()\ndef job(): lazy.db",
    ],
)
def test_other_functions_do_not_use_it(search, source):
    assert search(source) == (False, False)


@pytest.mark.parametrize(
    "source",
    [
        "def job():\n global db\n db = db or None",
        "def job(): repository.save() or repository.repair()",
        "def job(): db.ping(reconnect=True)",
        "def job():\n global db\n if db is None or db.fileno() < 0: db = socket.socket()\n db.recv(1)",
        "@functools.cache\ndef opened(): return db\nopened()\ndef job(): opened.cache_clear(); opened().recv(1)",
        "client = urllib3.PoolManager()\nclient.hidden = [db]\ndef job(): client.request()",
    ],
)
def test_a_function_does_not_rely_on_what_may_be_opened_again(search, source):
    assert search(source) == (True, False)


@pytest.mark.parametrize(("package", "stays_closed"), [("psycopg", True), ("dbutils", False)])
def test_only_the_connections_of_known_database_drivers_stay_closed(search, package, stays_closed):
    source = f"""
Connection = type("Connection", (), dict(__module__={package!r}, cursor=print, commit=print))
connection = Connection()
connection.socket = db
def job(): connection.cursor()
"""
    assert search(source) == (True, stays_closed)
