import logging

import pytest

from tests.runtime.threads.quick import connect
from tests.server.kafka.wire import Wire
from tests.servers import memory, serving

KAFKA = {"listen": "127.0.0.1:0"}


@pytest.fixture
def served(caplog):
    with serving(memory(), kafka=KAFKA) as server:
        yield server
    ours = [each for each in caplog.get_records("call") if each.name.startswith("openmessaging")]
    assert [each.exc_text or each.message for each in ours if each.levelno >= logging.ERROR] == []


@pytest.fixture
def address(served):
    return served.node.kafka.bootstrap_servers


@pytest.fixture
def wire(address):
    """A connection to a server with the empty topic `t`."""
    with Wire(address) as connection:
        assert connection.create("t").error_code == 0
        yield connection


@pytest.fixture
def native(served):
    with connect(served.url) as access_point:
        yield access_point
