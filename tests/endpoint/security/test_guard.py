"""Permission checks on a real store, including permissions that change."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from openmessaging.drivers.embedded import driver as embedded
from openmessaging.endpoint.security.audit import Audit
from openmessaging.endpoint.security.grants import parse_grant
from openmessaging.endpoint.security.guard import REFUSED_AFTER, Guard, OpenResources
from openmessaging.endpoint.security.identity import Identity
from openmessaging.endpoint.security.quotas import Quota, Usage
from openmessaging.model.access_point import parse
from openmessaging.model.batch import encode, encode_shared
from openmessaging.model.driver.rpc import DirectRequest, RpcKind, RpcMessage
from openmessaging.model.driver.settings import Backoff, GroupConfig
from openmessaging.model.driver.transaction import Preparation, Settlement, TransactionCheck
from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException, error
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch, SubscriptionSpec, Unique
from tests.servers import memory
from tests.waiting import PATIENCE

ORDERS, OTHER = "default://orders", "default://other"
counter = itertools.count()


def batch(queue: str, *bodies: bytes, **properties: object) -> OutgoingBatch:
    records = [Record(body, None, dict(properties) or None) for body in bodies]
    first = next(counter) * 100
    return OutgoingBatch(
        queue, None, encode(records, shared=encode_shared({}), born_ms=1, producer_id=1, first_sequence=first)
    )


class RequestSink:
    """A store and identities on it."""

    def __init__(self, driver: Any) -> None:
        self.driver = driver
        self.open_resources = OpenResources()
        self.audit = Audit(None, lambda: 0)

    def guard(self, *grants: str, name: str = "alice", usage: Usage | None = None) -> Guard:
        identity = Identity(name, "token", [parse_grant(text) for text in grants], usage=usage)
        return Guard(self.driver, identity, self.open_resources, self.audit)


@asynccontextmanager
async def sink(**options: object) -> AsyncIterator[RequestSink]:
    driver = await embedded.open(parse(memory()), dict(options))
    try:
        yield RequestSink(driver)
    finally:
        await driver.close()


def run(work: Callable[[RequestSink], Awaitable[None]]) -> None:
    async def whole() -> None:
        async with sink() as opened:
            await work(opened)

    asyncio.run(whole())


def test_sends_and_receives_where_it_may() -> None:
    async def work(sink: RequestSink) -> None:
        guard = sink.guard("send,receive default://orders")
        await guard.send([batch(ORDERS, b"1")])
        done: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        guard.submit(batch(ORDERS, b"2"), lambda placed, failure: done.set_result(placed or failure))
        await done
        subscription = await guard.subscribe(SubscriptionSpec(ORDERS, "kitchen", GroupConfig()))
        found = await subscription.fetch(10, 1 << 20, PATIENCE)
        await guard.commit([batch(ORDERS, b"3")], [Settlement(subscription, found[0].lease_id, None)])
        await subscription.close()
        await guard.close()
        assert (await sink.driver.describe_queue(ORDERS)).messages == 3

    run(work)


def test_one_forbidden_queue_keeps_the_whole_send_back() -> None:
    async def work(sink: RequestSink) -> None:
        guard = sink.guard("send default://orders")
        for send in (guard.send, lambda batches: guard.commit(batches, [])):
            with pytest.raises(OMSSecurityException, match=r"no right to send default://other.*oms user grant alice"):
                await send([batch(ORDERS, b"1"), batch(OTHER, b"2")])
        for one in (guard.send_now, lambda each: guard.submit(each, print)):
            with pytest.raises(OMSSecurityException, match="1403"):
                one(batch(OTHER, b"x"))
        assert await sink.driver.list_queues("default") == []

    run(work)


def test_a_right_that_is_taken_away_ends_a_fetch_that_waits() -> None:
    async def work(sink: RequestSink) -> None:
        guard = sink.guard("receive default://orders")
        subscription = await guard.subscribe(SubscriptionSpec(ORDERS, "kitchen", GroupConfig()))
        fetching = asyncio.ensure_future(subscription.fetch(1, 1 << 20, PATIENCE))
        await asyncio.sleep(0)
        guard.identity.regrant([], [], None)
        await sink.driver.send([batch(ORDERS, b"1")])
        with pytest.raises(OMSSecurityException, match="1403"):
            await fetching
        with pytest.raises(OMSSecurityException, match="1403"):
            await subscription.fetch(1, 1 << 20, 0.0)
        allowed = await sink.driver.subscribe(SubscriptionSpec(ORDERS, "kitchen", GroupConfig()))
        [delivery] = await allowed.fetch(1, 1 << 20, PATIENCE)
        assert delivery.attempt == 1  # what was leased for it went back uncounted

    run(work)


def test_an_identity_that_has_ended_may_do_nothing_more() -> None:
    async def work(sink: RequestSink) -> None:
        guard = sink.guard("* *")
        await guard.send([batch(ORDERS, b"1")])
        ended: list[OMSRuntimeException] = []
        guard.identity.open.add(ended.append)
        guard.identity.end(error(1401, "the token has expired"))
        assert [each.code for each in ended] == [1401]
        with pytest.raises(OMSSecurityException, match="1401"):
            await guard.send([batch(ORDERS, b"2")])
        with pytest.raises(OMSSecurityException, match="1401"):
            await guard.open_producer("x")
        with pytest.raises(OMSSecurityException, match="1401"):
            await guard.list_queues("default")

    run(work)


def test_dead_letters_go_back_only_where_their_mover_may_send() -> None:
    """Where a dead letter came from is a property, which whoever may send to its queue can write."""

    async def work(sink: RequestSink) -> None:
        config = GroupConfig(backoff=Backoff(max_delivery=1))
        await sink.driver.send([batch(OTHER, b"secret")])
        dead = "default://dead"
        forged = {"dead-letter.queue": OTHER}
        await sink.driver.send(
            [batch(dead, b"mine", **{"dead-letter.queue": ORDERS}), batch(dead, b"forged", **forged)]
        )
        guard = sink.guard("receive default://dead", "send default://orders")
        subscription = await guard.subscribe(SubscriptionSpec(dead, "redrive", config))
        deliveries = await subscription.fetch(10, 1 << 20, PATIENCE)
        for lease_id in {each.lease_id for each in deliveries}:
            refused = await subscription.move(lease_id, None, None, 3)
        assert [each.reason for each in refused] == ["no right to send to default://other"]
        assert (await sink.driver.describe_queue(ORDERS)).messages == 1
        assert (await sink.driver.describe_queue(OTHER)).messages == 1
        with pytest.raises(OMSSecurityException, match="1403"):
            await subscription.move(deliveries[0].lease_id, None, OTHER, 3)

    run(work)


def test_named_producers_belong_to_who_may_send_where_they_sent() -> None:
    async def work(sink: RequestSink) -> None:
        till = sink.guard("send default://orders")
        opened = await till.open_producer("till")
        outgoing = batch(ORDERS, b"1")
        outgoing.unique = Unique(opened.name, opened.epoch, 0)
        await till.commit([outgoing], [])
        with pytest.raises(OMSSecurityException, match="1403"):
            await sink.guard("send default://other", name="bob").open_producer("till")

    run(work)


def test_mail_needs_the_right_of_its_direction() -> None:
    async def work(sink: RequestSink) -> None:
        came: list[RpcMessage] = []
        service = sink.guard("receive default://orders/kitchen", name="service")
        client = sink.guard("send default://orders", name="client")
        stranger = sink.guard("look *", name="stranger")
        at_service = await service.open_mailbox(came.append, (ORDERS, "kitchen"))
        at_client = await client.open_mailbox(came.append)
        assert client.post(at_service, RpcMessage(RpcKind.PING, "c"))
        assert service.post(at_client, RpcMessage(RpcKind.ANSWER, "c"))
        assert len(came) == 2
        for address in (at_service, at_client):
            with pytest.raises(OMSSecurityException, match="1403"):
                stranger.post(address, RpcMessage(RpcKind.ANSWER, "c"))
        with pytest.raises(OMSSecurityException, match="1403"):
            client.post(at_client, RpcMessage(RpcKind.ANSWER, "c"))
        for forbidden in ((ORDERS, "bar"), None):
            with pytest.raises(OMSSecurityException, match="1403"):
                await service.open_mailbox(came.append, forbidden)
        await stranger.close_mailbox(at_client)
        assert sink.driver.has_mailbox(at_client)
        await client.close_mailbox(at_client)
        assert not sink.driver.has_mailbox(at_client)

    run(work)


def test_a_service_that_lost_its_right_is_handed_nothing_more() -> None:
    async def work(sink: RequestSink) -> None:
        handed: list[DirectRequest] = []
        capacity = SimpleNamespace(capacity=1, offer=lambda *, sure: handed.append)
        service = sink.guard("receive default://orders/kitchen")
        service.mailboxes.open("a" * 32, lambda _: None, (ORDERS, "kitchen"), capacity)
        [(_, opened)] = sink.driver.mailboxes.sinks(ORDERS)
        assert opened.offer() is not None
        service.identity.regrant([], [], None)
        assert opened.offer() is None
        service.identity.ended = error(1401, "its token has ended")
        assert opened.offer() is None

    run(work)


def test_nobody_takes_over_a_mailbox() -> None:
    async def work(sink: RequestSink) -> None:
        first: list[RpcMessage] = []
        second: list[RpcMessage] = []
        alice, mallory = sink.guard("send *"), sink.guard("send *", name="mallory")
        alice.mailboxes.open("a" * 32, first.append, None)
        sink.driver.mailboxes.open("b" * 32, first.append, None)  # of one who may do everything
        for address in ("a" * 32, "b" * 32):
            with pytest.raises(OMSSecurityException, match="another user's"):
                mallory.mailboxes.open(address, second.append, None)
            mallory.mailboxes.close(address)
            assert sink.driver.has_mailbox(address)
        take = second.append
        alice.mailboxes.open("a" * 32, take, None)  # over a new connection
        alice.mailboxes.close("a" * 32, first.append)  # the old one's end
        assert sink.driver.has_mailbox("a" * 32)
        alice.mailboxes.close("a" * 32, take)
        assert not sink.driver.has_mailbox("a" * 32)
        assert sink.open_resources.mailboxes == {}

    run(work)


def test_views_are_renewed_by_who_may_read_the_queue() -> None:
    async def work(sink: RequestSink) -> None:
        await sink.driver.create_queue(ORDERS, 1, {"compact": True})
        reader, other = sink.guard("browse default://orders"), sink.guard("browse default://other", name="bob")
        view = await reader.open_view(ORDERS)
        await reader.renew_view(view.id)
        for attempt in (other.renew_view, other.close_view):
            with pytest.raises(OMSSecurityException, match="1403"):
                await attempt(view.id)
        await reader.close_view(view.id)

    run(work)


def test_rates_refuse_what_comes_too_fast_and_count_once() -> None:
    async def work(sink: RequestSink) -> None:
        now = [100.0]
        usage = Usage("alice", Quota(messages_per_s=10), lambda: now[0])
        guard = sink.guard("send *", usage=usage)
        await guard.send([batch(ORDERS, *[b"x"] * 25)])  # more than a second's worth passes, and is owed
        loop = asyncio.get_running_loop()
        server_event: asyncio.Future[BaseException | None] = loop.create_future()
        began = loop.time()
        assert guard.send_now(batch(ORDERS, b"x")) is None
        guard.submit(batch(ORDERS, b"x"), lambda _, failure: server_event.set_result(failure))
        assert "used up its rate" in str(await server_event)
        assert loop.time() - began >= REFUSED_AFTER, "a flood would go on at once"
        now[0] += 1.6
        await guard.send([batch(ORDERS, b"x")])
        assert (await sink.driver.describe_queue(ORDERS)).messages == 26

    run(work)


def test_what_is_stored_within_the_call_is_counted_once() -> None:
    async def work(sink: RequestSink) -> None:
        usage = Usage("alice", Quota(messages_per_s=50), lambda: 0.0)
        guard = sink.guard("send *", usage=usage)
        with pytest.raises(OMSRuntimeException, match="1502"):
            while True:
                if guard.send_now(batch(ORDERS, b"x")) is None:  # quicker with the next turn
                    await guard.send([batch(ORDERS, b"x")])
        assert (await sink.driver.describe_queue(ORDERS)).messages == 50

    run(work)


def test_who_has_used_up_his_rate_prepares_and_copies_nothing() -> None:
    async def work(sink: RequestSink) -> None:
        usage = Usage("alice", Quota(messages_per_s=1), lambda: 0.0)
        guard = sink.guard("* *", usage=usage)
        await guard.send([batch(ORDERS, b"x")])
        preparation = Preparation(batch(ORDERS, b"x"), "t", "p", TransactionCheck())
        with pytest.raises(OMSRuntimeException, match="1502"):
            await guard.prepare(preparation)
        with pytest.raises(OMSRuntimeException, match="1502"):
            await guard.begin_copy("c", ORDERS, OTHER, [(0, 1)], True)
        assert await sink.driver.list_transactions() == []

    run(work)


def test_what_the_store_says_belongs_to_queues(tmp_path: Path) -> None:
    async def work(sink: RequestSink) -> None:
        await sink.driver.send([batch(ORDERS, b"1")])
        await sink.driver.create_queue(OTHER, 1, {})
        await sink.driver.begin_copy("c", ORDERS, OTHER, [(0, 1)], True)
        assert sink.driver.queues_of("copy", "c") == [ORDERS, OTHER]
        for kind in ("copy", "schedule", "route", "producer", "checks", "transaction"):
            assert sink.driver.queues_of(kind, "nothing") == []
        with pytest.raises(OMSSecurityException, match="1403"):
            await sink.guard("browse default://orders").advance_copy("c", 1)

    run(work)
