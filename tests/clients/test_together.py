"""Clients in Python, Go and C++ share queues, groups and services."""

import asyncio
import base64
import itertools
import json
from collections.abc import Iterator

import pytest

from openmessaging.conformance.kit import Got, message
from openmessaging.conformance.protocol import Refusal
from openmessaging.testing.servers import OmsServer
from tests.clients.programs import LANGUAGES, ROOT, client
from tests.waiting import PATIENCE

pairs = pytest.mark.parametrize(("first", "second"), list(itertools.product(LANGUAGES, repeat=2)))
PROPERTIES = {
    "text": "Zürich, 订单, 🚀",
    "empty text": "",
    "text like a number": "2",
    "text with a zero": "a\0b",
    "bytes": {"binary": base64.b64encode(bytes(range(256))).decode()},
    "empty bytes": {"binary": ""},
    "true": True,
    "false": False,
    **{f"integer {value}": value for bits in (5, 7, 8, 15, 16, 31, 32) for value in (2**bits, -(2**bits) - 1)},
    "zero": 0,
    "largest": {"long": str(2**63 - 1)},
    "smallest": {"long": str(-(2**63))},
    "fraction": 0.1,
    "tiny": 5e-324,
    **{f"float {text}": {"double": text} for text in ("2.0", "-0.0", "1e300", "NaN", "Infinity", "-Infinity")},
    "名前": "a name that is not ASCII",
}
HEADERS = {"correlation_id": "call-1", "trace_id": "trace-1", "priority": 7, "expire_time": 2**45}


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with OmsServer() as server:
        yield server.url


@pytest.fixture
def queue(request: pytest.FixtureRequest) -> str:
    return request.node.name


def typed(properties: dict) -> dict:
    """Properties with their types, however an adapter spells a float."""
    return {
        name: repr(float(value["double"])) if isinstance(value, dict) and "double" in value else repr(value)
        for name, value in properties.items()
    }


@pairs
@pytest.mark.parametrize("compression", [None, "zstd", "lz4"])
async def test_every_field_comes_back_the_same(url: str, queue: str, first: str, second: str, compression) -> None:
    bodies = [b"", bytes(range(256)), b"again " * 50_000]
    async with client(first, url) as sender, client(second, url) as receiver:
        producer = await sender.producer(compression=compression)
        results = await producer.send_many([message(queue, body, "ключ", PROPERTIES, **HEADERS) for body in bodies])
        got = await (await receiver.pull(queue)).take(len(bodies), PATIENCE)
    assert [(each.body, each.id) for each in got] == [(b, r["messageId"]) for b, r in zip(bodies, results, strict=True)]
    for each in got:
        assert typed(each.properties) == typed(PROPERTIES)
        names = ("messageKey", "correlationId", "traceId", "priority", "expireTime")
        assert [each.header(name) for name in names] == ["ключ", *HEADERS.values()]


@pytest.mark.parametrize("language", LANGUAGES)
async def test_a_key_goes_to_the_same_partition(url: str, queue: str, language: str) -> None:
    vectors = json.loads((ROOT / "spec/vectors/client.json").read_text())["partitions"]
    wanted = {each["key"]: each["partition"] for each in vectors if each["partitions"] == 3}
    async with client(language, url) as kit:
        await kit.create(queue, 3)
        producer = await kit.producer()
        assert {key: (await producer.send(queue, key=key))["partition"] for key in wanted} == wanted


@pairs
async def test_a_receipt_is_settled_by_another_client(url: str, queue: str, first: str, second: str) -> None:
    async with client(first, url) as one, client(second, url) as other:
        await (await one.producer()).send(queue)
        got = await (await one.pull(queue, "both", invisible_time=600.0)).one(PATIENCE)
        consumer = await other.pull(queue, "both", invisible_time=600.0)
        await consumer.ack(got, as_text=True)
        await other.call("flush", service=consumer.handle)
        assert (await other.do("describeGroup", queue=queue, group="both"))["lag"] == 0


@pairs
async def test_a_service_answers_another_client(url: str, queue: str, first: str, second: str) -> None:
    async with client(first, url) as server, client(second, url) as caller:
        await asyncio.gather(*(server.service(f"{queue}-{each}", each) for each in ("echo", "stream", "fail")))
        producer = await caller.producer()
        assert Got(await producer.do("request", message=message(f"{queue}-echo", "hello"))).text == "echo hello"
        items = await producer.do("requestStream", message=message(f"{queue}-stream", "item"))
        assert [Got(each).text for each in items] == [f"item {number}" for number in range(5)]
        with pytest.raises(Refusal) as refused:
            await producer.do("request", message=message(f"{queue}-fail"))
        assert refused.value.code == 1418


@pairs
async def test_a_named_producer_continues_in_another_client(url: str, queue: str, first: str, second: str) -> None:
    async with client(first, url) as one, client(second, url) as other:
        earlier = await one.producer(name=queue)
        await earlier.do("sendOnce", message=message(queue, "once"), sequence=41)
        later = await other.producer(name=queue)
        assert await later.do("lastSequence", queue=queue) == 41
        assert (await later.do("sendOnce", message=message(queue, "twice"), sequence=41))["duplicate"]
        with pytest.raises(Refusal) as fenced:
            await earlier.send(queue)
        assert fenced.value.code == 1409
