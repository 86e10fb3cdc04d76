import uuid

import pytest

import openmessaging as oms
from openmessaging.runtime.bridge import bridge_loop
from openmessaging.system.loops import block_on
from openmessaging.tasks.store.emulated.store import EmulatedJobStore
from openmessaging.testing.servers.oms import OmsServer
from tests.app.conftest import django_project as django_project

JOB_TABLES = ("postgresql", "redis")


def disconnect(app):
    """Close the connection that an app has opened in order to enqueue without being started."""
    for connection in app._standalone.values():
        block_on(bridge_loop(), connection.access_point.shutdown())


@pytest.fixture
def app(each_job_store):
    return oms.App("memory://never-opened", tasks={"retry": oms.Backoff(10, 1, jitter=0, max_delivery=2)})


@pytest.fixture
def emulated_jobs(monkeypatch):
    """Use the job store of other systems on our own."""
    monkeypatch.setattr("openmessaging.tasks.client.open_store", EmulatedJobStore)


@pytest.fixture(params=["broker", "emulated"])
def each_job_store(request):
    """Run a test with the broker's job store, and again with the emulation."""
    if request.param == "emulated":
        request.getfixturevalue("emulated_jobs")
    return request.param


@pytest.fixture(scope="module")
def oms_server():
    with OmsServer() as server:
        yield server


@pytest.fixture(
    params=["directory", "oms", *(pytest.param(name, marks=pytest.mark.system(name)) for name in JOB_TABLES)]
)
def new_app(request, tmp_path):
    """Make apps that share a fresh queue, on each store that knows jobs."""
    url = str(tmp_path)
    if request.param != "directory":
        url = request.getfixturevalue(f"{request.param}_server").url
    queue = f"tasks-{uuid.uuid4().hex[:8]}"

    def make(tasks=(), **settings):
        return oms.App(url, tasks={"queue": queue, "retry": oms.Backoff(max_delivery=1), **dict(tasks)}, **settings)

    make.queue = queue
    return make
