"""Paused and limited groups, on a clock that the test moves."""

import asyncio
from collections import Counter
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from openmessaging.broker.entry import FORMAT, THROTTLE_FORMAT
from openmessaging.broker.receiving import direct
from openmessaging.broker.wakeups import Place
from openmessaging.model.driver.routing import Route
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch, SubscriptionSpec
from tests.broker.fetches import CallbackFetch
from tests.broker.harness import Broker
from tests.broker.stores import QUEUE, bodies, code_of, config, failure_of, open_client, simulated

HOUR = 3_600
KINDS = [{}, {"order": "key"}, {"filter": "header.offset >= 0"}]


def backlog(client, count, **settings):
    client.send(*[Record(b"%d" % n, f"key-{n}") for n in range(count)])
    return client.join(**settings)


def limit(client, rate):
    return client.admin.limit_group(QUEUE, "g", rate)


def pause(client, paused=True):
    return client.admin.pause_group(QUEUE, "g", paused)


class Workers:
    """Consumers that each wait for messages, as a driver does, and fetch again when they are woken."""

    def __init__(self, client, group, count):
        self.client, self.group = client, group
        self.got = Counter()
        self.woken = list(range(count))
        self.run()

    def run(self):
        with self.client.runner.lock:
            self.client.runner.tick_locked()
        while self.woken:
            name = self.woken.pop(0)
            found = self.client.runner.receive(self.group, 100, 1 << 20, lambda name=name: self.woken.append(name))
            for delivery in found or ():
                self.client.ack(self.group, delivery)
                self.got[name] += delivery.last - delivery.first
            if found != []:
                self.woken.append(name)

    def run_for(self, clock, seconds):
        """Move the clock from one deadline of the store to the next."""
        end_ms = clock.now_ms() + seconds * 1000
        while (due_ms := self.client.runner.engine.next_deadline()) is not None and due_ms <= end_ms:
            clock.advance((due_ms - clock.now_ms() + 0.01) / 1000)
            self.run()


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("priority", [None, 9])
def test_a_paused_group_gets_nothing_and_others_go_on(client, kind, priority):
    group, other = client.join(**kind), client.join("other")
    assert pause(client).paused
    client.runner.send([OutgoingBatch(QUEUE, None, client.batch("a", "b"), priority)])
    assert (client.receive(group), client.receive(other)) == ([], ["a", "b"])
    assert bodies(client.admin.peek(QUEUE, "g", 10, 1 << 20)) == ["a", "b"]
    assert not pause(client, False).paused
    assert client.receive(group) == ["a", "b"]


def test_what_is_in_flight_can_be_settled_and_a_retry_waits(client, clock):
    group = backlog(client, 3)
    done, failed, _ = (client.fetch(group, 1)[0] for _ in range(3))
    assert pause(client).in_flight == 3
    client.ack(group, done)
    client.nack(group, failed)
    clock.advance(HOUR)
    assert client.receive(group) == []
    clock.advance(HOUR)
    pause(client, False)
    assert [(bodies([each]), each.attempt) for each in client.fetch(group)] == [(["1"], 2), (["2"], 2)]


def test_resuming_wakes_a_waiting_consumer(client):
    group = client.join()
    pause(client)
    workers = Workers(client, group, 2)
    client.send("a")
    assert not workers.woken
    pause(client, False)
    assert workers.woken == [0]


@pytest.mark.parametrize("throttle", [pause, lambda client: limit(client, 1.0)])
def test_a_sender_hands_nothing_over_directly(client, throttle):
    group = client.join()
    throttle(client)
    loop = asyncio.new_event_loop()
    given = []
    client.runner.receive(group, 10, 1 << 20, CallbackFetch(lambda: None, loop, given.extend, 10, False))
    direct.send(client.runner, OutgoingBatch(QUEUE, None, client.batch("a", "b")), loop)
    loop.close()
    assert given == []


def test_neither_joining_nor_seeking_undoes_them_but_deleting_does(client):
    client.join()
    pause(client)
    limit(client, 5.0)
    client.admin.join(SubscriptionSpec(QUEUE, "g", config(invisible_time=7.0), update=True))
    client.admin.seek_group(QUEUE, "g", "earliest")
    info = client.admin.describe_group(QUEUE, "g")
    assert (info.paused, info.rate_limit, info.config.invisible_time) == (True, 5.0, 7.0)
    assert pause(client, False).rate_limit == 5.0
    client.admin.delete_group(QUEUE, "g")
    assert client.join().throttle is None


@pytest.mark.parametrize("snapshot", [False, True])
def test_they_survive_a_power_cut_and_a_restart_gives_no_extra_turn(clock, snapshot):
    disk = simulated()
    client = open_client("/store", disk=disk, clock=clock)
    group = backlog(client, 5)
    limit(client, 10 / HOUR)
    assert client.receive(group) == ["0"]
    pause(client)
    if snapshot:
        client.store.maintenance.snapshot()
    disk.crash()
    client = open_client("/store", disk=disk, clock=clock)
    group = client.join()
    assert client.admin.describe_group(QUEUE, "g").paused
    pause(client, False)
    clock.advance(359)
    assert client.receive(group) == []
    clock.advance(1)
    assert client.receive(group) == ["1"]
    client.close()


def test_only_a_store_that_uses_them_has_the_new_format(client):
    def formats():
        return {each.body[0] for each in client.runner.storage.entries(0)}, client.runner.engine.snapshot()[0]

    client.receive(backlog(client, 1))
    pause(client, False)
    limit(client, None)
    assert formats() == ({FORMAT}, FORMAT)
    pause(client)
    assert formats() == ({FORMAT, THROTTLE_FORMAT}, THROTTLE_FORMAT)


def test_what_is_refused(client):
    assert code_of(pause, client) == 1404
    client.join()
    assert [code_of(limit, client, rate) for rate in (0.0, -1.0, float("nan"), float("inf"))] == [1418] * 4
    route = Route("default://r", QUEUE, ["default://copies"], [])
    client.admin.create_route(route, "latest")
    assert "oms route pause" in str(failure_of(client.admin.pause_group, QUEUE, route.group, True))
    assert code_of(client.admin.limit_group, QUEUE, route.group, 1.0) == 1418


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("rate", "seconds", "wanted"), [(50, 4, 206), (10 / HOUR, 2 * HOUR, 21), (3_000, 0.1, 601)])
def test_workers_share_the_rate_evenly(client, clock, kind, rate, seconds, wanted):
    group = backlog(client, 1_000, **kind)  # one stored batch
    limit(client, rate)
    workers = Workers(client, group, 4)
    burst = workers.got.copy()
    workers.run_for(clock, seconds)
    assert workers.got.total() == pytest.approx(wanted, abs=1)
    workers.got.subtract(burst)
    assert max(workers.got.values()) - min(workers.got[name] for name in range(4)) <= max(1, rate / 500)


def test_new_messages_cost_no_worker_its_place_in_the_line(client, clock):
    group = backlog(client, 1)
    limit(client, 1.0)
    workers = Workers(client, group, 2)
    for _ in range(9):
        client.send("x")
        workers.run()
        workers.run_for(clock, 1)
    assert sorted(workers.got.values()) in ([5, 5], [4, 6])


def test_the_order_in_which_waits_are_renewed_decides_nothing(client, clock):
    group = backlog(client, 10)
    limit(client, 1.0)
    client.receive(group)
    woken, served = [], []
    workers = [(partial(woken.append, name), Place(0)) for name in range(3)]
    for _ in range(6):
        for wake, place in workers:
            assert client.runner.receive(group, 1, 1 << 20, wake, place=place) == []
        clock.advance(1)
        client.store.maintenance.work(full_round=False)
        served.append(woken.pop())
        assert client.runner.receive(group, 1, 1 << 20, None, place=workers[served[-1]][1])
        for wake, _ in workers[: served[-1]] + workers[served[-1] + 1 :]:
            client.runner.forget_receiver(group, wake)
    assert (served, client.runner.receivers.waiting) == ([0, 1, 2, 0, 1, 2], {})


def test_the_thread_that_keeps_time_is_told_of_the_next_turn(client, clock):
    group = backlog(client, 2)
    limit(client, 2.0)
    client.receive(group)
    told = []
    client.runner.alarm.on_soon = lambda: told.append(client.runner.engine.next_deadline())
    Workers(client, group, 3)
    assert told == [clock.now_ms() + 500]


@pytest.mark.parametrize(("rate", "burst"), [(1.0, 1), (9.0, 1), (50.0, 6)])
def test_idle_time_and_a_clock_that_jumps_ahead_earn_a_tenth_of_a_second(client, clock, rate, burst):
    group = backlog(client, 100)
    limit(client, rate)
    for move in (clock.advance, clock.jump, clock.advance):
        move(HOUR)
        assert len(client.receive(group)) == burst
        clock.advance(0.9 / rate)
        assert client.receive(group) == []


def test_retries_count_and_what_is_passed_over_does_not(client, clock):
    client.send(*[Record(b"%d" % n, None, {"n": n}) for n in range(100)])
    group = client.join(filter="n >= 90")
    limit(client, 1.0)
    client.nack(group, client.fetch(group)[0])
    got = []
    for _ in range(2):
        assert client.fetch(group) == []
        client.admin.peek(QUEUE, "g", 10, 1 << 20)
        clock.advance(1)
        got += client.receive(group)
    assert got == ["90", "91"]


@pytest.mark.parametrize("closed", [False, True])
def test_a_clock_that_is_set_back_stops_nothing(tmp_path, clock, closed):
    client = open_client(tmp_path, clock=clock)
    group = backlog(client, 50)
    limit(client, 1.0)
    client.receive(group)
    if closed:
        client.close()
    clock.jump(-HOUR)
    if closed:
        client = open_client(tmp_path, clock=clock)
    workers = Workers(client, client.join(), 2)
    workers.run_for(clock, 10)
    assert workers.got.total() == 10
    client.close()


def test_a_new_limit_applies_to_those_who_wait(client, clock):
    group = backlog(client, 50)
    limit(client, 1 / HOUR)
    workers = Workers(client, group, 2)
    limit(client, 1.0)
    workers.run_for(clock, 5)
    assert workers.got.total() == 6
    limit(client, None)
    workers.run()
    assert workers.got.total() == 50


@given(
    st.floats(0.5, 500),
    st.lists(st.tuples(st.sampled_from([0, 1, 7, 90, 110, 2_000]), st.integers(1, 100)), max_size=40),
)
def test_no_stretch_of_time_has_more_than_its_share_and_the_burst(rate, receives):
    broker = Broker()
    broker.send(*["x"] * 2_500)
    group = broker.join()
    broker.do(broker.engine.decide_limit_group(broker.now, QUEUE, "g", rate))
    got = []
    for wait_ms, wanted in receives:
        broker.now += wait_ms
        before = group.in_flight()
        broker.receive(group, wanted)
        got.append((broker.now, group.in_flight() - before))
    for at, (first_ms, _) in enumerate(got):
        total = 0
        for now_ms, count in got[at:]:
            total += count
            assert total <= rate * ((now_ms - first_ms) / 1000 + 0.1) + 1.01
