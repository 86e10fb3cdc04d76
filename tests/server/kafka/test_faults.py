"""A disk that fails, and a server that is killed."""

import random
from contextlib import ExitStack

import pytest
from confluent_kafka import Producer

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka.errors import Error
from openmessaging.system.disk import SystemFile
from openmessaging.testing.servers import OmsServer
from tests.server.kafka.conftest import KAFKA
from tests.server.kafka.test_clients import consumer_of
from tests.server.kafka.wire import Wire, batch, produce
from tests.servers import serving
from tests.waiting import PATIENCE


def test_what_could_not_be_synced_is_neither_confirmed_nor_read(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(5, "Input/output error")

    with ExitStack() as stack:
        served = stack.enter_context(serving(str(tmp_path), kafka=KAFKA))
        address = served.node.kafka.bootstrap_servers
        with Wire(address) as wire, Wire(address) as again:
            wire.create("t")
            wire.produce("t", batch(b"safe"))
            for name in ("sync", "write_durable"):
                monkeypatch.setattr(SystemFile, name, fail)
            doubtful = batch(b"in doubt", producer_id=1, epoch=0, sequence=0)
            assert wire.call(produce("t", doubtful)) is None
            assert again.produce("t", doubtful).error_code == Error.KAFKA_STORAGE_ERROR
            assert again.commit("g", "t", 1) == Error.COORDINATOR_NOT_AVAILABLE
            assert again.values("t") == {0: b"safe"}
        with pytest.raises(OMSRuntimeException, match="read-only"):
            stack.close()


@pytest.mark.soak
def test_an_idempotent_producer_loses_and_doubles_nothing_through_kills():
    chance, errors, sent = random.Random(0), [], 0
    with OmsServer(kafka=True, environment={"OMS_SERVE_STORE_PARTITIONS": "4"}) as server:
        settings = {"enable.idempotence": True, "batch.num.messages": 5, "reconnect.backoff.max.ms": 100}
        producer = Producer({"bootstrap.servers": server.bootstrap_servers, **settings})
        for _ in range(30):
            for _ in range(5000):
                producer.produce("t", b"%d" % sent, partition=sent % 4, on_delivery=lambda x, _: errors.append(x))
                sent += 1
            enough = sent - chance.randrange(2000, 5000)
            while len(errors) < enough:
                assert producer.poll(PATIENCE)
            server.kill()
            server.start()
        assert (producer.flush(PATIENCE), set(errors)) == (0, {None})
        with consumer_of(server.bootstrap_servers) as consumer:
            consumer.subscribe(["t"])
            found = consumer.consume(sent, PATIENCE)
            assert sum(consumer.get_watermark_offsets(each)[1] for each in consumer.assignment()) == sent
        assert [int(x.value()) for x in found] == [4 * x.offset() + x.partition() for x in found]
        assert len(found) == sent
