"""One access point of the asyncio API, shared by several event loops and by tasks within them."""

import asyncio
import threading

import pytest

from openmessaging import AccessPoint, connect
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.state import ServiceState
from tests.waiting import PATIENCE


async def work(access_point: AccessPoint, name: str, stored: list[str]) -> None:
    async with access_point, access_point.create_producer() as producer:
        results = await asyncio.gather(*[producer.send(producer.create_message(name, b"x")) for _ in range(20)])
        stored.extend(result.message_id for result in results)
        async with access_point.create_pull_consumer(name) as consumer:
            messages = await consumer.batch_receive(20, timeout=PATIENCE)
            await consumer.ack(messages)
            assert len(messages) == 20


def test_each_loop_opens_and_closes_its_own(url: str) -> None:
    access_point = connect(url)
    stored: list[str] = []
    failures: list[BaseException] = []

    def run(name: str) -> None:
        try:
            asyncio.run(work(access_point, name, stored))
        except BaseException as failure:
            failures.append(failure)

    threads = [threading.Thread(target=run, args=(f"q{number}",)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE)
    assert failures == []
    assert len(set(stored)) == 80
    assert access_point.current_state is ServiceState.STOPPED


async def test_many_tasks_open_it_once(memory: str) -> None:
    access_point = connect(memory)
    drivers = await asyncio.gather(*[access_point.get_driver() for _ in range(10)])
    assert len({id(driver) for driver in drivers}) == 1
    await access_point.close()
    with pytest.raises(OMSRuntimeException, match="stopped"):
        await access_point.get_driver()


def test_what_was_never_stopped_is_started_again_in_the_next_loop(memory: str) -> None:
    """As in tasks that each call `asyncio.run`, with a producer that a module has made."""
    access_point = connect(memory)
    producer = access_point.create_producer()
    puller = access_point.create_pull_consumer("jobs", "pull")
    pusher = access_point.create_push_consumer("push")
    handled: list[bytes] = []

    async def task(number: int) -> None:
        if number:
            with pytest.raises(OMSRuntimeException, match=r"another event loop.*Start it again"):
                await producer.send(producer.create_message("others", b"x"))
        came: asyncio.Queue[bytes] = asyncio.Queue()
        await pusher.bind_queue("jobs", lambda message, _: came.put_nowait(message.data))
        for each in (producer, puller, pusher):
            await each.start()
        await producer.send(producer.create_message("jobs", b"%d" % number))
        message = await puller.receive(PATIENCE)
        assert message is not None
        await message.ack()
        assert message.data == b"%d" % number
        handled.append(await asyncio.wait_for(came.get(), PATIENCE))

    for number in range(3):
        asyncio.run(task(number))
    asyncio.run(producer.stop())
    assert producer.current_state is ServiceState.STOPPED
    assert handled == [b"0", b"1", b"2"]
    for scope in access_point._scopes.values():  # those of the ended loops, which otherwise last until the exit
        asyncio.run(scope.driver.close())
