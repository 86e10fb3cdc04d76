"""The MQTT 5 driver."""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence

from paho.mqtt.client import MQTTMessage

from openmessaging.drivers.connecting import Servers
from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.mqtt.codec import NAMING, topic_of
from openmessaging.drivers.mqtt.connection import Session
from openmessaging.drivers.mqtt.sender import Sender
from openmessaging.drivers.mqtt.source import MqttSource
from openmessaging.drivers.partial import Outcome, PartialDriver, check_spec, closed
from openmessaging.model.batch import encode_own
from openmessaging.model.errors import Code, OMSRuntimeException, error, unsupported
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability, OutgoingBatch, SubscriptionSpec

SENDER_EXPIRY_S = 300
"""The session expiry of the publishing connection."""
CONSUMER_EXPIRY_S = 7 * 86_400
"""The session expiry of a named consumer: how long the broker keeps its messages while it is offline."""
ANONYMOUS_EXPIRY_S = 10
"""The session expiry of an anonymous consumer: enough to reconnect, but short, because messages routed to a dead
consumer are lost to its group."""
PACKET_OVERHEAD = 1_000
"""The bytes reserved in a packet for everything but the body and the message's properties."""


class MqttDriver(PartialDriver):
    """A driver with one connection for publishing and one per subscription. `timeout`: the send timeout in seconds."""

    capabilities = frozenset(
        {
            Capability.LEASE,
            Capability.EXTEND_LEASE,
            Capability.NACK_DELAY,
            Capability.DEAD_LETTER,
            Capability.BROADCAST,
            Capability.EXPIRY,
        }
    )
    max_body_bytes = 16 << 20

    def __init__(self, servers: Servers, client_id: str | None, timeout: float) -> None:
        super().__init__()
        self._servers = servers
        self._client_id = client_id
        self._sends = Session(servers, f"oms-{secrets.token_hex(8)}", SENDER_EXPIRY_S, _ignore)
        self._sender = Sender(self._sends, timeout)
        self._names: set[str] = set()

    async def open(self) -> None:
        """Connect. Raises OSError, OMSSecurityException."""
        await self._sends.open()
        if self._sends.largest is not None:
            self.max_body_bytes = max(min(self.max_body_bytes, self._sends.largest - PACKET_OVERHEAD), 0)

    async def partition_count(self, destination: str) -> int:  # noqa: ARG002 - part of the interface
        """Return 1: an MQTT topic has no partitions."""
        return 1

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store batches, and return the outcome of each."""
        return await self._sender.put(batches)

    async def subscribe(self, spec: SubscriptionSpec) -> ForeignSubscription:
        """Join a group; the broker keeps its messages from now on.

        Raises OMSUnsupportException for a start in the past and other options that MQTT lacks,
        `Code.SERVICE_NOT_AVAILABLE` if the broker is unreachable.
        """
        check_spec(spec, broadcast=True)
        if spec.config.start not in ("earliest", "latest"):
            raise unsupported(f"start {spec.config.start}", next_step="MQTT has no messages from before a subscription")
        if self._closed:
            raise closed()
        name, expiry_s = self._session_name(spec)
        source = MqttSource(lambda: self._names.discard(name))
        session = Session(self._servers, name, expiry_s, source.arrive, persistent=name in self._names)
        source.attach(session)
        try:
            await session.open()
            topic = topic_of(spec.destination)
            await session.subscribe(topic if spec.broadcast else f"$share/{NAMING.group(spec.group)}/{topic}")
        except BaseException as cause:
            await source.close()  # or the session would reconnect for ever
            if isinstance(cause, OSError) and not isinstance(cause, OMSRuntimeException):
                raise error(Code.SERVICE_NOT_AVAILABLE, f"no broker answers: {cause}", next_step="Start it") from cause
            raise
        return ForeignSubscription(source, spec, self._dead_letter, redelivers=False)

    def _session_name(self, spec: SubscriptionSpec) -> tuple[str, int]:
        """A consumer's client id and session expiry. With `CLIENT_ID`, the ids are the same after a restart."""
        if self._client_id is None or spec.broadcast:
            return f"oms-{secrets.token_hex(8)}", ANONYMOUS_EXPIRY_S
        prefix = f"{self._client_id}/{NAMING.group(spec.group)}/{topic_of(spec.destination)}"
        number = 0
        while (name := f"{prefix}/{number}") in self._names:
            number += 1
        self._names.add(name)
        return name, CONSUMER_EXPIRY_S

    async def _dead_letter(self, queue: str, records: list[Record]) -> None:
        await self.send([OutgoingBatch(queue, None, encode_own(records, time.time_ns() // 1_000_000))])

    async def disconnect(self) -> None:
        """Disconnect."""
        await self._sends.close()


def _ignore(_: MQTTMessage) -> None:
    """A sender subscribes to nothing."""
