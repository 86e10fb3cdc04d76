"""A real server, which a test's `system` mark names, and an access point to it."""

import uuid

import pytest

import openmessaging as oms
from openmessaging.system import supervisor
from tests.drivers.workload import PATIENT
from tests.supervision.faults import InjectedError


@pytest.fixture
def server(request):
    (system,) = request.node.get_closest_marker("system").args
    if system == "artemis":
        pytest.importorskip("proton")  # It comes as source, and is built on request.
    return request.getfixturevalue(f"{system}_server")


@pytest.fixture
def mq(server):
    """An access point that is not started yet."""
    return oms.connect(server.url, server.attributes | PATIENT)


@pytest.fixture
def queue():
    return f"q-{uuid.uuid4().hex[:8]}"


@pytest.fixture(autouse=True)
def nothing_else_fails(caplog):
    """Check that neither the recovery nor the shutdown makes other background work fail."""
    yield
    reports = [record for record in caplog.get_records("call") if record.pathname == supervisor.__file__]
    assert [record.getMessage() for record in reports if record.exc_info[0] is not InjectedError] == []
