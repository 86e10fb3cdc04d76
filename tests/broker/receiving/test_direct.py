"""A message that is given to those who wait for it by the call that stores it."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from openmessaging.broker.receiving import direct
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch
from openmessaging.model.timing import Timing, pack_times
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.fetches import CallbackFetch
from tests.broker.stores import QUEUE, Client, bodies, code_of, open_client, simulated


class Waiter:
    """A consumer of a group that waits; what it was given, and how often it was woken."""

    def __init__(self, client, group, loop, max_messages=10, remote=False):
        self.given, self.woken = [], 0
        self.fetch = CallbackFetch(self._wake, loop, self.given.extend, max_messages, remote)
        assert client.runner.receive(group, max_messages, 1 << 20, self.fetch, remote) == []

    def _wake(self):
        self.woken += 1


@pytest.fixture
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    made = asyncio.new_event_loop()
    yield made
    made.close()


def on_fast_disk(directory: Path, **options: Any) -> Client:
    """A store whose clock stands still, so that no sync takes long, whatever else the machine does."""
    return open_client(directory, clock=SimulatedClock(), **options)


def send(client, loop, *messages, **options):
    return direct.send(client.runner, OutgoingBatch(QUEUE, None, client.batch(*messages), **options), loop)


def test_message_and_lease_are_one_entry(tmp_path, loop):
    client = on_fast_disk(tmp_path)
    group = client.join()
    waiter = Waiter(client, group, loop)
    before = client.runner.storage.max_index()
    assert send(client, loop, "a").base_offset == 0
    assert client.runner.storage.max_index() == before + 1
    assert (bodies(waiter.given), waiter.fetch.is_waiting, waiter.woken) == (["a"], False, 0)
    (delivery,) = waiter.given
    lease = client.runner.engine.leases[delivery.lease_id]
    assert (delivery.attempt, delivery.deadline_ms, delivery.partition) == (1, lease.deadline_ms, 0)
    assert client.fetch(group) == []
    send(client, loop, "b")  # nobody waits any more
    assert client.receive(group) == ["b"]
    client.ack(group, delivery)
    assert client.admin.describe_group(QUEUE, "g").lag == 0
    client.close()


def test_a_killed_holder_remembers_what_it_gave(tmp_path, loop):
    client = on_fast_disk(tmp_path / "store", flush="interval")
    group, other = client.join(), client.join("other")
    remote = Waiter(client, group, loop, remote=True)
    Waiter(client, other, loop)
    send(client, loop, "a")
    shutil.copytree(tmp_path / "store", tmp_path / "copy")  # what the system has at this moment
    client.close()
    again = on_fast_disk(tmp_path / "copy")
    (delivery,) = remote.given
    again.runner.ack(group.id, delivery.lease_id, [0])
    assert again.fetch(again.join()) == []
    (back,) = again.fetch(again.join("other"))  # its consumer has died with the holder
    assert (bodies([back]), back.attempt) == (["a"], 2)
    again.close()


def test_each_group_gets_its_own_and_the_others_are_woken(tmp_path, loop):
    client = on_fast_disk(tmp_path)
    first, second, plain = client.join("first"), client.join("second"), client.join("plain")
    one, busy, two = Waiter(client, first, loop), Waiter(client, first, loop), Waiter(client, second, loop)
    woken = []
    assert client.runner.receive(plain, 1, 1 << 20, lambda: woken.append(True)) == []
    send(client, loop, "a")
    assert [bodies(each.given) for each in (one, busy, two)] == [["a"], [], ["a"]]
    assert (busy.woken, woken) == (0, [True])
    assert one.given[0].lease_id != two.given[0].lease_id
    assert client.receive(plain) == ["a"]
    client.close()


def test_a_fetch_gets_no_more_than_it_wants(tmp_path, loop):
    client = on_fast_disk(tmp_path)
    group = client.join()
    waiter, next_one = Waiter(client, group, loop, max_messages=2), Waiter(client, group, loop)
    send(client, loop, "a", "b", "c")
    assert bodies(waiter.given) == ["a", "b"]
    assert next_one.woken == 1
    assert client.receive(group) == ["c"]
    client.close()


@pytest.mark.parametrize("settings", [{"order": "key"}, {"filter": "color = 'red'"}])
def test_where_messages_are_looked_at_the_fetch_is_woken(tmp_path, loop, settings):
    client = on_fast_disk(tmp_path)
    group = client.join(**settings)
    waiter = Waiter(client, group, loop)
    send(client, loop, Record(b"a", "key", {"color": "red"}))
    assert (waiter.given, waiter.woken) == ([], 1)
    assert client.receive(group) == ["a"]
    client.close()


def test_nothing_overtakes_what_the_group_has_not_seen(tmp_path, loop):
    client = on_fast_disk(tmp_path)
    group = client.join()
    waiter = Waiter(client, group, loop)
    outgoing = OutgoingBatch(QUEUE, None, client.batch("a"))
    with client.runner.lock:  # stored by a thread that has not synced it yet
        client.runner.stage_send_locked((outgoing,))
    send(client, loop, "b")
    assert (waiter.given, waiter.woken) == ([], 1)
    assert client.receive(group) == ["a", "b"]
    client.close()


def test_who_waits_elsewhere_or_no_more_is_given_nothing(tmp_path, loop):
    client = on_fast_disk(tmp_path)
    group = client.join()
    elsewhere = asyncio.new_event_loop()
    other, over = Waiter(client, group, elsewhere), Waiter(client, group, loop)
    over.fetch.is_waiting = False
    send(client, loop, "a")
    assert (other.given, over.given, other.woken) == ([], [], 1)
    assert client.receive(group) == ["a"]
    waiter = Waiter(client, group, loop)
    send(client, loop, "not due yet", timing=Timing(pack_times([client.runner.clock.now_ms() + 60_000])))
    assert (waiter.given, client.fetch(group)) == ([], [])
    elsewhere.close()
    client.close()


def test_a_log_that_fails_gives_nothing_away(loop):
    disk = simulated()
    client = open_client("/store", disk=disk, clock=SimulatedClock())
    group = client.join()
    client.send("before")
    assert client.receive(group) == ["before"]
    waiter = Waiter(client, group, loop)
    disk.fail_sync_in = 1
    assert code_of(send, client, loop, "lost") == 1501
    assert (waiter.given, waiter.woken) == ([], 1)
    assert client.runner.engine.leases == {}
    assert client.runner.receivers.waiting == {}
    assert client.fetch(group) == []
    with pytest.raises(OMSRuntimeException, match="1501"):
        client.close()
