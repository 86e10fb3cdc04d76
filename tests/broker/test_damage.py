"""Damage in one message costs that message alone, whoever reads the queue, and is told once with its place."""

import logging
from pathlib import Path

import pytest

from openmessaging.broker.stored import UNREADABLE_MS
from openmessaging.model.message import Record
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.routes.harness import add, route, work
from tests.broker.stores import QUEUE, Client, open_client, records

WHOLE = ["0", "1", "3", "4"]


@pytest.fixture
def clock() -> SimulatedClock:
    return SimulatedClock()


@pytest.fixture
def client(tmp_path: Path, clock: SimulatedClock) -> Client:
    """Five messages, of which the third is damaged on the disk."""
    client = open_client(tmp_path, clock=clock)
    for at in range(5):
        client.send(Record(b"body-%d" % at, str(at % 2), {"n": at}))
    client.close()
    for path in (tmp_path / "log").iterdir():
        content = bytearray(path.read_bytes())
        if (at := content.find(b"body-2")) >= 0:
            content[at] ^= 1
            path.write_bytes(content)
    return open_client(tmp_path, clock=clock)


def numbers(deliveries: list) -> list[str]:
    return [record.data.decode()[5:] for record in records(deliveries)]


def told(caplog: pytest.LogCaptureFixture) -> int:
    found = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    assert all("offset 2 cannot be read and is left out" in text for text in found)
    return len(found)


@pytest.mark.parametrize("settings", [{}, {"order": "key"}, {"filter": "n >= 0"}], ids=str)
def test_a_group_gets_the_others(client: Client, clock: SimulatedClock, caplog, settings) -> None:
    group = client.join(**settings)
    found: list[str] = []
    for _ in range(4):
        deliveries = client.fetch(group, 2)
        found += numbers(deliveries)
        for delivery in deliveries:
            client.ack(group, delivery)
    assert sorted(found) == WHOLE
    info = client.admin.describe_group(QUEUE, "g")
    assert (info.lag, info.in_flight) == (1, 0), "it is kept, and holds up nobody"
    clock.advance(UNREADABLE_MS / 1000 + 1)
    assert client.fetch(group) == []
    assert told(caplog) == 1


def test_who_reads_by_position_goes_past_it(client: Client, caplog) -> None:
    browse = client.admin.browse
    assert numbers(browse(QUEUE, 0, 0, 10, None)) == WHOLE
    assert numbers(browse(QUEUE, 0, 2, 1, None)) == ["3"]
    before = client.admin.read_before(QUEUE, 0, 3)
    assert before is not None
    assert numbers([before]) == ["1"]
    assert told(caplog) == 1


def test_a_copy_leaves_it_out(client: Client, caplog) -> None:
    copy = client.admin.begin_copy("c", QUEUE, "default://copy", [(0, 5)], False)
    while copy.left:
        copy = client.admin.advance_copy("c", 1)
    assert numbers(client.admin.browse("default://copy", 0, 0, 10, None)) == WHOLE
    assert told(caplog) == 1


def test_a_route_passes_the_others_on(client: Client, caplog) -> None:
    add(client, route("r", "orders", "out"), "earliest")
    work(client)
    assert numbers(client.admin.browse("default://out", 0, 0, 10, None)) == WHOLE
    assert client.admin.describe_route("default://r").lag == 1
    assert told(caplog) == 1
