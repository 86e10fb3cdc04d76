"""Real files, sockets and threads. Where several nodes run, an election may happen at any moment."""

import json
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
import trustme

from openmessaging import OMSRuntimeException
from openmessaging.ledger import Ledger
from openmessaging.ledger.config import ClusterConfig, split_address
from openmessaging.ledger.node import Node
from openmessaging.storage.interface import StoredEntry
from openmessaging.system.disk import SystemDisk
from openmessaging.testing.servers import free_port
from tests.ledger.test_replica import refused
from tests.waiting import until

PATIENCE = 120


class Nodes:
    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.addresses = {node: f"127.0.0.1:{free_port()}" for node in "abc"}
        self.running: dict[str, Ledger] = {}
        self._directory, self._stack = directory, stack

    def start(self, node: str, peers: str = "abc", **options: Any) -> Ledger:
        ledger = Ledger(self._directory / node, node, {peer: self.addresses[peer] for peer in peers}, **options)
        self.running[node] = self._stack.enter_context(ledger)
        return ledger

    def alone(self, **options: Any) -> Ledger:
        ledger = self.start("a", "a", **options)
        ledger.wait_for_leader(PATIENCE)
        return ledger

    def on_leader(self, call: Callable[[Ledger], Any]) -> Any:
        def attempt() -> list[Any]:
            for ledger in self.running.values():
                try:
                    return [call(ledger)]
                except OMSRuntimeException as failure:
                    if not failure.retryable:
                        raise
            return []

        return until(attempt, seconds=PATIENCE)[0]


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    before = set(threading.enumerate())
    with ExitStack() as stack:
        yield Nodes(tmp_path, stack)
    assert not [
        each for each in set(threading.enumerate()) - before if "-peer-" in each.name or "-ledger-" in each.name
    ]


class Sizes:
    def __init__(self) -> None:
        self.sizes: list[int] = []
        self.restored = False

    def apply(self, entry: StoredEntry) -> int:
        if entry.body == b"poison":
            raise ValueError("poison")
        self.sizes.append(len(entry.body))
        return len(self.sizes)

    def snapshot(self) -> bytes:
        return json.dumps(self.sizes).encode()

    def restore(self, state: bytes) -> None:
        self.sizes, self.restored = json.loads(state), True


def contexts(authority: trustme.CA) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.issue_cert("127.0.0.1").configure_cert(server)
    authority.configure_trust(client)
    return server, client


@pytest.mark.parametrize(
    ("tls", "mib"),
    [(False, 3), (True, 3), pytest.param(True, 64, marks=pytest.mark.soak)],
    ids=["tcp", "tls", "largest"],
)
def test_three_nodes_replicate_and_outlive_their_leader(nodes: Nodes, tls: bool, mib: int) -> None:
    options = {"secret": "shared", "tls": contexts(trustme.CA())} if tls else {}
    for node in "abc":
        nodes.start(node, **options)
    large = bytes(range(256)) * (mib << 12)
    first = nodes.on_leader(lambda ledger: ledger.append(large))
    nodes.on_leader(lambda ledger: ledger.transfer("a"))
    nodes.running["a"].close()
    second = nodes.on_leader(lambda ledger: ledger.append(b""))
    assert nodes.on_leader(Ledger.read_index) >= second
    nodes.start("a", **options)
    for ledger in nodes.running.values():
        assert next(ledger.follow(second, PATIENCE)).body == b""
        assert ledger.get(first).body == large


def test_an_entry_without_a_majority_is_neither_acknowledged_nor_readable(nodes: Nodes) -> None:
    a, b = nodes.alone(), nodes.start("b", "ab")
    nodes.on_leader(lambda ledger: ledger.add("b", nodes.addresses["b"]))
    b.close()
    with refused("150[34]"):
        a.append(b"doubtful")
    assert list(a.entries()) == []
    with refused("1418.*has committed up to"):
        a.get(a.commit_index + 1)


def test_concurrent_appends_get_their_own_indexes(nodes: Nodes) -> None:
    ledger, bodies = nodes.alone(), [b"%d" % number for number in range(100)]
    with ThreadPoolExecutor(8) as pool:
        indexes = list(pool.map(ledger.append, bodies))
    indexes += ledger.append_batch(bodies)
    assert [ledger.get(index).body for index in indexes] == bodies * 2
    assert not ledger.append_batch([])
    assert len(list(ledger.follow(timeout=0))) == 200


def test_closing_ends_a_reader_and_refuses_calls(nodes: Nodes) -> None:
    ledger = nodes.alone()
    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(list, ledger.follow(1))
        ledger.close()
    assert reading.result() == []
    for call in (lambda: ledger.append(b""), ledger.entries, ledger.read_index, ledger.wait_for_leader):
        with refused("1503.*closed"):
            call()


def test_a_new_node_and_a_restarted_one_begin_from_a_snapshot(nodes: Nodes) -> None:
    ledger, sizes = nodes.alone(machine=Sizes(), snapshot_every=1), [5 << 20, 5 << 20, 1, 2, 3]
    assert [ledger.execute(bytes(size), PATIENCE) for size in sizes] == [1, 2, 3, 4, 5]
    assert ledger.status().first_index > 0
    ledger.close()
    with refused("1418.*state machine's snapshot"):
        nodes.alone()
    old, new = Sizes(), Sizes()
    nodes.alone(machine=old).read_index(PATIENCE)
    assert (old.sizes, old.restored) == (sizes, True)
    added = nodes.start("b", "ab", machine=new)
    nodes.on_leader(lambda ledger: ledger.add("b", nodes.addresses["b"]))
    until(lambda: new.sizes == sizes)
    assert added.status().snapshots_installed


def test_a_log_without_a_state_machine_is_trimmed_by_its_owner(nodes: Nodes) -> None:
    ledger = nodes.alone()
    first, second = ledger.append_batch([bytes(5 << 20)] * 2)
    ledger.drop_before(second)
    with refused("1418"):
        ledger.get(first)
    ledger.close()
    with refused("1501.*neither entry 0"):
        nodes.alone(machine=Sizes())
    assert next(nodes.alone().follow(timeout=PATIENCE)).index == second


def test_a_state_machine_that_raises_stops_its_node(nodes: Nodes) -> None:
    ledger = nodes.alone(machine=Sizes())
    with refused("1504.*is committed"):
        ledger.execute(b"poison", PATIENCE)
    with refused("1503.*ValueError"):
        ledger.append(b"")


@pytest.mark.parametrize("mistake", ["secrets differ", "leads to node b of 'other'", "CERTIFICATE_VERIFY_FAILED"])
def test_a_node_says_why_it_has_no_peer(nodes: Nodes, mistake: str) -> None:
    ours = {"secret": "one", "tls": contexts(trustme.CA()), "election_timeout": 0.1}
    theirs = {"s": {"secret": "two"}, "l": {"name": "other"}, "C": {"tls": contexts(trustme.CA())}}[mistake[0]]
    nodes.start("b", "ab", **ours | theirs)
    ledger = nodes.start("a", "ab", **ours)
    until(lambda: ledger.status().problem, lambda problem: mistake in problem)
    with refused("1410.*needs all of a, b"):
        ledger.wait_for_leader(0)


def test_a_nodes_own_addresses_win_over_those_in_the_log(nodes: Nodes) -> None:
    for _ in range(2):
        nodes.addresses = {node: f"127.0.0.1:{free_port()}" for node in "ab"}
        with nodes.start("a", "ab"), nodes.start("b", "ab"):
            nodes.on_leader(lambda ledger: ledger.append(b"moved"))


def test_another_protocol_on_the_port_is_disconnected(nodes: Nodes) -> None:
    ledger = nodes.alone()
    with socket.create_connection(split_address(nodes.addresses["a"]), PATIENCE) as client, suppress(ConnectionError):
        client.sendall(b"GET / HTTP/1.1\r\n\r\n")
        assert client.recv(1) == b""
    ledger.append(b"unharmed")


def test_mistakes_are_named(nodes: Nodes, tmp_path: Path) -> None:
    ledger = nodes.alone()
    mistakes = {
        "must be bytes": lambda: ledger.append_batch([b"fine", "text"]),
        "1413": lambda: ledger.append(bytes((64 << 20) + 1)),
        "1413.*limit is 50,000": lambda: ledger.append_batch([b""] * 50_001),
        "no state machine": lambda: ledger.execute(b""),
        "marks an election": lambda: ledger.get(ledger.read_index(PATIENCE)),
        "last voter": lambda: ledger.remove("a"),
        "not a peer address": lambda: ledger.add("b", "nowhere"),
        "in use": nodes.alone,
        "cannot listen": lambda: nodes.start("b", listen=nodes.addresses["a"]),
        "not among the peers": lambda: nodes.start("b", "a"),
        "without a secret": lambda: nodes.start("b", listen="0.0.0.0:0"),
        "not positive": lambda: nodes.start("b", election_timeout=0),
        "name: 17 .int. cannot be stored": lambda: nodes.start("b", name=17),
        "details: .* cannot be stored": lambda: ledger._replica.add("b", nodes.addresses["b"], {"port": 80}),
        "not a node id": lambda: Ledger(tmp_path / "b", 1, {1: "127.0.0.1:0"}),
    }
    for message, mistake in mistakes.items():
        with refused(message):
            mistake()
    assert list(ledger.entries()) == []


def test_a_node_answers_while_its_vote_hangs_on_the_disk(tmp_path: Path) -> None:
    hanging, released = threading.Event(), threading.Event()

    class Hanging(SystemDisk):
        def rename(self, source: str, target: str) -> None:
            if target.endswith("MEMBER"):
                hanging.set()
                released.wait(PATIENCE)
            super().rename(source, target)

    node = Node(ClusterConfig("test", {"a": "127.0.0.1:0"}), "a", str(tmp_path), disk=Hanging())
    try:
        assert hanging.wait(PATIENCE)
        assert node.replica.status().leader is None
    finally:
        released.set()
        node.close()
