"""Tests which producer is asked about an undecided prepared message, which checks count, and when it is given up."""

from unittest.mock import patch

import pytest

from openmessaging.broker.atomic.holds import HOLD_MS
from openmessaging.broker.deadlines import Deadlines
from openmessaging.broker.engine import Engine
from openmessaging.broker.receiving import downtime
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.model.driver.transaction import Preparation, TransactionCheck
from openmessaging.model.spi import OutgoingBatch
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.stores import QUEUE, open_client, simulated
from tests.waiting import calls_of

LETTERS = f"{QUEUE}.prepared.dead-letter"
TIMES = TransactionCheck(first=1, interval=1, limit=2, expire=100)
HOLD = HOLD_MS / 1000


class Shop:
    """A store on a simulated disk and clock."""

    def __init__(self) -> None:
        self.disk = simulated()
        self.clock = SimulatedClock()
        self.open()

    def open(self) -> None:
        self.client = open_client("/store", disk=self.disk, clock=self.clock)
        self.driver = BlockingEmbeddedDriver(self.client.store, lambda: None)

    def prepare(self, name: str, producer: str = "shop", queue: str = QUEUE) -> None:
        self.driver.prepare(Preparation(OutgoingBatch(queue, None, self.client.batch(name)), name, producer, TIMES))

    def poll(self, asker: str, *held: str, producer: str = "shop") -> list[str]:
        return [each.transaction_id for each in self.driver.poll_checks(producer, 10, asker, held)]

    def pass_time(self, seconds: float) -> None:
        """Advance the clock in steps that the store does not take for a stall."""
        for _ in range(int(seconds)):
            self.clock.advance(1)
            self.client.runner.read(id)
        self.client.runner.flush()

    def checks(self) -> dict[str, int]:
        return {each.transaction_id: each.checks for each in self.driver.list_transactions()}


@pytest.fixture
def shop():
    shop = Shop()
    yield shop
    shop.client.close()


def test_running_work_is_shown_only_to_its_producer_and_uses_no_checks(shop):
    shop.prepare("a")
    assert shop.poll("worker", "a") == []
    for _ in range(20):
        shop.pass_time(1)
        assert shop.poll("colleague") == []
        assert shop.driver.check_transactions("shop", 10) == []
        assert shop.poll("worker", "a") == ["a"]
        assert shop.poll("worker", "a") == []
    assert shop.checks() == {"a": 0}


def test_a_hold_ends_when_its_producer_is_silent_or_lets_go(shop):
    shop.prepare("abandoned")
    shop.prepare("killed")
    shop.poll("worker", "abandoned", "killed")
    shop.poll("worker", "killed")
    shop.pass_time(1)
    assert shop.poll("colleague") == ["abandoned"]

    shop.driver.end_transaction("abandoned", False)
    shop.pass_time(HOLD)
    assert shop.poll("colleague") == ["killed"]


def test_renewing_holds_does_no_work_for_each_message(shop):
    names = [str(number) for number in range(50)]
    for name in names:
        shop.prepare(name)
    shop.poll("worker", *names)

    with calls_of(Deadlines, "put") as moves:
        shop.poll("worker", *names)
    assert moves.call_count <= 1


def test_a_message_without_checks_is_given_up_once_its_holder_is_silent(shop):
    batch = OutgoingBatch(QUEUE, None, shop.client.batch("a"))
    shop.driver.prepare(Preparation(batch, "a", "shop", TransactionCheck(first=1, limit=0)))
    for _ in range(10):
        assert shop.poll("worker", "a") == []
        shop.pass_time(1)
    assert shop.checks() == {"a": 0}

    shop.pass_time(HOLD)
    assert shop.client.browse(LETTERS) == ["a"]


def test_a_held_message_whose_dead_letter_has_no_place_is_not_tried_at_each_poll(shop, caplog):
    shop.driver.create_namespace("gone")
    shop.prepare("a", queue="gone://orders")
    shop.driver.delete_queue("gone://orders")
    shop.driver.delete_namespace("gone")
    for _ in range(110):
        shop.poll("worker", "a")
        shop.pass_time(1)
    assert caplog.text.count("a stays undecided") == 1


def test_another_producer_id_cannot_hold_or_see_a_message(shop):
    shop.prepare("a")
    shop.pass_time(1)
    assert shop.poll("bank", "a", "unknown", producer="bank") == []
    assert shop.poll("colleague") == ["a"]


def test_after_a_restart_holders_have_time_to_come_back(shop):
    shop.prepare("running")
    shop.prepare("orphan")
    shop.client.close()
    shop.clock.advance(60)
    shop.open()
    downtime.wait_for_holders(shop.client.runner, shop.clock.now_ms())

    assert shop.poll("colleague") == []
    shop.pass_time(HOLD - 1)
    shop.poll("worker", "running")
    shop.pass_time(1)
    assert shop.poll("colleague") == ["orphan"]


def test_holders_have_time_to_come_back_after_an_interrupt_has_cost_the_state(shop):
    shop.prepare("running")
    shop.poll("worker", "running")
    batch = OutgoingBatch(QUEUE, None, shop.client.batch("brief"))
    shop.driver.prepare(Preparation(batch, "brief", "bank", TransactionCheck(expire=1)))
    with patch.object(Engine, "tick", side_effect=KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
        shop.pass_time(1)

    assert shop.poll("colleague") == []


def test_each_check_without_a_producer_id_reaches_every_producer(shop):
    shop.prepare("a", "default")
    for count in (1, 2):
        shop.pass_time(1)
        for asker in ("newsletter", "shop"):
            assert shop.poll(asker, producer="default") == ["a"]
            assert shop.poll(asker, producer="default") == []
        assert shop.checks() == {"a": count}


@pytest.mark.parametrize(("producer", "is_kept"), [("default", True), ("shop", False)])
def test_a_rollback_after_the_check_of_an_older_client_without_id_leaves_a_dead_letter(shop, producer, is_kept):
    shop.prepare("a", producer)
    shop.pass_time(1)
    assert shop.driver.check_transactions(producer, 10)

    assert shop.driver.end_transaction("a", False) is None
    assert (LETTERS in shop.driver.list_queues("default")) is is_kept


def test_what_expires_is_a_dead_letter_even_if_it_is_held_and_is_logged_once(shop, caplog):
    shop.prepare("a")
    for _ in range(100):
        shop.poll("worker", "a")
        shop.pass_time(1)
    assert shop.checks() == {}

    shop.client.runner.flush()
    shop.disk.crash()
    shop.open()
    assert (shop.client.browse(LETTERS), shop.client.browse()) == (["a"], [])
    assert caplog.text.count("the transaction a is now a dead letter") == 1


def test_a_message_stays_undecided_while_its_dead_letter_has_no_place(shop, caplog):
    shop.driver.create_namespace("gone")
    shop.prepare("homeless", queue="gone://orders")
    shop.prepare("other")
    shop.driver.delete_queue("gone://orders")
    shop.driver.delete_namespace("gone")
    shop.pass_time(110)
    assert (shop.checks(), shop.client.browse(LETTERS)) == ({"homeless": 0}, ["other"])
    assert caplog.text.count("homeless stays undecided") == 1

    shop.driver.create_namespace("gone")
    shop.pass_time(600)
    assert shop.client.browse("gone://orders.prepared.dead-letter") == ["homeless"]
