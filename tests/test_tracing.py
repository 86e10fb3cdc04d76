"""Traces that go with messages, through a server in a process of its own, with OpenTelemetry's own SDK."""

import asyncio
import json
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import openmessaging as oms
from openmessaging import blocking, tracing
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers import OmsServer
from tests import servers
from tests.servers import memory
from tests.waiting import PATIENCE

Work = Callable[[oms.AccessPoint], Awaitable[None]]


class Spans:
    """What was recorded."""

    def __init__(self) -> None:
        self.exporter = InMemorySpanExporter()
        self.provider = TracerProvider()
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))

    def named(self, name: str) -> list[ReadableSpan]:
        return [span for span in self.exporter.get_finished_spans() if span.name == name]


@pytest.fixture
def spans() -> Iterator[Spans]:
    recorded = Spans()
    tracing.instrument(recorded.provider)
    tracing.instrument(recorded.provider)  # twice is once
    yield recorded
    tracing.uninstrument()


def run(url: str, work: Work) -> None:
    async def whole() -> None:
        async with oms.connect(url) as access_point:
            await work(access_point)

    asyncio.run(asyncio.wait_for(whole(), PATIENCE))


def trace_of(span: ReadableSpan) -> str:
    return trace.format_trace_id(span.context.trace_id)


def linked(span: ReadableSpan) -> list[str]:
    return [trace.format_span_id(link.context.span_id) for link in span.links]


def id_of(span: ReadableSpan) -> str:
    return trace.format_span_id(span.context.span_id)


async def listened(
    access_point: oms.AccessPoint, queue: str, listener: Callable[..., Any], calls: int, **settings: Any
) -> None:
    """Call a listener so often."""
    done = asyncio.Event()
    called = 0

    async def counted(what: Any, context: Any) -> None:
        nonlocal called
        called += 1
        if called == calls:
            done.set()
        await listener(what)

    consumer = access_point.create_push_consumer("g", **settings)
    async with consumer:
        await consumer.bind_queue(queue, counted)
        await done.wait()


def test_one_trace_from_sender_to_listener_and_on(spans: Spans) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:

            async def forward(message: oms.Message) -> None:
                await producer.send(producer.create_message("bills", message.data))

            message = producer.create_message("orders", b"x", correlation_id="c1")
            with spans.provider.get_tracer("t").start_as_current_span("request"):
                result = await producer.send(message)
            await listened(access_point, "orders", forward, 1)
            (sent,) = spans.named("send orders")
            assert message.get_header("traceId") == trace_of(sent)
            assert sent.attributes is not None
            assert sent.attributes["messaging.message.id"] == result.message_id

    run(memory(), work)
    (request,) = spans.named("request")
    (sent,) = spans.named("send orders")
    (processed,) = spans.named("process orders")
    (forwarded,) = spans.named("send bills")
    assert {trace_of(each) for each in (sent, processed, forwarded)} == {trace_of(request)}
    assert [each.parent.span_id for each in (sent, processed, forwarded) if each.parent] == [
        each.context.span_id for each in (request, sent, processed)
    ]
    assert linked(processed) == [id_of(sent)]
    assert (sent.kind, processed.kind) == (SpanKind.PRODUCER, SpanKind.CONSUMER)
    expected = {
        "messaging.system": "openmessaging",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": "orders",
        "messaging.consumer.group.name": "g",
        "messaging.message.conversation_id": "c1",
        "messaging.destination.partition.id": "0",
        "messaging.message.body.size": 1,
        "messaging.openmessaging.message.delivery_count": 1,
        "messaging.openmessaging.message.offset": 0,
    }
    assert expected.items() <= dict(processed.attributes or {}).items()


def test_retries_and_dead_letters_stay_in_the_trace(spans: Spans) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:
            await producer.send(producer.create_message("orders", b"x"))

        async def fail(message: oms.Message) -> None:
            raise ValueError("no good")

        await listened(access_point, "orders", fail, 2, backoff=oms.Backoff(initial=0.0, max_delivery=2))

        async def take(message: oms.Message) -> None:
            pass

        await listened(access_point, "orders.g.dead-letter", take, 1)

    run(memory(), work)
    (sent,) = spans.named("send orders")
    failed = spans.named("process orders")
    (dead,) = spans.named("process orders.g.dead-letter")
    assert {trace_of(each) for each in (*failed, dead)} == {trace_of(sent)}
    assert [linked(each) for each in (*failed, dead)] == [[id_of(sent)]] * 3
    assert [each.status.status_code for each in failed] == [StatusCode.ERROR] * 2
    assert [(each.attributes or {})["messaging.openmessaging.message.delivery_count"] for each in failed] == [1, 2]
    assert [(each.attributes or {})["error.type"] for each in failed] == ["ValueError"] * 2
    assert dead.status.status_code is StatusCode.UNSET


def test_a_batch_is_one_span_with_a_link_for_each_message(spans: Spans) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:
            await producer.send([producer.create_message("orders", b"x") for _ in range(3)])
        async with access_point.create_pull_consumer("orders", group="pull") as consumer:
            messages = await consumer.batch_receive(10, timeout=PATIENCE)
            with pytest.raises(KeyError), tracing.processing(messages, spans.provider):
                raise KeyError("x")
            with tracing.processing(messages[0], spans.provider):
                pass

    run(memory(), work)
    sent = spans.named("send orders")
    (received,) = spans.named("receive orders")
    several, one = spans.named("process orders")
    everyone = {id_of(each) for each in sent}
    assert len(everyone) == 3
    assert set(linked(received)) == set(linked(several)) == everyone
    assert (received.parent, several.parent) == (None, None)
    assert (received.attributes or {})["messaging.batch.message_count"] == 3
    assert several.status.status_code is StatusCode.ERROR
    assert trace_of(one) in {trace_of(each) for each in sent}


def test_both_faces_and_services(spans: Spans) -> None:
    with blocking.connect(memory()) as access_point:
        with (
            access_point.create_service("sums", lambda request: b"3", group="s"),
            access_point.create_producer() as producer,
        ):
            assert producer.request(producer.create_message("sums", b"1+2"), timeout=PATIENCE).data == b"3"
        done = threading.Event()
        consumer = access_point.create_push_consumer("g")
        with consumer, access_point.create_producer() as producer:
            consumer.bind_queue("orders", lambda message, context: done.set())
            producer.send(producer.create_message("orders", b"x"))
            assert done.wait(PATIENCE)
    for queue in ("sums", "orders"):
        (sent,) = spans.named(f"send {queue}")
        (processed,) = spans.named(f"process {queue}")
        assert trace_of(processed) == trace_of(sent)


def test_a_send_that_fails_says_so(spans: Spans) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:
            with pytest.raises(OMSRuntimeException):
                await producer.send(producer.create_message("nowhere://orders", b"x"))

    run(memory(), work)
    (sent,) = spans.named("send nowhere://orders")
    assert sent.status.status_code is StatusCode.ERROR
    assert (sent.attributes or {})["error.type"] == "1405"


@pytest.mark.parametrize("junk", [7, "00-junk", b"\xff", "x" * 1000])
def test_junk_in_the_place_of_a_context_harms_nobody(spans: Spans, junk: Any) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        tracing.uninstrument()
        async with access_point.create_producer() as producer:
            properties = {"traceparent": junk, "tracestate": junk}
            await producer.send(producer.create_message("orders", b"x", properties=properties))
        tracing.instrument(spans.provider)

        async def take(message: oms.Message) -> None:
            pass

        await listened(access_point, "orders", take, 1)

    run(memory(), work)
    (processed,) = spans.named("process orders")
    assert processed.links == ()


def test_a_message_that_was_made_elsewhere_goes_on_in_its_trace(spans: Spans) -> None:
    """As a relay sends what a program wrote into its database."""
    given = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"

    async def work(access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:
            await producer.send(producer.create_message("orders", b"x", properties={"traceparent": given}))

    run(memory(), work)
    (sent,) = spans.named("send orders")
    assert trace_of(sent) == given.split("-")[1]


GIVEN = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


@pytest.mark.parametrize("name", ["traceparent", "ce_traceparent"])
def test_a_context_that_a_message_has_is_linked_and_stays(spans: Spans, name: str) -> None:
    """`ce_`: it was an event."""

    async def work(access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:
            with spans.provider.get_tracer("t").start_as_current_span("request"):
                await producer.send(producer.create_message("orders", b"x", properties={name: GIVEN}))

        async def take(message: oms.Message) -> None:
            assert dict(message.properties) == {name: GIVEN}

        await listened(access_point, "orders", take, 1)

    run(memory(), work)
    (request,), (sent,), (processed,) = (spans.named(name) for name in ("request", "send orders", "process orders"))
    assert trace_of(sent) == trace_of(request)
    assert linked(sent) == linked(processed) == [GIVEN.split("-")[2]]
    assert trace_of(processed) == GIVEN.split("-")[1]
    assert sent.kind is SpanKind.CLIENT


def test_a_request_that_receives_keeps_what_it_does(spans: Spans) -> None:
    """It links to who sent the message, and does not go over into his trace."""
    tracer = spans.provider.get_tracer("t")

    async def work(access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:
            await producer.send(producer.create_message("orders", b"x"))
        async with access_point.create_pull_consumer("orders", group="g") as consumer:
            with tracer.start_as_current_span("GET /next-order"):
                message = await consumer.receive(timeout=PATIENCE)
                with tracing.processing(message, spans.provider), tracer.start_as_current_span("SELECT"):
                    pass

    run(memory(), work)
    (sent,), (request,) = spans.named("send orders"), spans.named("GET /next-order")
    (received,), (processed,), (select,) = (
        spans.named(name) for name in ("receive orders", "process orders", "SELECT")
    )
    assert trace_of(sent) != trace_of(request)
    assert {trace_of(each) for each in (received, processed, select)} == {trace_of(request)}
    assert linked(received) == linked(processed) == [id_of(sent)]


def test_a_listener_does_not_belong_to_what_started_its_consumer(spans: Spans) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        async def take(what: object) -> None:
            pass

        tracing.uninstrument()
        async with access_point.create_producer() as producer:
            await producer.send(producer.create_message("orders", b"x"))
        tracing.instrument(spans.provider)
        with spans.provider.get_tracer("t").start_as_current_span("startup"):
            await listened(access_point, "orders", take, 1)

    run(memory(), work)
    (startup,), (processed,) = spans.named("startup"), spans.named("process orders")
    assert trace_of(processed) != trace_of(startup)


def test_a_message_that_is_sent_again_is_another_one(spans: Spans) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:
            message = producer.create_message("orders", b"x")
            for _ in range(2):
                await producer.send(message)

    run(memory(), work)
    first, second = spans.named("send orders")
    assert trace_of(first) != trace_of(second)
    assert linked(second) == []


@contextmanager
def server(folder: Path) -> Iterator[tuple[str, list[dict[str, Any]]]]:
    """A server that writes its spans to its output: where it is, and the spans once it has ended."""
    environment = {"OMS_SERVE_TRACING_EXPORTER": "console", "OMS_SERVE_STORE_FLUSH": "never"}
    found: list[dict[str, Any]] = []
    with OmsServer(folder, environment=environment) as running:
        yield running.url, found
        running.process.terminate()
        assert running.process.wait(PATIENCE) == 0
    found += [json.loads(line) for line in (folder / "log").read_text().splitlines() if line.startswith('{"name"')]


def test_the_broker_is_part_of_the_trace(spans: Spans, tmp_path: Path) -> None:
    with server(tmp_path) as (url, stored):

        async def work(access_point: oms.AccessPoint) -> None:
            async with access_point.create_producer() as producer:
                await producer.send(producer.create_message("one", b"x"))
                await producer.send([producer.create_message("many", b"x") for _ in range(3)])

            async def take(message: oms.Message) -> None:
                pass

            await listened(access_point, "one", take, 1)

        run(url, work)
    (sent,) = spans.named("send one")
    (processed,) = spans.named("process one")
    by_name = {span["name"]: span for span in stored}
    one, many = by_name["store one"], by_name["store many"]
    assert one["context"]["trace_id"] == f"0x{trace_of(sent)}" == f"0x{trace_of(processed)}"
    assert one["parent_id"] == f"0x{id_of(sent)}"
    assert one["kind"] == "SpanKind.SERVER"
    assert one["resource"]["attributes"]["service.name"] == "openmessaging"
    links = {link["context"]["span_id"] for link in many["links"]}
    assert links == {f"0x{id_of(each)}" for each in spans.named("send many")}
    assert many["attributes"]["messaging.batch.message_count"] == 3


def test_what_is_not_used_is_not_imported() -> None:
    program = (
        "import sys, openmessaging, openmessaging.blocking, openmessaging.server.node;"
        "print([name for name in sys.modules if name.startswith('opentelemetry')])"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


def test_spans_name_the_server(spans: Spans) -> None:
    with servers.serving(memory()) as server, blocking.connect(server.url) as mq:
        mq.send("orders", b"x")
        next(mq.receive("orders", timeout=PATIENCE)).ack()
    found = [span.attributes for span in (*spans.named("send orders"), *spans.named("receive orders"))]
    assert [f"oms:oms://{each['server.address']}:{each['server.port']}" for each in found] == [
        server.url.rpartition("/")[0]
    ] * 2
