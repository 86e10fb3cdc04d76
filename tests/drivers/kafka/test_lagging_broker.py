"""A new topic on a cluster of which one broker lags, on a stand-in for the admin client."""

from concurrent.futures import Future
from types import SimpleNamespace as Some

import pytest
from confluent_kafka import KafkaError, KafkaException

from openmessaging.drivers.kafka.topics import Topics
from openmessaging.model.errors import OMSDestinationException


class Admin:
    """Answers whether the topic is known as `known` says, one answer for each request."""

    def __init__(self, known):
        self.known = known

    def describe_topics(self, topics, **_):
        answer = Future()
        if self.known.pop(0):
            rights = [Some(name="READ")]
            answer.set_result(Some(authorized_operations=rights, partitions=[Some(replicas=[1, 2, 3])], topic_id="t"))
        else:
            answer.set_exception(KafkaException(KafkaError(KafkaError.UNKNOWN_TOPIC_OR_PART)))
        return {"orders": answer}


async def test_a_new_topic_is_found_although_a_broker_does_not_know_it_yet():
    admin = Admin([False, *[True] * 5, False, False, True])
    topics = Topics(admin, {}, Some(count=3, config={}), 30.0, 1, None)
    with pytest.raises(OMSDestinationException):
        await topics.find("default://orders")
    await topics._await_propagation("orders", True)
    assert (await topics.find("default://orders")).replicas == 3
    assert not admin.known
