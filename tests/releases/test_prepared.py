"""Prepared messages between the newest release and today's code."""

import pytest

import openmessaging.blocking as oms
from tests.released import FIFTH, ROOT, released, run, server
from tests.released import oms as run_oms
from tests.waiting import until

pytestmark = pytest.mark.slow

CRASHES = """
import os, sys
import openmessaging.blocking as oms

times = oms.transactions.TransactionCheck(first=0.5, interval=0.05, limit=100_000)
producer = oms.connect(sys.argv[1]).create_producer(transaction_state_check_listener=print, transaction_check=times)
producer.start()
producer.prepare(producer.create_message("orders", "paid"))
os._exit(0)
"""


@pytest.mark.parametrize("server_is_released", [True, False])
def test_a_program_without_an_id_commits_what_it_prepared_before_its_upgrade(tmp_path, server_is_released):
    with server(released(FIFTH) if server_is_released else ROOT, tmp_path) as running:
        run(released(FIFTH), "-c", CRASHES, running.url)

        with (
            oms.connect(running.url) as mq,
            mq.create_producer(transaction_state_check_listener=lambda _, context: context.commit()),
        ):
            (message,) = until(lambda: list(mq.resource_manager().browse("orders")))
            assert message.text == "paid"


def test_the_release_opens_a_store_with_a_message_that_was_given_up(tmp_path):
    url = f"oms:embedded://{tmp_path}/store"
    times = oms.transactions.TransactionCheck(expire=0.01)
    with (
        oms.connect(url) as mq,
        mq.create_producer(producer_id="shop", transaction_state_check_listener=print, transaction_check=times) as shop,
    ):
        shop.prepare(shop.create_message("orders", "paid"))
        until(lambda: mq.resource_manager().dead_letters("orders", "prepared"))

    assert run_oms(released(FIFTH), "receive", "orders.prepared.dead-letter", "--peek", "--url", url) == "paid\n"
