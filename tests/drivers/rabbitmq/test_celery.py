"""A worker on a queue that Celery uses too."""

import aio_pika

import openmessaging as oms
from tests.drivers.rabbitmq.test_native import native
from tests.waiting import until_async


async def test_a_job_of_celery_returns_to_its_queue_with_its_headers(rabbit, name, caplog):
    app = oms.App(rabbit.url)

    @app.task(queue=name, name="mail", keep_results=None)
    async def mail() -> None:
        pass

    headers = {"lang": "py", "task": "shop.mail", "id": "7", "eta": None, "timelimit": [None, None]}
    async with native(rabbit) as channel:
        queue = await channel.declare_queue(name, durable=True)
        await channel.default_exchange.publish(aio_pika.Message(b"[[], {}, {}]", headers=headers), name)
        async with app:
            await until_async(lambda: "has jobs of Celery" in caplog.text)

        returned = await until_async(lambda: queue.get(no_ack=True, fail=False))

    assert {key: returned.headers[key] for key in headers} == headers
