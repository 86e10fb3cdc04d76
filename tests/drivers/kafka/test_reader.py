"""A read is tried again with a new Kafka consumer if a reused one has lost its connection.

The consumers are mocks, because with a real broker the timing decides which error is raised.
"""

from types import SimpleNamespace
from unittest import mock

import pytest
from confluent_kafka import KafkaError, KafkaException

import openmessaging as oms
from openmessaging.drivers.kafka import reader

TOPIC = SimpleNamespace(native="orders")


def client_that_answers(*answers):
    return mock.Mock(find_time=mock.Mock(side_effect=answers))


@pytest.mark.parametrize("code", [KafkaError._TRANSPORT, KafkaError._DESTROY_BROKER])
async def test_a_kept_client_that_has_lost_its_connection_is_replaced(monkeypatch, code):
    kept = client_that_answers(5, KafkaException(KafkaError(code)))
    new = client_that_answers(7)
    monkeypatch.setattr(reader, "Client", mock.Mock(side_effect=[kept, new]))
    pool = reader.Reader({})

    assert await pool.find_time(TOPIC, 0, 0) == 5
    assert await pool.find_time(TOPIC, 0, 0) == 7
    kept.consumer.close.assert_called_once()


async def test_the_failure_of_a_new_client_is_reported(monkeypatch):
    new = client_that_answers(KafkaException(KafkaError(KafkaError._DESTROY_BROKER)))
    monkeypatch.setattr(reader, "Client", mock.Mock(side_effect=[new]))

    with pytest.raises(oms.OMSRuntimeException, match="Try again when Kafka answers"):
        await reader.Reader({}).find_time(TOPIC, 0, 0)
