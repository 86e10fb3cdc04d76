"""Requests to services over the network."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.model.errors import OMSRuntimeException
from tests.drivers.oms.test_channel import silent_server
from tests.servers import Serving, serving
from tests.waiting import until_async


@pytest.fixture
def server(tmp_path):
    with serving(f"oms:memory:{tmp_path.name}") as running:
        yield running


async def asking(server: Serving) -> None:
    async with oms.connect(server.url) as access_point, access_point.create_producer() as producer:
        with pytest.raises(OMSRuntimeException, match="no service answers requests to default://echo") as refused:
            await producer.request(producer.create_message("echo", b"x"), timeout=30)
        assert refused.value.code == 1503
        await access_point.resource_manager().create_queue("echo")
        with pytest.raises(OMSRuntimeException, match="no service"):
            await producer.request(producer.create_message("echo", b"x"), timeout=30)
        assert (await access_point.resource_manager().describe_queue("echo")).messages == 0, "nothing is stored"
        async with (
            oms.connect(server.url) as elsewhere,
            elsewhere.create_service("echo", lambda request: request.data.upper()) as service,
        ):
            for idempotent in (False, True):
                message = producer.create_message("echo", b"hello")
                answer = await producer.request(message, timeout=30, idempotent=idempotent)
                assert answer.data == b"HELLO"
            assert service.statistics.requests == 2
            assert service.statistics.orphaned == 0
        info = await access_point.resource_manager().describe_group("echo", "default")
        assert (info.lag, info.in_flight) == (0, 0), "what was answered is settled"


def test_a_request_is_refused_at_once_where_nobody_serves_and_settled_with_its_answer(server: Serving) -> None:
    asyncio.run(asyncio.wait_for(asking(server), 60))


def test_the_same_from_threads(server: Serving) -> None:
    with blocking.connect(server.url) as access_point, access_point.create_producer() as producer:
        with pytest.raises(OMSRuntimeException, match="no service"):
            producer.request(producer.create_message("echo", b"x"), timeout=30)
        with access_point.create_service("echo", lambda request: request.data.upper()):
            assert producer.request(producer.create_message("echo", b"hello"), timeout=30).data == b"HELLO"


async def leaving(server: Serving) -> None:
    """The requester is killed while its request waits."""
    begun, go_on = asyncio.Event(), asyncio.Event()
    handled: list[bytes] = []

    async def handler(request: oms.Request) -> bytes:
        handled.append(request.data)
        begun.set()
        await go_on.wait()
        return b""

    async with oms.connect(server.url) as access_point:
        async with access_point.create_service("q", handler, concurrency=1) as service:
            async with oms.connect(server.url) as one, one.create_producer() as producer:
                first = asyncio.ensure_future(producer.request(producer.create_message("q", b"1"), timeout=30))
                await begun.wait()
                driver = await one.get_driver()
                second = asyncio.ensure_future(producer.request(producer.create_message("q", b"2"), timeout=30))
                manager = access_point.resource_manager()
                await until_async(lambda: manager.describe_queue("q"), lambda info: info.messages >= 2)
                driver._channel.link.abort()
                await driver._channel.close()
                for each in (first, second):
                    each.cancel()
            await until_async(lambda: len(server.server.state.connections) == 1)
            await asyncio.sleep(0.3)  # longer than a mailbox is believed to be open
            go_on.set()
            await until_async(lambda: service.statistics.orphaned + service.statistics.cancelled >= 2)
        assert handled == [b"1"], "nobody is called for a requester that is gone"


def test_a_requester_that_is_gone_is_noticed(server: Serving) -> None:
    asyncio.run(asyncio.wait_for(leaving(server), 60))


async def handing_over(server: Serving) -> None:
    places: list[int | None] = []
    at_work = most = 0

    async def handler(request: oms.Request) -> bytes:
        nonlocal at_work, most
        at_work, most = at_work + 1, max(most, at_work + 1)
        places.append(request.offset)
        await asyncio.sleep(0)
        at_work -= 1
        return request.data

    async with oms.connect(server.url) as access_point, access_point.create_producer() as producer:
        async with access_point.create_service("hands", handler, concurrency=2):
            first = await producer.request(producer.create_message("hands", b"first"), timeout=30)
            assert (first.data, places) == (b"first", [None]), "it went from hand to hand, so it lay nowhere"
            wanted = [b"%d" % number for number in range(50)]
            answers = await asyncio.gather(
                *(producer.request(producer.create_message("hands", body), timeout=30) for body in wanted)
            )
            assert [answer.data for answer in answers] == wanted
            assert most <= 2
        info = await access_point.resource_manager().describe_group("hands", "default")
        assert (info.lag, info.in_flight) == (0, 0)
        assert (await access_point.resource_manager().describe_queue("hands")).messages == 51, "all are recorded"


def test_requests_go_from_hand_to_hand_while_one_is_free(server: Serving) -> None:
    asyncio.run(asyncio.wait_for(handing_over(server), 60))


async def never(_: object) -> None:
    raise OSError("gone")


async def losing(server: Serving) -> None:
    begun = asyncio.Event()

    async def handler(_: oms.Request) -> None:
        begun.set()
        await asyncio.Event().wait()

    async with oms.connect(server.url) as access_point, access_point.create_producer() as producer:
        elsewhere = oms.connect(server.url)
        await elsewhere.startup()
        service = elsewhere.create_service("q", handler, grace=0.0)
        await service.startup()
        asked = asyncio.ensure_future(producer.request(producer.create_message("q", b"x"), timeout=30))
        await begun.wait()
        driver = await elsewhere.get_driver()
        driver._channel._connect = never  # as if its process had been killed
        driver._channel.link.abort()
        with pytest.raises(OMSRuntimeException, match="the service that had the request is gone") as lost:
            await asked
        assert lost.value.code == 1503
        await service._workers.cancel()


def test_who_asked_learns_that_the_service_is_gone(server: Serving) -> None:
    asyncio.run(asyncio.wait_for(losing(server), 60))


async def stopping(server: Serving) -> None:
    begun, go_on = asyncio.Event(), asyncio.Event()

    async def handler(request: oms.Request) -> bytes:
        begun.set()
        await go_on.wait()
        return request.data

    access_points = [oms.connect(server.url) for _ in range(2)]
    for each in access_points:
        await each.startup()
    await access_points[0].create_service("q", handler).startup()
    producer = access_points[1].create_producer()
    await producer.startup()
    asked = asyncio.ensure_future(producer.request(producer.create_message("q", b"x"), timeout=30))
    await begun.wait()
    closing = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(server.node.close(), server.loop))
    driver = await access_points[0].get_driver()
    await until_async(lambda: driver._channel.link is None)  # it is asked to leave
    assert not closing.done()
    go_on.set()
    assert (await asked).data == b"x"
    await closing


def test_a_server_that_ends_waits_for_the_answers_to_what_it_handed_over(server: Serving) -> None:
    asyncio.run(asyncio.wait_for(stopping(server), 60))


async def test_what_is_sent_one_by_one_may_be_more_than_a_frame(server: Serving) -> None:
    """Many large properties, which a producer gathers into batches for a queue."""
    properties = {"text": "x" * 60_000}
    async with oms.connect(server.url) as access_point, access_point.create_producer() as producer:
        messages = [producer.create_message("wide", b"%d" % number, properties=properties) for number in range(600)]
        results = await asyncio.gather(*[producer.send(message) for message in messages])
        assert [result.offset for result in results] == list(range(600))
    with blocking.connect(server.url) as access_point, access_point.create_producer() as producer:
        futures = [producer.send_async(producer.create_message("large", bytes(4 << 20))) for _ in range(10)]
        assert [future.result(30).offset for future in futures] == list(range(10))


async def test_a_hello_timeout_keeps_its_error_code() -> None:
    async with silent_server() as port:
        with pytest.raises(OMSRuntimeException, match="HELLO") as caught:
            async with oms.connect(f"oms:oms://127.0.0.1:{port}/local"):
                pass
    assert caught.value.code == 1410
