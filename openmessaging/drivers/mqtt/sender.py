"""Publishing with QoS 1."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence

from paho.mqtt.reasoncodes import ReasonCode

from openmessaging.drivers.mapping import unpacked
from openmessaging.drivers.mqtt.codec import to_properties, topic_of
from openmessaging.drivers.mqtt.connection import Session
from openmessaging.drivers.mqtt.failures import refused
from openmessaging.drivers.partial import Outcome
from openmessaging.drivers.retries import Retries
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.spi import Durability, OutgoingBatch, Placement

WINDOW = 10_000
"""The limit of unacknowledged messages per call."""


class Sender:
    """Publishes batches on a session. `timeout`: how long to wait for a PUBACK, in seconds."""

    def __init__(self, session: Session, timeout: float) -> None:
        self._session = session
        self._timeout = timeout
        self._retries = Retries("mqtt", timeout)

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Publish all messages and wait for their PUBACKs. A batch fails if any of its messages does."""
        outcomes: list[Outcome] = []
        while len(outcomes) < len(batches):
            try:
                await self._await_connection()
            except OMSRuntimeException as failure:
                return outcomes + [failure] * (len(batches) - len(outcomes))
            outcomes += await self._put(batches[len(outcomes) :])
        return outcomes

    async def _await_connection(self) -> None:
        """Raises as `Outage.wait`. The client would keep a message, and send it even after its sender has given up."""
        outage = self._retries.begin(longest=0.1)
        while (failure := self._session.failure) is not None:
            step = "Check whether the broker is running, then try again"
            await outage.wait(
                error(Code.SERVICE_NOT_AVAILABLE, f"no connection to the broker: {failure}", next_step=step)
            )

    async def _put(self, batches: Sequence[OutgoingBatch]) -> list[Outcome]:
        """Publish the leading batches: up to `WINDOW` messages, but at least one batch."""
        sent: list[list[asyncio.Future[ReasonCode]] | OMSRuntimeException] = []
        answers: list[asyncio.Future[ReasonCode]] = []
        for outgoing in batches:
            if answers and len(answers) + outgoing.batch.count > WINDOW:
                break
            published = self._publish(outgoing)
            sent.append(published)
            if isinstance(published, list):
                answers += published
        if answers:
            await asyncio.wait(answers, timeout=self._timeout)
        store_ms = time.time_ns() // 1_000_000
        return [
            self._outcome(outgoing, each, store_ms) if isinstance(each, list) else each
            for outgoing, each in zip(batches, sent, strict=False)
        ]

    def _publish(self, outgoing: OutgoingBatch) -> list[asyncio.Future[ReasonCode]] | OMSRuntimeException:
        if outgoing.partition not in (None, 0):
            return bad_argument(f"{outgoing.destination} has no partition {outgoing.partition}", field="partition")
        topic = topic_of(outgoing.destination)
        now_ms = time.time_ns() // 1_000_000
        try:
            packets = [(record.data, to_properties(record, now_ms)) for record in unpacked(outgoing)]
            self._session.check(topic, packets)
        except OMSRuntimeException as failure:
            return failure
        return [self._session.publish(topic, payload, properties) for payload, properties in packets]

    def _outcome(
        self, outgoing: OutgoingBatch, answers: Sequence[asyncio.Future[ReasonCode]], store_ms: int
    ) -> Outcome:
        for answer in answers:
            if not answer.done():
                return error(
                    Code.REQUEST_TIMEOUT,
                    f"no answer within {self._timeout:g} s; it may have been stored",
                    next_step="Send it again",
                )
            reason = answer.result()
            if reason.value:  # includes "no matching subscribers", which MQTT counts as success
                return refused(reason, outgoing.destination)
        return Placement(0, -1, store_ms, Durability.MEMORY)
