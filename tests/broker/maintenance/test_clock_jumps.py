"""A wrong clock leaves nothing behind once it is corrected, in an open or closed store or by a new leader."""

import shutil

import pytest

from openmessaging.broker.atomic.resends import ResendSearch
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.model.driver.transaction import Preparation, TransactionCheck
from openmessaging.model.jobs.types import JobState
from openmessaging.model.spi import OutgoingBatch, Unique
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.cluster import Cluster
from tests.broker.jobs.client import GROUP, KEEP, Jobs, driver_of
from tests.broker.jobs.client import QUEUE as TASKS
from tests.broker.stores import QUEUE, bodies, killed, open_client

MINUTE = 60
HOUR = 60 * MINUTE
MONTH = 30 * 24 * HOUR
both_ways = pytest.mark.parametrize("error", [MONTH, -MONTH], ids=["ahead", "behind"])


class Single:
    """A store whose clock is corrected while it runs."""

    def __init__(self, directory):
        self.directory = directory / "store"
        self.clock = SimulatedClock()
        self.client = open_client(self.directory, clock=self.clock)

    def go_wrong(self, error):
        self.error = error
        self.clock.jump(error)
        self.client.maintain()

    def correct(self):
        self.clock.jump(-self.error)
        self.client.maintain()

    def wait(self, seconds):
        self.clock.advance(seconds)
        self.client.maintain()

    def close(self):
        self.client.close()


class Closed(Single):
    def correct(self):
        self.client.close()
        self.clock.jump(-self.error)
        self.client = open_client(self.directory, clock=self.clock)


class Killed(Single):
    def correct(self):
        super().correct()
        copy = killed(self.client, self.directory, self.directory.with_name("copy"))
        self.client.close()
        self.client = open_client(copy, clock=self.clock)


class HandedOver:
    """A cluster whose leader has the wrong clock."""

    def __init__(self, _):
        self.cluster = Cluster()
        self.client = self.cluster.start()

    def go_wrong(self, error):
        self.cluster.leader.clock.jump(error)
        self.client.maintain()

    def correct(self):
        self.client.runner.flush()
        self.cluster.settle()
        self.client = self.cluster.lead("b")
        self.client.maintain()

    def wait(self, seconds):
        self.client.runner.flush()
        for node in self.cluster.nodes.values():
            node.clock.advance(seconds)
        self.client.maintain()

    def close(self):
        self.cluster.close()


@pytest.fixture(params=[Single, Closed, Killed, HandedOver])
def site(request, tmp_path):
    site = request.param(tmp_path)
    yield site
    site.close()


def driver(site):
    return BlockingEmbeddedDriver(site.client.store, lambda: None)


def now_ms(site):
    return site.client.runner.clock.now_ms()


@both_ways
def test_later_messages_have_their_own_time_and_are_found_by_it(site, error, caplog):
    site.client.send("before")
    site.go_wrong(error)
    site.client.send("during")
    site.correct()
    assert "the clock has jumped" in caplog.text

    site.wait(MINUTE)
    stored_ms = site.client.send("after").store_ms
    assert (
        site.client.admin.browse(QUEUE, 0, 2, 1, None)[0].store_ms == stored_ms == pytest.approx(now_ms(site), abs=1000)
    )
    assert site.client.admin.find_time(QUEUE, 0, stored_ms) == 2
    assert site.client.admin.find_time(QUEUE, 0, stored_ms - HOUR * 1000) == 0


@both_ways
@pytest.mark.parametrize("is_followed", [False, True])
def test_a_message_ages_and_is_deleted_in_time(site, error, is_followed):
    site.client.admin.create_queue(QUEUE, 1, {"retention_age": HOUR})
    site.client.send("before", queue="default://other")
    site.client.join()
    site.wait(5 * HOUR)
    site.go_wrong(error)
    site.client.send("during")
    site.correct()

    site.wait(50 * MINUTE)
    later = ["after"] if is_followed else []
    if is_followed:
        site.client.send("after")
    assert site.client.browse() == ["during", *later]
    age_ms = now_ms(site) - site.client.admin.describe_group(QUEUE, "g").oldest_ms
    assert age_ms == pytest.approx(50 * MINUTE * 1000, abs=10_000)

    site.wait(11 * MINUTE)
    assert site.client.browse() == later
    site.wait(HOUR)
    assert site.client.browse() == []


def test_a_clock_that_jumps_ahead_deletes_nothing(site):
    site.client.admin.create_queue(QUEUE, 1, {"retention_age": HOUR})
    site.client.send("young")
    site.go_wrong(MONTH)
    site.wait(2 * MINUTE)
    site.correct()
    site.wait(2 * MINUTE)
    assert site.client.browse() == ["young"]


def test_a_leader_whose_clock_is_contradicted_deletes_nothing(client, clock):
    client.admin.create_queue(QUEUE, 1, {"retention_age": HOUR})
    client.send("old")
    client.store.maintenance.reclaimer.retention.doubts_clock = lambda: True
    clock.advance(MONTH)
    client.maintain()
    assert client.browse() == ["old"]


def test_a_lease_and_a_retry_keep_their_length(site):
    site.client.send("leased")
    site.client.send("retried")
    site.go_wrong(MONTH)
    group = site.client.join(invisible_time=30, initial=0)
    for _ in range(2):
        [delivery] = site.client.runner.receive(group, 1, 1 << 20, None, True)
    site.client.nack(group, delivery, delay=30)
    site.correct()

    group = site.client.join(invisible_time=30, initial=0)
    assert site.client.fetch(group) == []
    site.wait(31)
    assert sorted(bodies(site.client.fetch(group))) == ["leased", "retried"]


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("was_noticed", [False, True])
def test_a_retry_keeps_its_length_across_a_crash_just_after_the_step(tmp_path, was_noticed, has_snapshot):
    site = Single(tmp_path)
    site.client.send("retried")
    group = site.client.join(initial=0)
    [delivery] = site.client.runner.receive(group, 1, 1 << 20, None, True)
    site.client.nack(group, delivery, delay=30)
    if has_snapshot:
        site.client.store.maintenance.snapshot()

    site.clock.jump(-MONTH)
    if was_noticed:
        assert site.client.fetch(group) == []
    site.client.send("later")

    for name in ("first", "second"):  # The second start must not move the retry again.
        copy = killed(site.client, site.directory, tmp_path / name)
        site.client.close()
        site.directory = copy
        site.client = open_client(copy, clock=site.clock)

    group = site.client.join(invisible_time=HOUR, initial=0)
    site.wait(29)
    assert bodies(site.client.fetch(group)) == ["later"]
    site.wait(2)
    assert bodies(site.client.fetch(group)) == ["retried"]
    site.close()


def test_a_deduplication_window_keeps_its_length(site):
    def send():
        driver(site).commit([OutgoingBatch(QUEUE, 0, site.client.batch("a"), unique=Unique(key="k"))], [])
        return len(site.client.browse())

    site.client.admin.create_queue(QUEUE, 1, {"deduplication_window": 10 * MINUTE})
    site.go_wrong(MONTH)
    send()
    site.correct()

    site.wait(9 * MINUTE)
    assert send() == 1
    site.wait(2 * MINUTE)
    assert send() == 2


def test_a_key_does_not_count_again_when_its_wrong_time_has_come(site):
    def send():
        driver(site).commit([OutgoingBatch(QUEUE, 0, site.client.batch("a"), unique=Unique(key="k"))], [])
        return len(site.client.browse())

    site.client.admin.create_queue(QUEUE, 1, {"deduplication_window": 10 * MINUTE})
    site.go_wrong(60 * MINUTE)
    send()
    site.correct()

    site.wait(61 * MINUTE)
    assert send() == 2
    assert send() == 2


def test_a_prepared_message_is_checked_and_given_up_in_time(site):
    site.go_wrong(MONTH)
    batch = OutgoingBatch(QUEUE, 0, site.client.batch("a"))
    driver(site).prepare(Preparation(batch, "t", "shop", TransactionCheck(expire=100)))
    site.client.runner.engine.prepared.wait_for_holders(now_ms(site))  # as after the stall that a jump looks like
    site.correct()

    site.wait(10)
    assert [each.transaction_id for each in driver(site).check_transactions("shop", 10)] == ["t"]
    site.wait(100)
    assert driver(site).list_transactions() == []


def test_a_resend_is_found_behind_the_batches_of_a_clock_that_was_behind(site):
    batch = OutgoingBatch(QUEUE, 0, site.client.batch("first"))
    since_ms = now_ms(site)
    site.client.runner.send([batch])
    site.go_wrong(-MONTH)
    site.client.send("second")
    site.correct()
    assert ResendSearch(site.client.runner).find(batch, since_ms).base_offset == 0


@both_ways
@pytest.mark.parametrize("site", [Single, Closed, Killed], indirect=True)
async def test_jobs_keep_their_results_and_get_real_times(site, error):
    def jobs():
        return Jobs(driver_of(site.client.store), site.client.runner.clock)

    async def run(job_id):
        worker = await jobs().create()
        await worker.send(job_id)
        await worker.work_off(1)
        await worker.counts()

    await run("before")
    site.go_wrong(error)
    await run("during")
    site.correct()
    site.wait(MINUTE)
    await run("after")

    page = await jobs().driver.list_jobs(TASKS, GROUP, JobState.DONE, None, 10)
    assert {each.id: (now_ms(site) - each.since_ms) // 1000 for each in page.jobs} == {
        "after": 0,
        "during": 60,
        "before": 60,
    }
    site.wait(KEEP + 1)
    assert await jobs().counts() == {}


@both_ways
def test_a_rebuilt_index_dates_the_messages_alike(tmp_path, error):
    site = Single(tmp_path)
    site.client.send("before")
    site.go_wrong(error)
    site.client.send("during")
    site.correct()
    site.wait(MINUTE)
    stored_ms = site.client.send("after").store_ms
    site.client.close()

    shutil.rmtree(site.directory / "index")
    client = open_client(site.directory, clock=site.clock)
    assert client.admin.find_time(QUEUE, 0, stored_ms + 1) == 3
    assert client.admin.find_time(QUEUE, 0, stored_ms - HOUR * 1000) == 0
    client.close()
