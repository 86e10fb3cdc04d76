"""The fast path of a send leaves the same bytes, state and answers as the general path, also when it is disturbed."""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from openmessaging.broker.fast_path import MAX_ATTACHED
from openmessaging.broker.maintenance.counters import GroupCounters
from openmessaging.broker.receiving import direct
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery, OutgoingBatch
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.storage.log import JOIN_BYTES
from tests.broker.fetches import CallbackFetch
from tests.broker.stores import QUEUE, CountingDisk, finish, in_thread, open_client, simulated
from tests.simulation.interrupts import Interrupter
from tests.waiting import PATIENCE, until

WIDE, MISSING = "default://wide", "default://missing"
GROUPS = [(QUEUE, "plain", {}), (QUEUE, "keyed", {"order": "key"}), (WIDE, "plain", {})]


class Twin:
    """A store on a simulated disk that records every answer. Without `fast`, the engine decides each send."""

    def __init__(self, flush: str, *, fast: bool) -> None:
        self.disk, self.clock = simulated(), SimulatedClock()
        self.client = open_client("/store", disk=self.disk, clock=self.clock, flush=flush, segment_bytes=128 << 10)
        self.runner = runner = self.client.runner
        self.counters = runner.counters = GroupCounters()
        self.client.admin.create_queue(WIDE, 3, {})
        self.groups = [self.client.join(name, queue, **options) for queue, name, options in GROUPS]
        self.loop = asyncio.new_event_loop()
        self.answers: list[object] = []
        self.held: list[tuple[int, Delivery]] = []
        self.fast_sends = 0
        send_fast = runner.send_fast

        def counted(*arguments: Any) -> Any:
            placement = send_fast(*arguments) if fast else None
            self.fast_sends += placement is not None
            return placement

        runner.send_fast = counted

    def do(self, name: str, *arguments: Any) -> None:
        try:
            self.answers.append(getattr(self, name)(*arguments))
        except OMSRuntimeException as failure:
            self.answers.append((failure.code, failure.reason))

    def _outgoing(self, queue: str, partition: int | None, size: int, key: str | None, count: int) -> OutgoingBatch:
        return OutgoingBatch(queue, partition, self.client.batch(*[Record(b"x" * size, key)] * count))

    def _send_generally(self, outgoing: OutgoingBatch) -> object:
        runner = self.runner
        return runner.submit(lambda: runner.stage_sent_locked(lambda engine, now: engine.decide_send(now, [outgoing])))[
            0
        ]

    def send(self, *what: Any) -> object:
        outgoing = self._outgoing(*what)
        return self.runner.send_fast(outgoing, None, True) or self._send_generally(outgoing)

    def send_from_loop(self, *what: Any) -> object:
        outgoing = self._outgoing(*what)
        return direct.send(self.runner, outgoing, self.loop) or self._send_generally(outgoing)

    def receive(self, number: int, wait: bool) -> None:
        def take(deliveries: list[Delivery]) -> None:
            self.held += [(number, each) for each in deliveries]
            self.answers += [repr(each) for each in deliveries]

        fetch = CallbackFetch(lambda: self.answers.append(("woken", number)), self.loop, take, 2, False)
        take(self.runner.receive(self.groups[number], 2, 1 << 20, fetch if wait else None) or [])

    def read_on(self) -> None:
        end = self.runner.engine.queues[WIDE].partitions[0].visible
        self.client.admin.browse(WIDE, 0, end, 1, lambda: self.answers.append("reader woken"))

    def settle(self, how: str) -> None:
        if self.held:
            number, delivery = self.held.pop(0)
            getattr(self.client, how)(self.groups[number], delivery)

    def wait(self, seconds: float) -> None:
        self.clock.advance(seconds)

    def write_through(self) -> None:
        assert self.runner.write_through(print)

    def flush(self) -> None:
        self.runner.flush()

    def maintain(self) -> None:
        self.client.store.maintenance.work(full_round=True)

    def fail_disk(self, what: str) -> None:
        setattr(self.disk, what, 1)

    def state(self) -> tuple[object, ...]:
        engine, log = self.runner.engine, self.runner.storage
        return (
            self.answers,
            self.disk.trace_hash(),  # of every write with its position and bytes, and of every sync
            {name: set(file.dirty) for name, file in self.disk._names.items()},  # what a power cut could lose
            engine.snapshot(),
            engine.durable,
            {key: (each.end, each.visible) for key, each in engine.partitions.items()},
            {key: (each.received, each.redelivered) for key, each in self.counters.by_group.items()},
            (log.max_index(), log.durable_index(), log.max_position(), log._last_position),
            log.slice(log.min_position(), log.max_position() - log.min_position()),
            str(self.runner.failure),
        )

    def stored(self) -> tuple[object, ...]:
        """What can be read through the log's and the partitions' indexes."""
        log, admin = self.runner.storage, self.client.admin
        places = [
            (queue.name, each.number) for queue in self.runner.engine.queues.values() for each in queue.partitions
        ]
        return (
            [log.get(index) for index in range(log.min_index(), log.max_index() + 1)],
            [repr(admin.browse(*place, 0, 10_000, None)) for place in places],
        )


sizes = st.integers(0, 300) | st.integers(JOIN_BYTES - 90, JOIN_BYTES - 60) | st.just(40_000)
sends = st.tuples(
    st.sampled_from(["send", "send_from_loop"]),
    st.sampled_from([QUEUE, QUEUE, WIDE, WIDE, MISSING]),
    st.sampled_from([None, None, None, 0, 2]),
    sizes,
    st.sampled_from([None, "a", "b"]),
    st.sampled_from([1, 1, 1, 3]),
)
receives = st.tuples(st.just("receive"), st.integers(0, len(GROUPS) - 1), st.booleans())
settlements = st.tuples(st.just("settle"), st.sampled_from(["ack", "ack", "nack"]))
rare = st.sampled_from(
    [("wait", 0.001), ("wait", 60.0), ("read_on",), ("write_through",), ("flush",), ("maintain",)] * 4
    + [("fail_disk", "fail_write_in"), ("fail_disk", "fail_sync_in")]
)
SEND = ("send", QUEUE, None, 1, None, 1)
FLUSH_MODES = st.sampled_from(["always", "interval"])


def compare(flush: str, steps: list[tuple[Any, ...]]) -> int:
    """Run the steps both ways and return how many sends took the fast path."""
    fast, general = Twin(flush, fast=True), Twin(flush, fast=False)
    try:
        for step in steps:
            fast.do(*step)
            general.do(*step)
            assert fast.state() == general.state(), step
        assert fast.stored() == general.stored()
    finally:
        for twin in (fast, general):
            twin.do("flush")
            twin.loop.close()
            twin.runner.stop()
    assert general.fast_sends == 0
    return fast.fast_sends


@settings(max_examples=200)
@given(FLUSH_MODES, st.lists(st.one_of(sends, sends, sends, receives, settlements, rare), min_size=10, max_size=60))
@example("always", [("fail_disk", "fail_sync_in"), SEND, SEND])
@example("interval", [("receive", 0, True), ("fail_disk", "fail_write_in"), ("send_from_loop", QUEUE, 0, 1, None, 1)])
@example("always", [("read_on",), ("send", WIDE, 0, 1, None, 1)])
@example("always", [SEND, ("receive", 0, False), ("write_through",), SEND])
def test_both_paths_leave_the_same(flush: str, steps: list[tuple[Any, ...]]) -> None:
    compare(flush, steps)


@pytest.mark.parametrize("flush", ["always", "interval"])
def test_nearly_all_sends_of_a_single_sender_take_it_across_segments(flush: str) -> None:
    cycle = [("receive", 0, True), ("send_from_loop", QUEUE, None, 300, "a", 1), ("settle", "ack")]
    assert compare(flush, cycle * 400) > 300  # all but those near the end of a segment


def test_many_waiting_groups_all_get_the_message() -> None:
    twin = Twin("always", fast=True)
    twin.groups = [twin.client.join(f"g{number}") for number in range(MAX_ATTACHED + 5)]
    for number in range(len(twin.groups)):
        twin.receive(number, True)
    twin.send_from_loop(QUEUE, None, JOIN_BYTES - 100, None, 1)
    assert (twin.fast_sends, len(twin.held)) == (1, MAX_ATTACHED)
    assert sum(answer[0] == "woken" for answer in twin.answers) == 5
    twin.loop.close()
    twin.client.close()


def test_others_stage_and_read_while_it_waits_for_the_disk(tmp_path) -> None:
    disk = CountingDisk()
    client = open_client(tmp_path, disk=disk, clock=SimulatedClock())
    group, runner = client.join(), client.runner
    outgoing = OutgoingBatch(QUEUE, None, client.batch("first"))
    placements = []
    disk.gate.clear()
    first, failures = in_thread(lambda: placements.append(runner.send_fast(outgoing)))
    assert disk.arrived.wait(PATIENCE)
    index = runner.storage.max_index()
    assert b"first" in runner.storage.get(index).body
    assert client.fetch(group) == [], "not durable yet"
    assert runner.current_flush is not None, "so that a stalled disk is noticed"
    assert runner.send_fast(outgoing) is None
    second, more = in_thread(lambda: placements.append(client.send("second")))
    until(lambda: runner.storage.max_index() > index)
    disk.gate.set()
    finish(first, second)
    assert (failures, more, sorted(each.base_offset for each in placements)) == ([], [], [0, 1])
    assert client.receive(group) == ["first", "second"]
    client.close()


def test_threads_on_both_paths_lose_nothing(tmp_path) -> None:
    client = open_client(tmp_path, flush="interval", background=True, segment_bytes=256 << 10)
    group, runner, making = client.join(), client.runner, threading.Lock()
    client.join("idle")  # keeps the messages in the store

    def send(name: str) -> None:
        for number in range(1_000):
            with making:
                outgoing = OutgoingBatch(QUEUE, None, client.batch(f"{name} {number}"))
            assert runner.send_fast(outgoing, None, True) or runner.send([outgoing])

    started = [in_thread(lambda name=name: send(name)) for name in "abc"]
    received: list[str] = []
    while any(thread.is_alive() for thread, _ in started):
        received += client.receive(group)
    received += client.receive(group, 3_000)
    assert [failures for _, failures in started] == [[], [], []]
    client.close()
    again = open_client(tmp_path)
    for found in (received, again.browse()):
        for name in "abc":
            assert [each for each in found if each[0] == name] == [f"{name} {number}" for number in range(1_000)]
    again.close()


@pytest.mark.parametrize("waiting", [False, True])
def test_ctrl_c_at_each_instruction_stores_the_message_once_or_not_at_all(waiting: bool) -> None:
    interrupter = Interrupter()
    for point in range(1, 1_000):
        twin = Twin("always", fast=True)
        runner = twin.runner
        if waiting:
            twin.receive(0, True)
        outgoing = OutgoingBatch(QUEUE, None, twin.client.batch("interrupted"))
        with suppress(KeyboardInterrupt), interrupter.at(point):
            direct.send(runner, outgoing, twin.loop)
        until(lambda runner=runner: runner.current_flush is None)
        twin.client.send("next")
        stored = twin.client.browse()
        assert stored in (["next"], ["interrupted", "next"]), point
        twin.wait(3600)  # a lease that was handed out expires
        twin.client.fetch(twin.groups[0], 0)
        twin.wait(3600)
        assert twin.client.receive(twin.groups[0]) == stored, point
        twin.loop.close()
        twin.client.close()
        again = open_client("/store", disk=twin.disk, clock=twin.clock)
        assert again.browse() == stored, point
        again.close()
        if interrupter.passed < point:
            assert (twin.fast_sends, point > 30) == (1, True)
            return
    raise AssertionError("the send never ended")
