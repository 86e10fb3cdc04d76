# Generated from tests/runtime/aio/producing/test_prepared.py by scripts/unasync.py: change that file instead.
"""Prepared messages and transaction checks on the embedded store, both APIs."""

import pytest

from openmessaging.broker.atomic.prepared_partition import PreparedMessages
from openmessaging.model.driver.transaction import TransactionCheck
from openmessaging.model.errors import OMSRuntimeException, OMSTransactionException, OMSUnsupportException
from openmessaging.model.spi import Capability
from openmessaging.runtime.interceptor import InterceptContext, ProducerInterceptor
from openmessaging.runtime.threads.primitives import Event, sleep
from tests.runtime.limited_driver import hide
from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE, calls_of, until

SOON = TransactionCheck(first=0.02, interval=0.02, limit=3)
OFTEN = TransactionCheck(first=0.02, interval=0.02, limit=10_000)
LATE = TransactionCheck(first=600)


class Books:
    """A listener that says what it is told to say."""

    def __init__(self, *answers: str) -> None:
        self.answers = list(answers)
        self.asked: list[tuple[str, bytes]] = []
        self.done = Event()

    def check(self, message, context) -> None:
        self.asked.append((context.transaction_id, message.data))
        assert message.extension_header.transaction_id == context.transaction_id
        answer = self.answers.pop(0) if self.answers else "unknown"
        if not self.answers:
            self.done.set()
        if answer == "raise":
            raise ValueError("the books are closed")
        if answer != "silence":
            getattr(context, answer)()


def bodies(access_point, queue: str = "orders") -> list[bytes]:
    with access_point.create_pull_consumer(queue, group="reader") as consumer:
        found = consumer.batch_receive(timeout=0.02)
        for message in found:
            message.ack()
        return [message.data for message in found]


def until_decided(access_point) -> None:
    driver = access_point.get_driver()
    until(driver.list_transactions, lambda in_doubt: not in_doubt)


def test_it_is_received_after_the_commit_only(url: str) -> None:
    with connect(url) as access_point:
        with access_point.create_producer(transaction_state_check_listener=Books(), transaction_check=LATE) as producer:
            message = producer.create_message("orders", b"1", message_key="k", correlation_id="c")
            result = producer.prepare(message)
            assert result.message_id == message.message_id
            assert bodies(access_point) == []
            result.commit()
            result.commit()
            with pytest.raises(OMSTransactionException, match="committed"):
                result.rollback()
            dropped = producer.prepare(producer.create_message("orders", b"2"))
            dropped.rollback()
            dropped.rollback()
            with pytest.raises(OMSTransactionException, match="rolled back"):
                dropped.commit()
            assert "rolled back" in repr(dropped)
        with access_point.create_pull_consumer("orders") as consumer:
            (received,) = consumer.batch_receive(timeout=PATIENCE)
            assert received.message_id == result.message_id
            assert received.extension_header.transaction_id == result.transaction_id
            assert (received.message_key, received.extension_header.correlation_id) == ("k", "c")


def test_it_keeps_its_priority_and_its_delay(memory: str) -> None:
    with (
        connect(memory) as access_point,
        access_point.create_producer(transaction_state_check_listener=Books(), transaction_check=LATE) as producer,
    ):
        producer.send(producer.create_message("orders", b"before"))
        for body, headers in ((b"urgent", {"priority": 9}), (b"later", {"delay": 600.0})):
            (producer.prepare(producer.create_message("orders", body, **headers))).commit()
        assert bodies(access_point) == [b"urgent", b"before"]


def test_the_resource_manager_decides_where_the_producer_does_not(url: str) -> None:
    with connect(url) as access_point:
        manager = access_point.resource_manager()
        with access_point.create_producer(transaction_state_check_listener=Books(), transaction_check=LATE) as producer:
            for body in (b"1", b"2"):
                producer.prepare(producer.create_message("orders", body))
        first, second = manager.list_transactions()
        assert (first.destination, first.checks, first.producer) == ("default://orders", 0, "default")
        manager.end_transaction(first.transaction_id, commit=True)
        manager.end_transaction(first.transaction_id, commit=True)
        manager.end_transaction(second.transaction_id, commit=False)
        with pytest.raises(OMSTransactionException, match="rolled back"):
            manager.end_transaction(second.transaction_id, commit=True)
        assert manager.list_transactions() == []
        assert bodies(access_point) == [b"1"]
        hide(access_point, Capability.PREPARE)
        with pytest.raises(OMSUnsupportException, match="prepare"):
            manager.list_transactions()
        with pytest.raises(OMSUnsupportException, match="prepare"):
            manager.end_transaction(first.transaction_id, commit=True)


def test_without_a_listener_nothing_can_be_prepared(memory: str) -> None:
    with connect(memory) as access_point, access_point.create_producer() as producer:
        with pytest.raises(OMSTransactionException, match="transaction_state_check_listener"):
            producer.prepare(producer.create_message("orders", b""))
        with pytest.raises(OMSRuntimeException, match=r"transaction_check\.limit"):
            access_point.create_producer(transaction_check=TransactionCheck(limit=-1))
        with pytest.raises(OMSRuntimeException, match="producer_id"):
            access_point.create_producer(producer_id="a/b")


def test_it_is_refused_as_a_send_is_and_where_there_are_no_transactions(memory: str) -> None:
    with (
        connect(memory) as access_point,
        access_point.create_producer(transaction_state_check_listener=Books()) as producer,
    ):
        with pytest.raises(OMSRuntimeException, match="partition 7"):
            producer.prepare(producer.create_message("orders", b"", partition=7))
        producer._outbox.capabilities = frozenset()
        with pytest.raises(OMSUnsupportException):
            producer.prepare(producer.create_message("orders", b""))


def test_unknown_an_exception_and_no_answer_are_asked_again(memory: str) -> None:
    books = Books("unknown", "raise", "silence", "commit")
    with (
        connect(memory) as access_point,
        access_point.create_producer(
            transaction_state_check_listener=books,
            transaction_check=TransactionCheck(first=0.01, interval=0.01, limit=10),
        ) as producer,
    ):
        result = producer.prepare(producer.create_message("orders", b"1"))
        until_decided(access_point)
        assert books.asked == [(result.transaction_id, b"1")] * 4
        assert bodies(access_point) == [b"1"]
        result.commit()
        result.commit()


def checking(access_point, listener, times: TransactionCheck, producer_id: str | None = None):
    return access_point.create_producer(
        producer_id=producer_id, transaction_state_check_listener=listener, transaction_check=times
    )


def test_at_the_limit_it_is_a_dead_letter_that_a_redrive_delivers_to_every_group(url: str, caplog) -> None:
    books = Books("raise", "unknown", "silence")
    with connect(url) as access_point, checking(access_point, books, SOON, "shop") as producer:
        manager = access_point.resource_manager()
        assert bodies(access_point) == []
        message = producer.create_message("orders", b"1", message_key="k", properties={"order": 7}, ttl=0.05)
        transaction_id = (producer.prepare(message)).transaction_id
        (letter,) = until(lambda: manager.dead_letters("orders", "prepared"))

        assert letter.properties["dead-letter.transaction"] == transaction_id
        assert letter.properties["dead-letter.reason"] == "3 checks brought no decision"
        assert f"{transaction_id} is now a dead letter" in caplog.text
        with pytest.raises(OMSTransactionException, match="rolled back, or given up"):
            manager.end_transaction(transaction_id, commit=True)
        assert bodies(access_point) == []

        assert (manager.redrive("orders", "prepared")).redriven == 1
        for group in ("reader", "later"):
            with access_point.create_pull_consumer("orders", group=group) as consumer:
                received = consumer.receive(PATIENCE)
                assert (received.message_id, received.message_key) == (message.message_id, "k")
                assert dict(received.properties) == {"order": 7, "dead-letter.redrives": 1}
        assert manager.dead_letters("orders", "prepared") == []


def test_a_redrive_does_not_deliver_it_before_its_delay_is_over(memory: str) -> None:
    with (
        connect(memory) as access_point,
        checking(access_point, Books(), TransactionCheck(expire=0.01), "shop") as producer,
    ):
        manager = access_point.resource_manager()
        result = producer.prepare(producer.create_message("orders", b"1", delay=600.0))
        until(lambda: manager.dead_letters("orders", "prepared"))
        manager.redrive("orders", "prepared")

        assert bodies(access_point) == []
        assert producer.reschedule("orders", result.message_id, delay=0)
        assert until(lambda: bodies(access_point)) == [b"1"]


def test_no_check_rolls_back_or_uses_up_work_that_still_runs(url: str) -> None:
    own, colleague = Books(*["rollback"] * 6), Books("rollback")
    times = TransactionCheck(first=1, interval=0.02, limit=2)
    with (
        connect(url) as access_point,
        connect(url) as other,
        checking(access_point, own, times, "shop") as producer,
        checking(other, colleague, times, "shop"),
    ):
        result = producer.prepare(producer.create_message("orders", b"1"))
        assert own.done.wait_within(PATIENCE)
        result.commit()
        assert colleague.asked == []
        assert until(lambda: bodies(access_point)) == [b"1"]


def test_a_slow_listener_does_not_end_the_holds_of_its_producer(memory: str) -> None:
    reached, go = Event(), Event()

    def slow(message, context) -> None:
        reached.set()
        go.wait_within(PATIENCE)

    with connect(memory) as access_point, checking(access_point, slow, OFTEN, "shop") as producer:
        result = producer.prepare(producer.create_message("orders", b"1"))
        assert reached.wait_within(PATIENCE)
        with calls_of(PreparedMessages, "hold") as holds:
            until(lambda: holds.called)
        go.set()
        assert holds.call_args.args[3] == [result.transaction_id]


@pytest.mark.parametrize("producer_id", ["shop", None])
def test_its_listener_rolls_back_what_the_program_has_let_go_of(memory: str, producer_id: str | None) -> None:
    with (
        connect(memory) as access_point,
        checking(access_point, lambda _, context: context.rollback(), OFTEN, producer_id) as producer,
    ):
        producer.prepare(producer.create_message("orders", b"1"))
        until_decided(access_point)
        assert access_point.resource_manager().dead_letters("orders", "prepared") == []
        assert bodies(access_point) == []


def test_without_an_id_no_other_program_rolls_it_back(url: str, caplog) -> None:
    with connect(url) as access_point:
        with checking(access_point, Books(), OFTEN) as shop:
            shop.prepare(shop.create_message("orders", b"1"))
        assert "no producer id" in caplog.text

        stranger = Books("rollback", "rollback")
        with checking(access_point, stranger, OFTEN) as newsletter:
            (newsletter.prepare(newsletter.create_message("orders", b"2"))).commit()
            assert stranger.done.wait_within(PATIENCE)
            with checking(access_point, Books("commit"), OFTEN):
                until_decided(access_point)
        assert [message.data for message in access_point.resource_manager().browse("orders")] == [b"2", b"1"]


def test_another_producer_of_the_id_may_be_asked_and_no_other(memory: str) -> None:
    with connect(memory, {"PRODUCER_ID": "shop"}) as access_point:
        with access_point.create_producer(transaction_state_check_listener=Books(), transaction_check=OFTEN) as first:
            first.prepare(first.create_message("orders", b"1"))
        stranger, colleague = Books("rollback"), Books("commit")
        with access_point.create_producer(
            producer_id="bank", transaction_state_check_listener=stranger, transaction_check=OFTEN
        ):
            sleep(0.05)  # the time for which only the stranger could be asked
            with access_point.create_producer(
                producer_id="shop", transaction_state_check_listener=colleague.check, transaction_check=OFTEN
            ):
                until_decided(access_point)
        assert stranger.asked == []
        assert len(colleague.asked) == 1
        assert bodies(access_point) == [b"1"]


def test_checks_survive_a_restart_of_both_sides(tmp_path) -> None:
    url = f"oms:embedded://{tmp_path}/store"
    with (
        connect(url) as access_point,
        access_point.create_producer(transaction_state_check_listener=Books(), transaction_check=OFTEN) as producer,
    ):
        result = producer.prepare(producer.create_message("orders", b"1"))
    books = Books("commit")
    with (
        connect(url) as access_point,
        access_point.create_producer(transaction_state_check_listener=books, transaction_check=OFTEN),
    ):
        until_decided(access_point)
        assert books.asked == [(result.transaction_id, b"1")]
        assert bodies(access_point) == [b"1"]


def test_an_answer_that_comes_too_late_changes_nothing(memory: str) -> None:
    reached, go = Event(), Event()

    def slow(message, context) -> None:
        reached.set()
        go.wait_within(PATIENCE)
        context.rollback()

    with (
        connect(memory) as access_point,
        access_point.create_producer(transaction_state_check_listener=slow, transaction_check=OFTEN) as producer,
    ):
        result = producer.prepare(producer.create_message("orders", b"1"))
        assert reached.wait_within(PATIENCE)
        result.commit()
        go.set()
        until_decided(access_point)
        assert bodies(access_point) == [b"1"]


class Recorder(ProducerInterceptor):
    def __init__(self) -> None:
        self.seen: list[str] = []

    def pre_send(self, message, context: InterceptContext) -> None:
        self.seen.append("pre")

    def post_send(self, message, context: InterceptContext) -> None:
        self.seen.append("post")

    def on_error(self, message, context: InterceptContext, error: BaseException) -> None:
        self.seen.append("error")


def test_interceptors_run_around_prepare(memory: str) -> None:
    recorder = Recorder()
    with (
        connect(memory) as access_point,
        access_point.create_producer(transaction_state_check_listener=Books(), transaction_check=LATE) as producer,
    ):
        producer.add_interceptor(recorder)
        producer.prepare(producer.create_message("orders", b"1"))
        with pytest.raises(OMSRuntimeException):
            producer.prepare(producer.create_message("a/b", b"1"))
    assert recorder.seen == ["pre", "post", "pre", "error"]


def test_it_can_be_forwarded_and_leaves_its_transaction_id_behind(memory: str) -> None:
    with (
        connect(memory) as access_point,
        access_point.create_producer(transaction_state_check_listener=Books(), transaction_check=LATE) as producer,
        access_point.create_pull_consumer("orders") as consumer,
    ):
        (producer.prepare(producer.create_message("orders", b"1"))).commit()
        producer.send(consumer.receive(PATIENCE))
        forwarded = consumer.receive(PATIENCE)
        assert (forwarded.data, forwarded.get_header("transactionId")) == (b"1", None)
        fresh = producer.create_message("orders", b"2")
        fresh.set_header("transactionId", "mine")
        with pytest.raises(OMSRuntimeException, match="transactionId"):
            producer.send(fresh)
