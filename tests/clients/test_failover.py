"""Clients on three nodes whose leader is lost while they send and receive."""

import asyncio
from collections import defaultdict

import pytest

from openmessaging.conformance.kit import Kit, Producer
from openmessaging.testing.servers.cluster import LocalCluster
from tests.clients.programs import LANGUAGES, client
from tests.waiting import ENDLESS, until_async

KEYS = [f"key-{number}" for number in range(8)]
BETWEEN_FAULTS = 200


class Traffic:
    """Numbered messages of several keys. No send is repeated here, so a loss or a double is the client's."""

    def __init__(self) -> None:
        self.sent = dict.fromkeys(KEYS, 0)
        self.received = defaultdict(dict)
        """By key, the number in each message by its offset. A redelivery has the same offset, a double another."""
        self.ending = False

    async def send(self, producer: Producer, key: str) -> None:
        while not self.ending:
            await producer.send("numbers", str(self.sent[key]), key=key)
            self.sent[key] += 1

    async def receive(self, kit: Kit, senders: asyncio.Future) -> None:
        consumer = await kit.pull("numbers", "g", invisible_time=ENDLESS)  # no message may wait for its lease
        while not senders.done() or (await kit.do("describeGroup", queue="numbers", group="g"))["lag"]:
            some = await consumer.batch(100, 0.2)
            for each in some:
                assert each.count == 1
                self.received[each.header("messageKey")][each.header("offset")] = int(each.text)
            if some:
                await consumer.ack(*some)

    async def goes_on(self, senders: asyncio.Future) -> None:
        wanted = sum(self.sent.values()) + BETWEEN_FAULTS
        await until_async(lambda: senders.done() or sum(self.sent.values()) >= wanted)


def kill(cluster: LocalCluster) -> None:
    cluster.leader().kill()


def freeze(cluster: LocalCluster) -> None:
    cluster.leader().pause()


def hand_over(cluster: LocalCluster) -> None:
    cluster.transfer(cluster.followers()[0])


def heal(cluster: LocalCluster) -> None:
    for node in cluster.nodes.values():
        if node.paused:
            node.resume()
    cluster.start()


@pytest.mark.parametrize("language", LANGUAGES)
async def test_nothing_is_lost_doubled_reordered_or_stranded(language: str) -> None:
    traffic = Traffic()
    with LocalCluster() as cluster:
        async with client(language, cluster.url) as kit:
            await kit.create("numbers", 4)
            producer = await kit.producer()
            senders = asyncio.gather(*(traffic.send(producer, key) for key in KEYS))
            receiver = asyncio.create_task(traffic.receive(kit, senders))
            for fault in (kill, freeze, hand_over, kill):
                await traffic.goes_on(senders)
                await asyncio.to_thread(fault, cluster)
                await traffic.goes_on(senders)
                await asyncio.to_thread(heal, cluster)
            traffic.ending = True
            await asyncio.gather(senders, receiver)
    for key, count in traffic.sent.items():
        assert [number for _, number in sorted(traffic.received[key].items())] == list(range(count))
