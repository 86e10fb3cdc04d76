"""ActiveMQ Artemis over AMQP 1.0, through Proton's engine on the event loop.

A topic is a multicast address, a subscription is a durable queue on it, and there are no partitions.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from importlib.metadata import version
from typing import Any

from proton import Delivery

from openmessaging.benchmark.driver import Deliveries, Driver, Durability, Send, Settings
from openmessaging.benchmark.drivers.inbox import Inbox
from openmessaging.benchmark.drivers.sharing import warn_once
from openmessaging.benchmark.drivers.urls import place_at, place_of
from openmessaging.drivers.amqp import encoding
from openmessaging.drivers.amqp.connection import Link
from openmessaging.drivers.amqp.links import Receiver
from openmessaging.drivers.amqp.management import Management, Refused
from openmessaging.drivers.connecting import Servers

CREDIT = 1000
"""The messages that a consumer may have fetched ahead, as with Qpid JMS."""
_SCHEMES = {"tcp": False, "amqp": False, "amqps": True}
_DATA = 0x75
# `proton.Message` takes longer to encode and decode a message than the engine takes to move it.
_DURABLE_DATA = b"\x00\x53\x70" + encoding.listed([encoding.simple(True)]) + bytes((0, 0x53, _DATA))
_EXISTS, _MISSING = "AMQ229019", "AMQ229203"


class AmqpSettings(Settings, frozen=True):
    """The keys of an Artemis driver file."""

    broker_address: str = ""


class AmqpDriver(Driver):
    """Durable messages. Producers share one connection, and consumers another."""

    settings_type = AmqpSettings

    def __init__(self, settings: AmqpSettings) -> None:
        super().__init__(settings)
        place = place_of(settings, "amqp", (), {"brokerAddress": settings.broker_address})
        servers = Servers.of(*place or place_at("brokerAddress", settings.broker_address, "amqp", _SCHEMES, {}))
        self._sending, self._receiving = Link(servers), Link(servers)
        self._management = Management(self._sending)
        self.versions["python-qpid-proton"] = version("python-qpid-proton")

    def describe_client(self) -> dict[str, str]:
        """Its messages, and its consumers' window."""
        return {"durable": "true", "credit": str(CREDIT)}

    async def open(self) -> None:
        """Connect, and ask the broker for its version and its journal's settings."""
        await self._sending.open()
        await self._receiving.open()
        self.versions["artemis"] = await self._admin("getVersion")
        stores = await self._admin("isPersistenceEnabled")
        waits = await self._admin("isJournalSyncNonTransactional")
        # A broker that waits for its journal may still have journal-datasync off, which it does not tell.
        self.durability = Durability(
            sync="never" if not stores else "unknown" if waits else "later",
            settings={"persistence-enabled": json.dumps(stores), "journal-sync-non-transactional": json.dumps(waits)},
        )

    async def _admin(self, operation: str, *arguments: Any, unless: str | tuple[()] = ()) -> Any:
        try:
            return await self._management.call("broker", operation, *arguments)
        except Refused as refusal:
            if not str(refusal).startswith(unless):
                raise

    async def create_topic(self, topic: str, partitions: int) -> None:
        """Create a topic, which Artemis calls an address."""
        if partitions > 1:
            warn_once(self.warnings, "Artemis has no partitions, so each topic is one")
        await self._admin("createAddress", topic, "MULTICAST")

    async def create_producer(self, topic: str) -> Send:
        """Create a producer."""
        if not await self._management.call(f"address.{topic}", "getQueueNames"):
            warn_once(self.warnings, "Artemis stores nothing for a topic without a subscription")
        sender = await (await self._sending.wire()).sender(topic)

        async def send(bodies: Sequence[bytes], keys: Sequence[str] | None) -> None:
            if keys is not None:
                warn_once(self.warnings, "Artemis has no partitions for keys to choose, so none are sent")
            answers = [sender.send(_DURABLE_DATA + encoding.binary(body)) for body in bodies]
            try:
                for answer in answers:
                    state, condition = await answer
                    if state != Delivery.ACCEPTED:
                        raise ConnectionError(f"the broker did not accept a message: {condition or state}")
            except BaseException:
                for answer in answers:
                    answer.cancel()
                raise

        return send

    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        """Create a consumer, and the subscription's queue if it is new."""
        queue = {"name": subscription, "address": topic, "routing-type": "MULTICAST", "durable": True}
        await self._admin("createQueue", json.dumps({**queue, "auto-delete": False}), unless=_EXISTS)
        inbox: Inbox[tuple[Delivery, bytes]] = Inbox()
        receiver = await (await self._receiving.wire()).receiver(
            f"{topic}::{subscription}",
            lambda delivery, data: inbox.put((delivery, data)),
            lambda: inbox.fail(ConnectionError()),
        )
        return _deliveries(receiver, inbox)

    async def delete_topic(self, topic: str) -> None:
        """Delete a topic with its subscriptions."""
        await self._admin("deleteAddress", topic, True, unless=_MISSING)

    async def close(self) -> None:
        """Disconnect."""
        await self._receiving.close()
        await self._sending.close()


async def _deliveries(receiver: Receiver, inbox: Inbox[tuple[Delivery, bytes]]) -> Deliveries:
    try:
        receiver.grant(CREDIT)
        with suppress(ConnectionError):
            while True:
                arrivals = await inbox.take()
                yield {0: [_body(data) for _, data in arrivals]}
                if receiver.close_reason is not None:
                    break
                for delivery, _ in arrivals:
                    receiver.accept(delivery)
                if (credit := receiver.credit) <= CREDIT // 2:
                    receiver.grant(CREDIT - credit)
        raise ConnectionError(receiver.close_reason)
    finally:
        receiver.close()


def _body(message: bytes) -> bytes:
    """The data section of a message. Each section begins with three bytes, of which the last is its kind."""
    at = 0
    while message[at + 2] != _DATA:
        at = encoding.skip(message, at + 3)
    return bytes(encoding.read(message, at + 3)[0])
