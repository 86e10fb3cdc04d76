"""Topics and groups that the releases have in use go on, also beside them."""

import json

import pytest

import openmessaging.blocking as oms
from tests import released

EARLIER = """
import json, sys, openmessaging.blocking as oms
url, queue, group, step = sys.argv[1:]
with oms.connect(url, {"partitions": 5}) as mq, mq.create_producer() as producer:
    messages = [producer.create_message(queue, step.encode(), message_key=key) for key in "abcdef"]
    places = [producer.send(message).partition for message in messages]
    with mq.create_pull_consumer(queue, group=group) as consumer:
        found = [consumer.receive(timeout=60) for _ in range(6 if step == "first" else 12)]
        for message in found:
            if message.message_key not in "ad" or step != "first":
                message.ack()
        consumer.flush()
print(json.dumps([places, sorted([each.message_key, each.data.decode(), *each.properties] for each in found)]))
"""


@pytest.mark.parametrize("commit", released.RELEASES)
def test_names_unfinished_work_and_the_order_of_keys_go_on(kafka, queue, commit):
    sources, queue, group = released.released(commit), f"{queue}__eu", f"{queue}@eu"

    def earlier(step):
        return json.loads(released.run(sources, "-c", EARLIER, kafka.url, queue, group, step))

    places, _ = earlier("first")
    with oms.connect(kafka.url, {"auto_create": False}) as point:
        with point.create_pull_consumer(queue, group) as consumer:
            left = [consumer.receive(30) for _ in range(2)]
            assert sorted(message.key for message in left) == ["a", "d"]
            consumer.ack(left)
        assert [point.send(queue, b"today", key=key).partition for key in "abcdef"] == places
    assert earlier("last") == [places, [[key, step] for key in "abcdef" for step in ("last", "today")]]


def test_a_release_reads_the_records_of_a_new_topic(kafka, queue):
    with oms.connect(kafka.url) as point:
        for key in "abcdef":
            point.send(queue, b"today", key=key)
    _, found = json.loads(released.run(released.released(), "-c", EARLIER, kafka.url, queue, queue, "last"))
    assert found == [[key, step] for key in "abcdef" for step in ("last", "today")]
