"""Responses never exceed the client's frame limit."""

import asyncio
import sys

import pytest
from msgspec import msgpack

from openmessaging import blocking
from openmessaging.drivers.embedded.aio import EmbeddedDriver
from openmessaging.endpoint.native.batches import fitting, last_fitting, validate_send
from openmessaging.endpoint.native.settings import Limits
from openmessaging.model.batch import OWN_IDS, encode, encode_shared
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery
from openmessaging.model.timing import Timing
from openmessaging.runtime.positions import messages_of
from openmessaging.wire import SendItem
from openmessaging.wire.bodies import delivered_pieces
from openmessaging.wire.operations import operation
from tests.servers import memory, serving
from tests.waiting import PATIENCE

ROOM = 20_000
SHARED = encode_shared({"bornHost": "here"})


def batch(*sizes: int) -> bytes:
    records = [Record(bytes([65 + at]) * size) for at, size in enumerate(sizes)]
    made = encode(records, shared=SHARED, born_ms=1_000, producer_id=7, first_sequence=40)
    return made.head + made.payload


def delivery(data: bytes, first: int, last: int, base: int = 100) -> Delivery:
    return Delivery("default://q", 0, base, 5, data, first, last, lease_id=3)


def facts(deliveries: list[Delivery]) -> list[tuple[int | None, str, bytes]]:
    return [(each.offset, each.message_id, each.data) for each in messages_of(deliveries)]


@pytest.mark.parametrize(
    ("deliveries", "taken"),
    [
        ([delivery(batch(100, 100), 0, 2)], 2),
        ([delivery(batch(*[4_000] * 10), 0, 10)], 4),
        ([delivery(batch(30_000, 10), 0, 2)], 1),
        ([delivery(data := batch(*[1_000] * 10), at, at + 1) for at in range(10)], 9),
        ([delivery(batch(8_000, 10), 0, 1), delivery(batch(10, 8_000), 1, 2, 102)], 2),
    ],
    ids=["small", "a long batch", "a large message", "a batch around each", "parts of two"],
)
def test_trimming_leaves_the_rest_and_keeps_messages_intact(deliveries: list[Delivery], taken: int) -> None:
    found, left = fitting(deliveries, ROOM)
    assert facts(found + left) == facts(deliveries)
    assert len(facts(found)) == taken
    assert taken == 1 or sum(map(len, delivered_pieces(found))) <= ROOM


def test_reading_backwards_returns_the_end() -> None:
    whole = delivery(batch(*[4_000] * 10), 0, 10)
    assert facts([last_fitting(whole, ROOM)]) == facts([whole])[-2:]
    assert last_fitting(whole, 100_000) is whole


def test_all_of_a_queue_comes_in_small_frames() -> None:
    """Read by position, taken in the order of keys, and sent: each message has its batch around it."""
    with (
        serving(memory(), {}, Limits(max_frame_bytes=200_000)) as server,
        blocking.connect(server.url) as access_point,
        access_point.create_producer() as producer,
    ):
        keys = [str(at) for at in range(60)]
        for _ in range(3):
            producer.send([producer.create_message("q", b"x" * 2_000, message_key=key) for key in keys])
        manager = access_point.resource_manager()
        assert len(list(manager.browse("q"))) == 180
        with access_point.create_pull_consumer("q", group="g", order="key") as consumer:
            found = []
            while len(found) < 180:
                some = consumer.batch_receive(180, timeout=PATIENCE)
                assert some
                consumer.ack(some)
                found += some
        assert sorted(message.offset for message in found) == list(range(180))
        with pytest.raises(OMSRuntimeException, match="the limit is 199,988") as refused:
            producer.send([producer.create_message("q", b"x" * 2_000) for _ in range(100)])
        assert (refused.value.code, refused.value.next_step) == (1413, "Send several lists")
        producer.send(producer.create_message("q", b"the next is stored"))
        assert manager.describe_queue("q").messages == 181


def test_a_server_that_answers_with_more_is_asked_for_less(monkeypatch: pytest.MonkeyPatch) -> None:
    """Servers of the first release do."""
    from openmessaging.drivers.oms import connection
    from openmessaging.endpoint.native import fetches, requests

    for module in (fetches, requests):
        monkeypatch.setattr(module, "fitting", lambda deliveries, _: (deliveries, []))
    monkeypatch.setattr(
        requests.Requests,
        "_result",
        lambda self, request, value: self._answer(requests.Kind.RESULT, request, requests._encode([value])),
    )
    monkeypatch.setattr(connection, "MAX_ANSWER_BYTES", 0)
    monkeypatch.setattr(EmbeddedDriver, "read_page", lambda *_: operation("read_page", ()))  # 0.1.0 lacks it

    async def reading(url: str) -> None:
        import openmessaging as oms

        async with oms.connect(url) as access_point, access_point.create_producer() as producer:
            for _ in range(50):
                await producer.send(producer.create_message("q", b"x" * 10_000))
            found = [message.offset async for message in access_point.resource_manager().browse("q")]
            assert found == list(range(50))
            async with access_point.create_pull_consumer("q", group="g") as consumer:
                assert len(await consumer.batch_receive(50, timeout=PATIENCE)) == 9

    with serving(memory(), {}, Limits(max_frame_bytes=100_000)) as server:
        asyncio.run(asyncio.wait_for(reading(server.url), 60))


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize(
    ("shared", "headers", "field"),
    [
        ({}, {"priority": "7"}, "priority"),
        ({}, {"delayTime": "soon"}, "delayTime"),
        ({}, {"expireTime": 1.5}, "expireTime"),
        ({}, {"messageId": "mine"}, "messageId"),
        ({}, {"correlationId": 17}, "correlationId"),
        ({"bornTimestamp": [1]}, None, "bornTimestamp"),
    ],
)
def test_a_header_that_the_broker_could_not_use_is_refused(count, shared, headers, field) -> None:
    def sent(shared, headers):
        records = [Record(b"", None, None, headers)] * count
        made = encode(
            records, shared=msgpack.encode(shared), born_ms=1, producer_id=7, first_sequence=0, attributes=OWN_IDS
        )
        item = SendItem("default://q", None, memoryview(made.head + made.payload), timing=Timing(bytes(8 * count)))
        return validate_send(item, 1 << 20)

    assert sent({"bornHost": "here"}, {"priority": 7, "messageId": "ab" * 16, "later": [1]}).batch.count == count
    with pytest.raises(OMSRuntimeException, match=f"1400 bad request: {field}"):
        sent(shared, headers)


def test_a_missing_compression_is_said_to_be_the_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    made = encode([Record(b"x")], shared=SHARED, born_ms=1_000, producer_id=7, first_sequence=0, attributes=2)
    monkeypatch.setitem(sys.modules, "lz4.frame", None)
    with pytest.raises(OMSRuntimeException, match="on the server: the package for lz4"):
        validate_send(SendItem("default://q", None, made.head + made.payload), ROOM)
