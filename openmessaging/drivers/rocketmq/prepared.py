"""Prepared messages as RocketMQ transactional (half) messages.

A proxy can end a transaction for half a minute. After that, or if the request is lost, the decision is kept here and
sent at the broker's next transaction check.

A broker checks with any registered producer of the topic. The name server stores the topics of each producer id, so
that a new process gets the checks for transactions that an earlier one left open.

After their last check, the brokers move a message to an internal topic, where no redrive finds it. So the driver gives
the message up at that check at the latest: it stores a dead letter, and then rolls the message back.
"""

from __future__ import annotations

import logging
import math
import time
from collections import OrderedDict
from collections.abc import Sequence
from functools import partial
from typing import Any
from urllib.parse import quote, unquote

import msgspec

from openmessaging.drivers.mapping import unpacked
from openmessaging.drivers.partial import dead_letter as store_dead_letters
from openmessaging.drivers.rocketmq.client import Client
from openmessaging.drivers.rocketmq.codec import PREPARED, from_native
from openmessaging.drivers.rocketmq.connection import Proxy
from openmessaging.drivers.rocketmq.failures import ConnectionLost, ProxyError
from openmessaging.drivers.rocketmq.names import NAMES
from openmessaging.drivers.rocketmq.remoting import Brokers
from openmessaging.drivers.rocketmq.route import TRANSACTION
from openmessaging.drivers.rocketmq.sender import CLIENT, Sender, native_for
from openmessaging.drivers.rocketmq.topics import Topics
from openmessaging.model import dead_letter
from openmessaging.model.batch import encode_own
from openmessaging.model.driver.transaction import InDoubt, Preparation
from openmessaging.model.errors import OMSRuntimeException, transaction_error
from openmessaging.model.message import Record

logger = logging.getLogger("openmessaging")

_REMEMBERED = 10_000
"""The number of transactions remembered for late checks."""
_LOOKUP_INTERVAL = 30.0


class _HalfMessage(msgspec.Struct):
    """The data needed to commit or roll back a half message."""

    topic: str
    message_id: str
    native_id: str
    asked: bool = False
    decision: bool | None = None
    checks: int = 0
    giving_up: bool = False
    """Whether the message is being given up, or has been."""


class Prepared:
    """The prepared messages of an access point's producers. `last_check` is the brokers' `transactionCheckMax`."""

    def __init__(self, proxy: Proxy, topics: Topics, brokers: Brokers | None, sender: Sender, last_check: int) -> None:
        self._sender = sender
        self._last_check = last_check
        self._holders: dict[str, str] = {}
        """The name of the producer that holds each open transaction, by transaction id."""
        self._proxy = proxy
        self._brokers = brokers
        self._topics = topics
        self._halves: OrderedDict[str, _HalfMessage] = OrderedDict()
        self._doubts: dict[str, dict[str, InDoubt]] = {}
        """By producer id and transaction."""
        settings = proxy.types.Settings(client_type=proxy.types.ClientType.PRODUCER, access_point=proxy.endpoints)
        settings.publishing.validate_message_type = True
        self._client = Client(proxy, settings, self._on_command)
        self._senders: set[str] = set()
        """The topics registered for transaction checks."""
        self._noted: set[tuple[str, str]] = set()
        self._looked: dict[str, float] = {}
        """The time of the last name server lookup, by producer id."""

    async def prepare(self, preparation: Preparation) -> None:
        """Store a half message."""
        batch, check = preparation.batch, preparation.check
        topic = await self._topics.use(batch.destination, TRANSACTION)
        place = (_noted(preparation.producer), topic.native)
        if self._brokers is not None and place not in self._noted:
            await self._brokers.note(*place)
            self._noted.add(place)
        await self._register_topic(topic.native)
        (record,) = unpacked(batch)
        partition = batch.partition or 0
        group = topic.group(record.message_key, partition) if partition in topic.places else ""
        message = native_for(self._proxy.types, topic, record, group, TRANSACTION)
        system = message.system_properties
        system.message_type = self._proxy.types.MessageType.TRANSACTION
        system.orphaned_transaction_recovery_duration.FromSeconds(max(math.ceil(check.first), 1))
        message.user_properties[PREPARED] = f"{check.limit} {quote(preparation.producer, safe='')}"
        request = self._proxy.calls.SendMessageRequest(messages=[message])

        async def send() -> Any:
            return await self._proxy.call("SendMessage", CLIENT, request)

        answer = await self._proxy.retry(batch.destination, send, stores=True)
        half = _HalfMessage(topic.native, system.message_id, answer.entries[0].transaction_id)
        self._remember(preparation.transaction_id, half)

    async def _register_topic(self, topic: str) -> None:
        """Register as a producer of a topic, to receive its transaction checks."""
        if topic not in self._senders:
            self._senders.add(topic)
            self._client.settings.publishing.topics.add(name=topic)
            await self._proxy.retry(topic, self._client.register)
        else:
            await self._proxy.retry(topic, self._client.ensure_registered)

    def _remember(self, transaction_id: str, half: _HalfMessage) -> None:
        self._halves[transaction_id] = half
        while len(self._halves) > _REMEMBERED:
            self._halves.popitem(last=False)

    async def end(self, transaction_id: str, commit: bool) -> None:
        """Commit or roll back; idempotent. Raises OMSTransactionException for an unknown transaction, or one that ended
        with the opposite decision."""
        half = self._halves.get(transaction_id)
        if half is None:
            step = "End it where it was prepared, or answer when the listener is asked"
            raise transaction_error(f"the transaction {transaction_id} is not known here", next_step=step)
        if half.giving_up and half.decision is False and commit:
            step = "Redrive its message: see `oms dead-letter list QUEUE prepared`"
            raise transaction_error(f"the transaction {transaction_id} was given up", next_step=step)
        if half.decision is not None:
            if half.decision is not commit:
                raise transaction_error(f"the transaction {transaction_id} already ended with the opposite decision")
            return
        half.decision = commit
        self._holders.pop(transaction_id, None)
        for doubts in self._doubts.values():
            doubts.pop(transaction_id, None)
        await self._proxy.retry(f"transaction {transaction_id}", lambda: self._send_decision(half))

    async def _send_decision(self, half: _HalfMessage) -> None:
        types = self._proxy.types
        request = self._proxy.calls.EndTransactionRequest(
            topic=types.Resource(name=half.topic),
            message_id=half.message_id,
            transaction_id=half.native_id,
            resolution=types.TransactionResolution.COMMIT if half.decision else types.TransactionResolution.ROLLBACK,
            source=types.TransactionSource.SOURCE_SERVER_CHECK if half.asked else types.TransactionSource.SOURCE_CLIENT,
        )
        try:
            await self._proxy.call("EndTransaction", CLIENT, request)
        except ProxyError:
            return  # expired on the proxy; the broker will send a check

    def hold(self, asker: str, held: Sequence[str]) -> None:
        """Record that a producer now holds exactly the transactions `held`. Other access points do not see this."""
        of_others = {transaction_id: holder for transaction_id, holder in self._holders.items() if holder != asker}
        self._holders = of_others | dict.fromkeys(held, asker)

    async def asked(self, producer: str, maximum: int, asker: str | None = None) -> list[InDoubt]:
        """Return the new transaction checks for a producer id, except those that another producer holds."""
        now = time.monotonic()
        if self._brokers is not None and now > self._looked.get(producer, -_LOOKUP_INTERVAL) + _LOOKUP_INTERVAL:
            self._looked[producer] = now
            for topic in await self._brokers.noted(_noted(producer)):
                await self._register_topic(topic)
        if self._senders:
            try:
                await self._client.ensure_registered()
            except ConnectionLost, ProxyError:
                return []
        doubts = self._doubts.get(producer, {})
        for_asker = [each for each in doubts if self._holders.get(each, asker) == asker]
        return [doubts.pop(each) for each in for_asker[:maximum]]

    def _on_command(self, command: Any) -> None:
        """Handle a transaction check."""
        if command.WhichOneof("command") != "recover_orphaned_transaction_command":
            return
        question = command.recover_orphaned_transaction_command
        message = question.message
        record = from_native(message)
        transaction_id = str((record.headers or {}).get("transactionId") or question.transaction_id)
        brokers_checks = int(message.user_properties.get("TRANSACTION_CHECK_TIMES", 1))
        half = self._halves.get(transaction_id)
        if half is None:
            half = _HalfMessage("", "", "", checks=brokers_checks)
        elif transaction_id not in self._holders:
            half.checks += 1  # the broker's own count includes checks that reached no producer
        half.topic, half.message_id = message.topic.name, message.system_properties.message_id
        half.native_id, half.asked = question.transaction_id, True
        self._remember(transaction_id, half)

        limit, _, producer = message.user_properties.get(PREPARED, "").partition(" ")
        if half.decision is not None:
            self._proxy.spawn(partial(self._send_decision, half))
            return

        is_from_another_library = not producer
        if is_from_another_library or half.giving_up:
            return

        is_over_limit = limit.isdecimal() and half.checks > int(limit)
        if is_over_limit or brokers_checks >= self._last_check:
            half.giving_up = True
            self._proxy.spawn(partial(self._give_up, transaction_id, half, unquote(producer), record))
        else:
            self._doubt(transaction_id, half, unquote(producer), record)

    async def _give_up(self, transaction_id: str, half: _HalfMessage, producer: str, record: Record) -> None:
        """Store a half message as a dead letter, and then roll it back."""
        queue = NAMES.queue_of(half.topic) or half.topic
        reason = "its checks brought no decision"
        facts = dead_letter.gained_undecided(reason, queue, None, transaction_id, producer, time.time_ns() // 1_000_000)
        record.properties = {**(record.properties or {}), **facts}
        name = dead_letter.queue_of(queue, dead_letter.PREPARED_GROUP)
        try:
            await store_dead_letters(self._sender.put_anywhere, name, [record])
        except OMSRuntimeException as failure:
            half.giving_up = False
            logger.error("the transaction %s stays undecided, since it cannot be given up: %s", transaction_id, failure)
            return

        logger.warning("%s", dead_letter.undecided_warning(transaction_id, queue, reason))
        if half.decision is None:
            await self.end(transaction_id, False)

    def _doubt(self, transaction_id: str, half: _HalfMessage, producer: str, record: Any) -> None:
        now_ms = time.time_ns() // 1_000_000
        queue = NAMES.queue_of(half.topic) or half.topic
        prepared_ms = int((record.headers or {}).get("storeTimestamp") or now_ms)
        batch = encode_own([record], now_ms)
        self._doubts.setdefault(producer, {})[transaction_id] = InDoubt(
            transaction_id, queue, None, producer, prepared_ms, half.checks, now_ms, batch.head + batch.payload
        )

    async def close(self) -> None:
        """Stop receiving transaction checks."""
        await self._client.close()


def _noted(producer: str) -> str:
    """The name server's KV namespace for the topics of a producer id."""
    return f"oms-prepared-{quote(producer, safe='')}"
