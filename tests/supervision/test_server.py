"""The background work of a single server, and how its operator learns of failures."""

import socket
from contextlib import closing

import httpx
import pytest

from openmessaging.server import jobs
from openmessaging.server.disk_watch import ProbeResponder
from openmessaging.server.http.app import Application
from openmessaging.server.kafka.messages import ListGroupsRequest
from openmessaging.system import supervisor
from tests.endpoint.security.helpers import add_user
from tests.endpoint.security.test_tls import Files
from tests.server.http.callbacks.receiver import Receiver
from tests.server.http.callbacks.test_manager import section
from tests.server.http.clients import client_of
from tests.server.http.streams import Socket
from tests.server.kafka.test_idle_groups import opened
from tests.server.kafka.wire import Wire
from tests.servers import memory, patient, serving
from tests.supervision.faults import ALWAYS
from tests.waiting import PATIENCE, calls_of, until

HTTP = {"listen": "127.0.0.1:0"}


@pytest.fixture
def server():
    with serving(memory(), timing=patient(sample=0.05), http=HTTP, callbacks=section()) as server:
        yield server


@pytest.fixture
def client(server):
    with client_of(server) as client:
        yield client


def test_work_that_keeps_failing_is_reported_until_it_recovers(faults, client, caplog, monkeypatch):
    problem = "the background task loop-lag keeps failing with InjectedError"
    faults.inject("loop-lag").struck()
    assert client.get("/readyz").status_code == 200
    assert 'oms_background_failures_total{task="loop-lag"} 1' in client.get("/metrics").text

    fault = faults.inject("loop-lag", times=ALWAYS)
    fault.struck(2)
    probe = client.get("/readyz")
    assert (probe.status_code, probe.json()["reasons"]) == (503, [problem])
    assert client.get("/v1/overview").json()["problems"] == [problem]
    assert client.get("/healthz").status_code == 200
    until(lambda: f"not ready: {problem}" in caplog.text)

    fault.stop()
    monkeypatch.setattr(supervisor, "RECOVERED_AFTER", 0)
    assert client.get("/readyz").status_code == 200


def test_the_service_managers_watchdog_is_still_fed(faults, server):
    faults.inject("loop-lag").struck()

    with calls_of(type(server.node.notifier), "alive") as alive:
        until(lambda: alive.called)


def test_the_watch_still_logs_why_the_server_is_not_ready(faults, server, caplog):
    faults.inject("disk-watch", at="sample").struck()

    server.node.lag_monitor._lags.append(2000.0)
    until(lambda: "not ready: the event loop was late" in caplog.text)


def test_the_next_probe_of_a_stalled_server_is_answered(faults):
    with socket.create_server(("127.0.0.1", 0)) as listening, closing(ProbeResponder([listening], None)) as responder:

        def probe():
            with socket.create_connection(listening.getsockname(), PATIENCE) as connection:
                connection.sendall(b"GET /healthz HTTP/1.1\r\n\r\n")
                responder.answer(PATIENCE, {})
                return connection.recv(4096)

        fault = faults.inject("probe-response", at="_response")
        assert probe() == b""
        fault.struck()
        assert probe().startswith(b"HTTP/1.1 200")


def test_a_removed_user_still_loses_access(faults, tmp_path):
    users, others = tmp_path / "users.json", tmp_path / "others.json"
    headers = {"authorization": f"Bearer {add_user(users, 'ann', '* *')}"}
    add_user(others, "somebody-else", "* *")
    with (
        serving(memory(), http=HTTP, security={"users": str(users)}) as server,
        client_of(server, headers=headers) as client,
    ):
        assert client.get("/v1/queues").status_code == 200
        faults.inject("security-watch").struck()

        others.replace(users)
        until(lambda: "ann" not in server.node.security.users.users)
        assert client.get("/v1/queues").status_code == 401


def test_rates_are_still_sampled(faults, client):
    faults.inject("rate-sampler").struck()

    before = client.get("/v1/rates").json()
    until(lambda: client.get("/v1/rates").json() != before)


def test_unused_catalogs_of_jobs_are_still_released(faults, server, monkeypatch):
    async def use_catalog():
        await server.node.jobs.catalog(server.node.driver)

    server.run(use_catalog())
    monkeypatch.setattr(jobs, "_KEEP", 0.01)
    faults.inject("job-catalog-sweep").struck()

    until(lambda: not server.node.jobs._catalogs)


def test_idle_http_connections_are_still_closed(faults):
    http = HTTP | {"head": 0.05, "idle": 0.05}
    with serving(memory(), timing=patient(sweep=0.02), http=http) as server:
        faults.inject("http-sweep").struck()

        with socket.create_connection(("127.0.0.1", httpx.URL(server.http).port), PATIENCE) as idle:
            until(lambda: idle.recv(4096) == b"")


def test_a_tls_port_still_accepts(faults, tmp_path):
    files = Files(tmp_path)
    with serving(memory(), tls=files.section, http=HTTP) as server:
        faults.inject("tls-accept", times=2).struck(2)  # The native port and that of HTTP each have one.

        assert httpx.get(f"{server.http}/healthz", verify=files.client(), timeout=PATIENCE).status_code == 200


def test_an_http2_request_is_answered_if_its_response_cannot_be_made(server, monkeypatch):
    monkeypatch.setattr(Application, "_compressed", lambda *_: 1 / 0)

    with client_of(server, http1=False, http2=True) as client:
        assert client.get("/healthz").status_code == 500


def test_a_websocket_is_closed_with_the_reason(faults, server, client):
    client.post("/v1/queues/q/messages", content=b"x")
    with closing(Socket(server, "/v1/queues/q/groups/g/events")) as websocket:
        faults.inject("websocket", at="run_duplex").struck()

        until(websocket.hear, lambda heard: heard == (1011, "the server failed"))


def test_a_callback_still_gets_its_messages(faults, client):
    with closing(Receiver()) as receiver:
        fault = faults.inject("http-callback", times=ALWAYS)
        client.put("/v1/queues/q/groups/g/callback", json={"url": receiver.url})
        fault.struck()
        fault.stop()

        client.post("/v1/queues/q/messages", content=b"posted")
        assert receiver.wait(1)[0].body == b"posted"


def test_a_kafka_client_is_disconnected_and_can_come_back(faults):
    with opened(memory()) as (server, wire):
        faults.inject("kafka-connection").struck()
        assert wire.next_frame() is None
        until(lambda: not server.node.clients())

        with Wire(server.node.kafka.bootstrap_servers) as again:
            assert "t" in again.topics()


def test_abandoned_kafka_groups_are_still_deleted(faults):
    with opened(memory(), offsets_retention=1) as (_, wire):
        wire.commit("abandoned", "t", 0)
        faults.inject("kafka-idle-groups").struck()

        until(lambda: not wire.call(ListGroupsRequest()).groups)
