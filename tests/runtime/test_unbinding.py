"""A queue is unbound by one thread while another uses its subscription, as when a pattern's queue is deleted."""

import pytest

from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE


@pytest.mark.parametrize("call", ["fetch", "flush"])
def test_the_consumer_goes_on_with_its_other_queues(url: str, call: str) -> None:
    with (
        connect(url) as access_point,
        access_point.create_producer() as producer,
        access_point.create_pull_consumer(["goes", "stays"], "g") as consumer,
    ):
        subscription = consumer._buffer.subscription("default://goes")
        original = getattr(subscription, call)

        def overtaken(*arguments):
            setattr(subscription, call, original)
            consumer.unbind_queue("goes")
            return original(*arguments)

        setattr(subscription, call, overtaken)
        assert consumer.receive(0) is None
        consumer.flush()
        assert consumer.get_bind_queues() == {"default://stays"}
        producer.send(producer.create_message("stays", b"next"))
        assert consumer.receive(PATIENCE).data == b"next"
