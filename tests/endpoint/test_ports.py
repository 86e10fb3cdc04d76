"""Sockets that never finish their TLS handshake are limited, and keep no probe out."""

import select
import socket
from contextlib import ExitStack

import httpx
import pytest

from openmessaging.endpoint.native.settings import Limits
from openmessaging.endpoint.process_limits import SocketBudget
from openmessaging.testing.servers import free_port
from tests.endpoint.security.test_tls import ABRUPT, Files
from tests.servers import memory, serving
from tests.waiting import ENDLESS, PATIENCE, until

LIMIT = 4
SPARE = 2
ROOM = LIMIT + 2 * SPARE


def ended(sockets):
    return select.select(sockets, [], [], 0)[0]


@pytest.mark.parametrize("protocol", ["native", "http", "kafka"])
def test_the_oldest_handshakes_make_room_for_a_probe(tmp_path, protocol):
    files = Files(tmp_path)
    kafka_port = free_port()
    sections = {
        "tls": files.section,
        "shutdown": ABRUPT,
        "http": {"listen": "127.0.0.1:0", "head": ENDLESS},
        "kafka": {"listen": f"127.0.0.1:{kafka_port}"},
    }

    with serving(memory(), limits=Limits(handshake=ENDLESS), **sections) as server, ExitStack() as stack:
        server.node.sockets.limit = LIMIT
        server.node.sockets.spare = SPARE
        port = {"native": server.port, "http": server.node.http.port, "kafka": kafka_port}[protocol]

        silent = [stack.enter_context(socket.create_connection(("127.0.0.1", port), PATIENCE)) for _ in range(30)]
        until(lambda: ended(silent) == silent[:-ROOM])

        assert httpx.get(f"{server.http}/healthz", verify=files.client(), timeout=PATIENCE).status_code == 200


def test_handshakes_give_way_to_clients_that_take_the_free_slots():
    budget = SocketBudget(2 * LIMIT)
    with ExitStack() as stack:
        clients = []
        for _ in range(ROOM):
            client, accepted = map(stack.enter_context, socket.socketpair())
            stack.enter_context(budget.handshake(accepted))
            clients.append(client)
        assert not ended(clients)

        assert all(budget.enter() for _ in range(LIMIT))
        until(lambda: ended(clients) == clients[:LIMIT])
