"""Limits on backlogs between today's code and the clients and servers of releases."""

import pytest

import openmessaging.blocking as oms
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.errors import OMSRuntimeException
from openmessaging.model.driver.settings import BACKLOG_LIMITS
from tests.broker.stores import killed, open_client
from tests.released import FIRST, run, server, since
from tests.servers import memory, serving

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("then", since(FIRST, costly=True), indirect=True)]

OLD_CLIENT = """
import sys
import openmessaging.blocking as oms

with oms.connect(sys.argv[1]) as mq, mq.create_producer() as producer:
    manager = mq.resource_manager()
    print(manager.describe_queue("orders").messages, manager.describe_group("orders", "kitchen").lag)
    try:
        producer.send(producer.create_message("orders", b"second"))
    except Exception as failure:
        print(failure.code, "is full" in failure.reason)
"""
CHANGE_QUEUE = """
import sys
import openmessaging.blocking as oms

with oms.connect(sys.argv[1]) as mq:
    mq.resource_manager().update_queue("orders", retention_age=50)
"""


def test_an_old_server_refuses_limits_by_name(then, tmp_path):
    with server(then, tmp_path) as old, oms.connect(old.url) as mq:
        manager = mq.resource_manager()
        for setting in BACKLOG_LIMITS:
            with pytest.raises(OMSRuntimeException, match=rf"\b{setting}\b"):
                manager.create_queue("orders", **{setting: 5})
            with pytest.raises(OMSRuntimeException, match=rf"\b{setting}\b"):
                manager.create_namespace("shop", **{setting: 5})

        assert manager.list_namespaces() == {"default"}
        assert manager.describe_namespace().config == {}


def test_an_old_client_reads_the_new_answers_and_is_refused_once(then):
    with serving(memory()) as new, oms.connect(new.url) as mq:
        mq.resource_manager().create_queue("orders", max_backlog=1)
        mq.create_pull_consumer("orders", "kitchen").start()
        mq.send("orders", "first")

        assert run(then, "-c", OLD_CLIENT, new.url).split() == ["1", "1", "1502", "True"]
        assert mq.resource_manager().describe_queue("orders").backlog.refused == 1


def test_a_release_can_change_a_queue_whose_limits_were_given_as_none(then, tmp_path):
    client = open_client(tmp_path / "store")
    driver = BlockingEmbeddedDriver(client.store, lambda: None)
    driver.create_queue("default://orders", 1, {"max_backlog": None})
    driver.update_queue("default://orders", {"max_backlog_bytes": None})
    copy = killed(client, tmp_path / "store", tmp_path / "copy")  # A clean stop would hide the log behind a snapshot.
    client.close()

    run(then, "-c", CHANGE_QUEUE, f"oms:embedded://{copy}")
