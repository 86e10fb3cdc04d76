"""The typed surface as a user sees it: checked by mypy and pyright, never run.

Both report an `ignore` that is not needed, so each one here is a mistake that they must find.
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any, NoReturn, assert_type

import openmessaging as oms
from openmessaging import blocking
from openmessaging.jobs import JobHandle, Step, group
from openmessaging.runtime.result import SendResults


async def asynchronous() -> None:
    async with oms.connect("oms:memory:", {"OPERATION_TIMEOUT": 1000}) as access_point:
        assert_type(access_point, oms.AccessPoint)
        async with access_point.create_producer(linger=0.01) as producer:
            assert_type(producer, oms.Producer)
            message = producer.create_message("q", b"", message_key="k", properties={"a": 1}, trace_id="t")
            assert_type(message, oms.Message)
            assert_type(await producer.send(message), oms.SendResult)
            assert_type(await producer.send([message]), Sequence[oms.SendResult])
            assert_type(producer.send_async(message), oms.Future[oms.SendResult])
            assert_type(await producer.send_async([message]), SendResults)
            producer.send_oneway(message)
            assert_type(await producer.request(message, timeout=1.0), oms.Message)
            assert_type(await producer.request_all(message, count=2), oms.Replies)
            async with producer.request_stream(message, window=8) as stream_of_replies:
                async for reply in stream_of_replies:
                    assert_type(reply, oms.Message)
            assert_type(await producer.services(), list[oms.ServiceInfo])
        async with access_point.create_service("q", answer, group="g") as service:
            assert_type(service, oms.ServiceEndpoint)
        async with access_point.create_pull_consumer("q", group="g", order="key") as consumer:
            assert_type(await consumer.receive(timeout=1.0), oms.ReceivedMessage | None)
            assert_type(await consumer.batch_receive(), list[oms.ReceivedMessage])
            assert_type(await consumer.receive_from("q", 0, 0), list[oms.Message])
            async for received in consumer:
                assert_type(received, oms.ReceivedMessage)
                assert_type(received.receipt, oms.MessageReceipt)
                await consumer.ack(received)
                await consumer.ack([received, received.receipt, str(received.receipt)])
                await consumer.nack(received.receipt, delay=1.0)
        async with access_point.create_push_consumer(concurrency=2) as push:
            await push.bind_queue("q", listener)
        async with access_point.create_streaming_consumer() as stream:
            iterator = await stream.seek("q#0", "offset:0")
            assert_type(iterator, oms.StreamingIterator)
            assert_type(await iterator.next(), oms.Message)
        assert_type(await access_point.resource_manager().list_queues(), set[str])
        assert_type(await access_point.resource_manager().describe_queue("q"), oms.QueueInfo)
        assert_type(access_point.current_state, oms.ServiceState)


async def answer(request: oms.Request) -> bytes:
    assert_type(request.time_left, float)
    return request.data


async def listener(message: oms.ReceivedMessage, context: oms.ListenerContext) -> None:
    context.ack()
    await message.nack()


def synchronous() -> None:
    with blocking.connect("oms:memory:") as access_point:
        assert_type(blocking.Backoff(), oms.Backoff)
        assert_type(blocking.errors.OMSRuntimeException(1500, ""), oms.OMSRuntimeException)
        assert_type(next(access_point.receive("orders")), blocking.ReceivedMessage)
        assert_type(access_point, blocking.AccessPoint)
        with access_point.create_producer() as producer:
            message = producer.create_message("q", b"")
            assert_type(producer.send(message), oms.SendResult)
            assert_type(producer.send([message]), Sequence[oms.SendResult])
            assert_type(producer.send_async(message), blocking.Future[oms.SendResult])
            assert_type(producer.send_async(message).get(1.0), oms.SendResult)
        with access_point.create_pull_consumer("q") as consumer:
            assert_type(consumer.receive(), blocking.ReceivedMessage | None)
            for received in consumer:
                assert_type(received, blocking.ReceivedMessage)
                received.ack()


async def application(app: oms.App) -> None:
    app.queue("orders", 4, retention="keep")
    app.schedule("tick", "ticks", 1, every=timedelta(minutes=1))
    assert_type(await app.send("orders", 1, key="k", delay=timedelta(minutes=5)), oms.SendResult)
    assert_type(await app.request("prices", 1, float, key="k"), float)
    assert_type(await app.publisher("orders", int).send(1, priority=7), oms.SendResult)
    async with oms.testing.TestApp(app) as test:
        assert_type(await test.send("orders", 1, delay=1.5), oms.SendResult)


def view(app: oms.App) -> None:
    app.send_sync("orders", 1)
    assert_type(app.send_sync("orders", 1, delay=3).message_id, str)
    assert_type(app.request_sync("prices", 1, float, timeout=1.0), float)
    assert_type(app.publisher("orders", int).send_sync(1), oms.SendResult)
    app.resume_sync("prices", "call")


async def mistakes(app: oms.App, test: oms.testing.TestApp, mq: oms.AccessPoint, sync: blocking.AccessPoint) -> None:
    oms.conect("./q")  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    blocking.conect("./q")  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    await mq.send("q", b"", dealy=3)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    await mq.send("q", b"", delay="5m")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    sync.send("q", b"", dealy=3)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    sync.send("q", b"", delay="5m")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    await app.send("q", 1, dealy=3)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue]
    await app.send("q", 1, delay="5m")  # type: ignore[call-overload]  # pyright: ignore[reportArgumentType]
    await test.send("q", 1, dealy=3)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    app.send_sync("q", 1, dealy=3)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue]
    app.send_sync("q", 1, delay="5m")  # type: ignore[call-overload]  # pyright: ignore[reportArgumentType]
    app.request_sync("q", 1, dealy=3)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue]
    app.message("q", 1, dealy=3)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    app.publisher("q", int).send_sync("1")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    app.queue("q", retension="keep")  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    app.schedule("s", "q", 1, evry=1)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    app.send("q", 1)  # type: ignore[unused-coroutine]  # pyright: ignore[reportUnusedCoroutine]
    manager = mq.resource_manager()
    await manager.create_queue("q", retension="keep")  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]


async def jobs(app: oms.App, module: oms.jobs.Module) -> None:
    app.include(module)
    assert_type(await app.send([app.message("q", 1)]), Sequence[oms.SendResult])
    job_id = module.send_sync("q", 1).message_id
    assert_type((await app.job(job_id, int)).result, int | None)
    assert_type(app.job_sync(job_id).state, oms.jobs.JobState)
    assert_type(app.job_result_sync(job_id, str, timeout=timedelta(seconds=1)), str)
    assert_type(await module.cancel_job(job_id), bool)
    app.listener("q", max_retries=3)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    app.actor()  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]


shop = oms.App("./shop", tasks={"max_processing": 60})


@shop.task
def count(text: str, *, start: int = 0) -> int:
    return start + len(text)


@shop.task(queue="mails", retry=oms.Backoff(), unique=True)
async def label(number: int, unit: str = "") -> str:
    return f"{number}{unit}"


@shop.task()
def total(numbers: Sequence[int]) -> float:
    return sum(numbers)


@shop.task
async def alarm(job_id: str, error: str, level: int) -> None: ...


@shop.task
def untyped(a, b=1):  # type: ignore[no-untyped-def]
    return a


@shop.task
def loose(number: int) -> Any: ...


@shop.task(ttl=60)
def loose_with_options(number: int) -> Any: ...


@shop.task
async def loose_coroutine(number: int) -> Any: ...


@shop.task
def fails(number: int) -> NoReturn:
    raise ValueError


@shop.task
def takes_any(data: dict[str, Any], more: Any) -> int:
    return 1


@shop.task
async def awaits_any(data: dict[str, Any], more: Any) -> int:
    return 1


async def tasks() -> None:
    assert_type(count("a"), int)
    assert_type(await label(1), str)
    assert_type(count.enqueue("a", start=1), JobHandle[int])
    assert_type(await label.aenqueue(1), JobHandle[str])
    assert_type(label.using(delay=timedelta(1), job_id="a").enqueue(1).result(timeout=1), str)
    assert_type(await count.handle("id").aresult(), int)
    assert_type(count.handle("id").job().result, int | None)
    assert_type(count.step("a").then(label, unit="m").then(count), Step[int])
    assert_type(count.step("a").then(label.step(1)), Step[str])
    assert_type(group(count.step(each) for each in "ab").enqueue().result(), list[int])
    assert_type(await group([count.step("a")]).then(total).on_failure(alarm, 1).aenqueue(), JobHandle[float])
    assert_type(takes_any.enqueue({}, 1).result(), int)
    assert_type(awaits_any.enqueue({}, 1).result(), int)
    group([count.step("a"), label.step(1)]).then(untyped).on_failure(count.step("a")).enqueue()
    handles: list[JobHandle[object]] = [count.enqueue("a"), label.enqueue(1)]
    handles.append(fails.enqueue(1))
    counts: list[JobHandle[int]] = []
    assert_type(oms.jobs.enqueue_many((count.step(each) for each in "ab"), on_stored=counts.append), int)
    assert_type(await oms.jobs.aenqueue_many([count.step("a"), label.step(1)], on_stored=handles.append), int)
    shop.schedule("nightly", count.step("a"), every=60)
    with oms.testing.SyncTestApp(shop, chaos=1) as test:
        test.enqueued(label)
        test.calls(label)


async def tasks_without_a_type_of_result() -> None:
    untyped(1).anything()
    untyped.enqueue(1, b=2).result().anything()
    loose(1).anything()
    loose_with_options(1).anything()
    loose.enqueue(1).result().anything()
    loose.step(1).then(label)
    (await loose_coroutine(1)).anything()
    loose_coroutine.enqueue(1).result().anything()
    fails(1)


async def mistakes_with_tasks() -> None:
    count.enqueue(1)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    count.enqueue()  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    count.step("a", strat=1)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    await label.using(delay=1).aenqueue("1")  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    label.aenqueue(1)  # type: ignore[unused-coroutine]  # pyright: ignore[reportUnusedCoroutine]
    label(1)  # type: ignore[unused-coroutine]  # pyright: ignore[reportUnusedCoroutine]
    count.using(countdown=1)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    count.delay("a")  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    shop.task(bind=True)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue]
    step = count.step("a")
    step.then(count)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    step.then(label, 1)  # type: ignore[call-overload]  # pyright: ignore[reportArgumentType]
    step.on_failure(label)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    group([count])  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    oms.jobs.enqueue_many([count])  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    untyped.enqueue()  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue]
    loose.enqueue("1")  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    loose_with_options.enqueue("1")  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    loose_coroutine.enqueue("1")  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    fails.enqueue("1")  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    awaits_any.enqueue(1, 1)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
