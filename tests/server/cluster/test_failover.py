"""Clients under load while real processes die, hang, stop and are replaced. Elections may happen at any time."""

import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from openmessaging import blocking as oms
from openmessaging.model.errors import OMSRuntimeException, OMSUnsupportException
from openmessaging.testing.servers import LocalCluster
from tests import released
from tests.server.cluster.nodes import PATIENT
from tests.waiting import until

pytestmark = pytest.mark.slow


def cluster_in(folder: Path) -> LocalCluster:
    (folder / "oms.toml").write_text("[store]\nsegment_bytes = 1048576\n")
    arguments = "--config", str(folder / "oms.toml")
    return LocalCluster(3, folder, http=True, settings={"election_timeout": 2.0}, arguments=arguments)


def url_of(cluster: LocalCluster, scheme: str) -> str:
    ports = (each.port if scheme == "oms" else each.http_port for each in cluster.nodes.values())
    return f"oms:{scheme}://{','.join(f'127.0.0.1:{port}' for port in ports)}/test"


@contextmanager
def load(url: str, queue: str, pause: float = 0.1) -> Iterator[Callable[[], object]]:
    """Send and consume numbers, and yield a function that waits for progress. No send may fail, each must be stored
    once and in order, and all must arrive."""
    stop, offsets, received = threading.Event(), [], set()

    def consume(message: oms.Message, _: object) -> None:
        received.add((message.offset, int(message.data)))

    def produce() -> None:
        with mq.create_producer() as producer:
            while not stop.wait(pause):
                numbers = range(len(offsets), len(offsets) + 5)
                sends = [producer.send_async(producer.create_message(queue, b"%d" % each)) for each in numbers]
                offsets.extend([each.result().offset for each in sends])

    def progress() -> None:
        goal = len(offsets) + 10
        until(lambda: producing.result() if producing.done() else len(offsets) >= goal)

    with (
        oms.connect(url, PATIENT) as mq,
        mq.create_push_consumer("g", invisible_time=2) as consumer,
        ThreadPoolExecutor(1) as pool,
    ):
        consumer.bind_queue(queue, consume)
        producing = pool.submit(produce)
        try:
            progress()
            yield progress
            progress()
        finally:
            stop.set()
        producing.result()
        assert offsets == list(range(len(offsets)))
        until(lambda: len(received) >= len(offsets))
        assert received == {(each, each) for each in offsets}


@pytest.mark.parametrize(("rounds", "pause"), [(1, 0.2), pytest.param(8, 0.0, marks=pytest.mark.soak)])
def test_clients_go_on_when_the_leader_dies_hangs_or_stops(tmp_path: Path, rounds: int, pause: float) -> None:
    with (
        cluster_in(tmp_path) as cluster,
        load(url_of(cluster, "oms"), "native", pause) as native,
        load(url_of(cluster, "http"), "http", pause) as http,
    ):
        for fault, repair in [("kill", "start"), ("pause", "resume"), ("stop", "start")] * rounds:
            leader = cluster.wait_until_whole()
            getattr(leader, fault)()
            native()
            http()
            getattr(leader, repair)()
    assert not [each for each in cluster.nodes.values() if "Traceback" in (each.folder / "log").read_text()]


def test_a_dead_node_is_replaced_under_load(tmp_path: Path) -> None:
    with cluster_in(tmp_path) as cluster, load(cluster.url, "q") as progress:
        dead = cluster.leader()
        dead.kill()

        def members() -> dict[str, str]:
            return {each.node: each.role for each in until(lambda: cluster.leader().status()).members}

        def repeat(change: Callable[[], object], done: Callable[[], bool]) -> None:
            """An election leaves the outcome of a change unknown."""
            for _ in range(5):
                with suppress(OMSRuntimeException):
                    change()
                if done():
                    return
            change()

        repeat(lambda: cluster.remove(dead), lambda: dead.id not in members())
        new = cluster.new_node().start()
        repeat(lambda: cluster.add(new), lambda: members().get(new.id) in ("follower", "leader"))
        repeat(lambda: cluster.transfer(new), lambda: cluster.leader() is new)
        progress()  # at a node that is not in the client's URL


RELEASED_CLIENT = """
import sys, time
from openmessaging import blocking as oms
from openmessaging.model.errors import OMSRuntimeException, OMSUnsupportException
for _ in range(100):  # its first connection fails during an election
    try:
        mq = oms.connect(sys.argv[1], {"OPERATION_TIMEOUT": 120_000}).__enter__()
        break
    except OMSRuntimeException:
        time.sleep(0.5)
with mq.create_producer() as producer:
    for line in sys.stdin:
        print(producer.send(producer.create_message("q", line.strip().encode())).offset, flush=True)
    with mq.create_pull_consumer("q", "g", invisible_time=5) as consumer:
        print(consumer.receive(timeout=120).data.decode())
mq.close()
"""


@pytest.mark.parametrize("scheme", ["oms", pytest.param("http", marks=pytest.mark.soak)])
def test_a_released_store_founds_a_cluster_that_the_released_client_uses(tmp_path: Path, scheme: str) -> None:
    sources = released.released()
    with closing(cluster_in(tmp_path)) as cluster:
        released.oms(sources, "send", "q", "first", "--url", f"oms:embedded://{cluster.nodes['c'].store}")
        cluster.start()
        command = [sys.executable, "-c", RELEASED_CLIENT, url_of(cluster, scheme)]
        pipe, variables = subprocess.PIPE, released.environment(sources)
        with subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, text=True) as client:
            assert client.stdout is not None
            print("second", file=client.stdin, flush=True)
            assert client.stdout.readline() == "1\n"
            cluster.wait_until_whole().kill()
            assert client.communicate("third\n")[0].split() == ["2", "first"]


@pytest.mark.soak
@pytest.mark.parametrize("scheme", ["oms", "http"])
def test_a_cluster_passes_the_conformance_kit(tmp_path: Path, scheme: str) -> None:
    with LocalCluster(3, tmp_path, http=True, settings={"election_timeout": 5.0}) as cluster:
        released.run(released.ROOT, "-m", "openmessaging.cli", "conformance", url_of(cluster, scheme), timeout=280)


def test_a_released_cluster_is_upgraded_under_load_and_pauses_no_group_until_then(tmp_path: Path) -> None:
    cluster = cluster_in(tmp_path)
    for node in cluster.nodes.values():
        node.environment = {"PYTHONPATH": str(released.released(released.SECOND)), "PYTHONSAFEPATH": "1"}

    def upgrade(node) -> None:
        node.stop()
        node.environment = {}
        node.start()
        cluster.wait_until_whole()
        progress()

    def refusals() -> list[str]:
        if cluster.leader().id == "c":
            cluster.nodes["c"].stop()  # it hands over
            cluster.nodes["c"].start()
        cluster.wait_until_whole()
        with oms.connect(cluster.url) as mq:
            with pytest.raises(OMSUnsupportException) as pausing:
                mq.resource_manager().pause_group("mails", "mailer")
            with pytest.raises(OMSUnsupportException) as limiting:
                mq.resource_manager().limit_group("mails", "mailer", "5/s")
        return [pausing.value.reason, limiting.value.reason]

    with cluster, load(cluster.url, "q") as progress:
        with oms.connect(cluster.url) as mq, mq.create_pull_consumer("mails", group="mailer"):
            progress()
        upgrade(cluster.nodes["a"])
        upgrade(cluster.nodes["b"])
        until(refusals, lambda reasons: all(each.endswith("nodes of an earlier release: c") for each in reasons))
        upgrade(cluster.nodes["c"])
        with oms.connect(cluster.url) as mq:
            assert mq.resource_manager().pause_group("mails", "mailer").paused
        cluster.wait_until_whole()
