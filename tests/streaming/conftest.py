import pytest

import openmessaging.blocking as oms


@pytest.fixture
def mq(tmp_path):
    with oms.connect(tmp_path / "store", {"flush": "never"}) as opened:
        yield opened


def fill(mq, queue, bodies, **fields):
    with mq.create_producer() as producer:
        producer.send([producer.create_message(queue, body, **fields) for body in bodies])


def column(table, name):
    return table[name].to_pylist()
