"""Keys, properties and header fields, between a release and today's code, on the brokers that store them as text."""

import asyncio

import pytest

import openmessaging as oms
from tests.released import FIFTH
from tests.releases.shop import PATIENCE
from tests.releases.upgrading import Release, deploys, on

pytestmark = pytest.mark.slow


async def send(shop, queue):
    """Send batches of like messages, a mixed batch and single messages. Return what each of them should read as."""
    from openmessaging.model.keys import key_of_bytes

    kinds = [
        lambda n: {},
        lambda n: {"key": f"customer-{n}", "properties": {"traceparent": f"00-{n:032x}-01", "type": "100% new"}},
        lambda n: {"properties": {"traceparent": f"00-{n:032x}-01"}, "trace_id": f"{n:032x}", "correlation_id": "c"},
        lambda n: {"key": key_of_bytes(b"\xff\x00\r\n%d" % n), "properties": {"raw": b"\xff\x00", "text": b"as bytes"}},
        lambda n: {"key": "ключ", "properties": {"größe": "Grüße", "nul": f"a\0{n}", "empty": ""}},
        lambda n: {"properties": {"n": -n, "large": (1 << 63) - 1, "share": n / 3, "is_odd": n % 2 == 1}},
        lambda n: {"key": "k", "properties": dict.fromkeys(["body", "key", "oms", "oms-types", "oms-p-x"], f"v{n}")},
        lambda n: {"properties": {"oms-priority": n, "content-type": "a/b", "a=b,c": 1.5}},
        lambda n: {"properties": {"ce_specversion": "1.0", "ce_datacontenttype": "a/b", "content-type": "c/d"}},
        lambda n: {"key": "k", "properties": {f"p{at}": f"v{at}" if at % 2 else at + n for at in range(200)}},
    ]
    batches = [[kind(n) for n in range(20)] for kind in kinds]
    batches.append([kind(n) for n in range(3) for kind in kinds])
    batches += [[kind(7)] for kind in kinds]

    sent = []
    async with oms.connect(shop.url) as mq, mq.create_producer() as producer:
        await mq.resource_manager().create_queue(queue, partitions=3)
        for batch in batches:
            messages = [producer.create_message(queue, b"body %d" % n, **fields) for n, fields in enumerate(batch)]
            await asyncio.gather(*map(producer.send_async, messages))
            sent += messages

    names = ["messageId", "bornTimestamp", "bornHost", "traceId", "correlationId", "partition"]
    return sorted(repr([*map(each.get_header, names), each.body, each.key_bytes, each.properties]) for each in sent)


async def receive(shop, queue, count):
    """Return what the messages of a queue read as."""
    received = []
    async with oms.connect(shop.url) as mq, mq.create_pull_consumer(queue, "g", start="earliest") as consumer:
        while len(received) < int(count):
            messages = await consumer.batch_receive(100, PATIENCE)
            assert messages
            await consumer.ack(messages)
            received += messages

    names = ["messageId", "bornTimestamp", "bornHost", "traceId", "correlationId", "partition"]
    return sorted(repr([*map(each.get_header, names), each.body, each.key_bytes, each.properties]) for each in received)


@deploys(FIFTH)
@on("redis", "kafka")
def test_messages_are_read_as_they_were_sent(deploy, url):
    sent = Release(deploy.before, url).run(send, "orders")
    assert Release(deploy.after, url).run(receive, "orders", str(len(sent))) == sent
