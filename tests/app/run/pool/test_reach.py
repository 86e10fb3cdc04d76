"""Which connections a function's code leads to."""

import socket
import sys
from types import ModuleType

import pytest

from openmessaging.app.run.pool import reach
from openmessaging.system.descriptors import Descriptor

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="children are forks only on Linux")
PRELUDE = """
import functools, types, urllib3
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

    def search(source):
        module = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", module)
        with socket.socket() as module.db:
            exec(PRELUDE + source, vars(module))
            descriptor = Descriptor.of(module.db.fileno())
            return descriptor in reach.may_use([module.job]), descriptor in reach.relies_on([module.job])

    return search


@pytest.mark.parametrize(
    "source",
    [
        "def job(): db.sendall(b'')",
        "def job(): return [db.recv(n) for n in range(2)]",
        "def job(connection=db): pass",
        "def job(): repository.save()",
        "def job(): Repository(db).save()",
        "def save(where): where.save()\ndef job(): save(repository)",
        "def job():\n import shop\n shop.db.sendall(b'')",
        "app.state['main'] = db\ndef job(): app.state['main'].sendall(b'')",
        "settings = types.SimpleNamespace(main=db)\ndef job(): settings.main.sendall(b'')",
        "given = [db]\nopened = functools.cache(lambda: given.pop())\nopened()\ndef job(): opened().sendall(b'')",
        "job = functools.partial(Repository.save, repository)",
        "job = repository.save",
        "import contextlib\n@contextlib.contextmanager\ndef using(): yield db\ndef job():\n with using(): pass",
    ],
)
def test_a_function_relies_on_a_connection_that_it_names(search, source):
    assert search(source) == (True, True)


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
        "client = urllib3.PoolManager()\nclient.hidden = [db]\ndef job(): client.request()",
    ],
)
def test_a_function_does_not_rely_on_what_may_be_opened_again(search, source):
    assert search(source) == (True, False)
