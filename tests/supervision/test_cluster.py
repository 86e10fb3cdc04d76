"""The background work of a cluster's nodes, and of the ledger below them."""

import asyncio
import itertools
import sys
import threading
from contextlib import closing, suppress

import pytest

from openmessaging import OMSRuntimeException, blocking
from openmessaging.ledger import Ledger
from openmessaging.ledger.peers.replies import Replies
from openmessaging.server.cluster.connection import ClusterConnection
from openmessaging.testing.servers import free_port
from tests.ledger.test_ledger import Sizes
from tests.server.cluster.nodes import PATIENT, Nodes
from tests.server.http.clients import CLIENT
from tests.server.http.streams import Socket
from tests.supervision.faults import ALWAYS, InjectedError
from tests.waiting import PATIENCE, until


@pytest.fixture
def nodes(tmp_path):
    with Nodes(tmp_path) as nodes:
        nodes.start("abc")
        nodes.leader()
        yield nodes


def send(nodes):
    with blocking.connect(nodes.url, PATIENT) as mq:
        mq.send("q", b"x")


def assert_all_nodes_work(nodes):
    send(nodes)
    index = nodes[nodes.leader()].status().commit_index
    until(lambda: all(nodes[name].status().commit_index >= index for name in "abc"))
    until(lambda: nodes.verdict()["problems"], lambda problems: not problems)


@pytest.mark.parametrize("name", ["ledger-timer", "ledger-sync", "ledger-files", "apply", "cluster-leadership"])
def test_a_leader_whose_replication_fails_stops_and_another_takes_over(faults, tmp_path, name):
    with Nodes(tmp_path) as nodes:
        nodes.start("a")
        threads = set(threading.enumerate())
        nodes.start("bc")
        assert nodes.leader() == "a"
        send(nodes)

        fault = faults.inject(name, threads=threads)
        nodes["a"].ledger._sync_wanted.set()  # Two of the threads sleep while a node leads.
        nodes["a"].ledger.replica.on_change()
        fault.struck()

        until(nodes["a"].failed.is_set)
        assert "InjectedError" in nodes["a"].failure.reason
        assert CLIENT.get(f"{nodes['a'].http_url}/healthz").status_code == 503
        with blocking.connect(nodes.url, PATIENT) as mq:
            mq.send("q", b"y")
            assert mq.resource_manager().describe_queue("q").messages == 2


@pytest.mark.parametrize(("name", "at"), [("peer-in", "_deliver"), ("peer-out", "is_open"), ("peer-accept", "accept")])
def test_nodes_connect_again(faults, nodes, name, at):
    faults.inject(name, at=at).struck()

    assert_all_nodes_work(nodes)


def test_a_client_whose_admission_fails_is_disconnected_and_tries_again(faults, nodes, monkeypatch):
    admit = ClusterConnection._admit_to_cluster

    async def admit_later(*arguments):
        await asyncio.sleep(0)  # As for the check of a password.
        await admit(*arguments)

    monkeypatch.setattr(ClusterConnection, "_admit_to_cluster", admit_later)
    fault = faults.inject("client-admission", times=3)

    send(nodes)
    fault.struck(3)


def test_a_failed_link_check_is_reported_and_repeated(faults, nodes):
    fault = faults.inject("peer-check", times=ALWAYS, at="_exchange")
    until(lambda: "the check failed with InjectedError" in str(nodes.verdict()["problems"]))

    fault.stop()
    assert_all_nodes_work(nodes)


def test_the_status_shows_a_watch_that_keeps_failing(faults, nodes, monkeypatch):
    fault = faults.inject("cluster-watch", times=ALWAYS)
    fault.struck(9)
    fault.stop()
    assert "the background task cluster-watch keeps failing" in str(nodes.verdict()["problems"])

    monkeypatch.setattr("openmessaging.system.supervisor.RECOVERED_AFTER", 0)
    assert_all_nodes_work(nodes)


def test_the_lag_of_a_follower_is_still_counted(faults, nodes):
    leader, follower = nodes.leader(), nodes.follower()
    faults.inject("cluster-lag", times=3).struck(3)

    nodes.stop(follower)
    send(nodes)
    until(lambda: nodes[leader].status().lag_bytes.get(follower))


def test_a_follower_still_gives_up_a_past_leader(faults, nodes):
    follower = nodes.follower()
    assert CLIENT.get(f"{nodes[follower].http_url}/v1/queues").status_code == 200
    faults.inject("http-leader-watch").struck()

    nodes.timing.election_wait = 0.1
    nodes.transfer(follower)
    until(lambda: nodes[follower].http.forwarder._upstream is None)


@pytest.mark.parametrize("name", ["websocket-relay", "websocket-relay-send"])
def test_a_relayed_websocket_is_closed(faults, nodes, name):
    send(nodes)
    with closing(Socket(nodes.running[nodes.follower()], "/v1/queues/q/groups/g/events")) as websocket:
        websocket.next()
        faults.inject(name).struck()

        with suppress(ConnectionResetError):
            until(lambda: websocket.socket.recv(4096) == b"")


def test_a_ledger_whose_state_machine_fails_refuses_writes(faults, tmp_path):
    with Ledger(tmp_path, "a", {"a": f"127.0.0.1:{free_port()}"}, machine=Sizes()) as ledger:
        ledger.wait_for_leader(PATIENCE)
        faults.inject("ledger-apply", at="step").struck()

        assert "InjectedError" in ledger.status().problem
        with pytest.raises(OMSRuntimeException):
            ledger.append(b"x")


def test_no_call_that_fails_leaves_the_replies_locked():
    """A node could otherwise not close after its timer has failed."""
    for failing_call in range(20):
        calls = itertools.count(-failing_call)

        def on_call(_frame, event, _argument, calls=calls):
            if event == "call" and next(calls) == 0:
                raise InjectedError

        with closing(Replies(print)) as replies:
            with suppress(InjectedError):
                sys.setprofile(on_call)
                replies.read_idle(0)
                sys.setprofile(None)

            assert not replies._reading._is_owned()
