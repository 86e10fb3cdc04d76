"""The settings of a group are checked above the drivers, so every system refuses the same ones."""

import math

import pytest

import openmessaging as oms
from openmessaging.model.errors import ErrorKind
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.testing.servers.plugin import serve
from tests.waiting import PATIENCE

NO_DELIVERY = oms.Backoff(max_delivery=0)


@pytest.fixture(
    params=["directory", *(pytest.param(each, marks=pytest.mark.system(each)) for each in ("redis", "nats"))]
)
def url(request, tmp_path):
    if request.param == "directory":
        yield str(tmp_path)
        return

    for server in serve(request, request.param):
        yield server.url


@pytest.mark.parametrize(
    ("settings", "field"),
    [({"retry": NO_DELIVERY}, "backoff.max_delivery"), ({"invisible_time": 0}, "invisible_time")],
    ids=["max_delivery", "invisible_time"],
)
async def test_settings_that_cannot_deliver_are_refused_and_cost_no_message(url, settings, field):
    async with oms.connect(url) as mq:
        await mq.send("orders", "pizza")
        with pytest.raises(oms.OMSRuntimeException) as refusal:
            async with mq.create_pull_consumer("orders", group="kitchen", **settings):
                pass

        assert (refusal.value.kind, refusal.value.field) == (ErrorKind.BAD_ARGUMENT, field)
        message = await anext(mq.receive("orders", group="kitchen", timeout=PATIENCE))
        assert message.delivery_count == 1


async def test_the_check_of_an_app_names_a_listener_that_would_never_be_called(url):
    app = oms.App(url)

    @app.listener("orders", retry=NO_DELIVERY)
    async def cook(order: str) -> None: ...

    [problem] = [each for each in await app.check() if each.fatal]
    assert "cook" in str(problem)
    assert "max_delivery=1 for no retries" in problem.next_step


@pytest.mark.parametrize("url", [pytest.param("redis", marks=pytest.mark.system("redis"))], indirect=True)
async def test_unusual_pauses_still_work_where_they_did(url, caplog):
    retry = oms.Backoff(initial=0.01, factor=0.5, maximum=math.inf)
    async with oms.connect(url) as mq, mq.create_pull_consumer("orders", retry=retry) as consumer:
        await mq.send("orders", "pizza")
        await (await consumer.receive(PATIENCE)).nack()
        assert (await consumer.receive(PATIENCE)).delivery_count == 2

    assert "backoff.factor: 0.5 is not from 1" in caplog.text


@pytest.mark.parametrize("url", [pytest.param("redis", marks=pytest.mark.system("redis"))], indirect=True)
async def test_a_stored_group_with_such_settings_loads_and_can_be_corrected(url):
    async with oms.connect(url) as mq:
        driver = await mq.get_driver()
        spec = SubscriptionSpec(mq.full("orders"), "kitchen", GroupConfig(backoff=NO_DELIVERY))
        await (await driver.subscribe(spec)).close()
        assert (await mq.resource_manager().describe_group("orders", "kitchen")).config.backoff == NO_DELIVERY

        await mq.send("orders", "pizza")
        async with mq.create_pull_consumer("orders", group="kitchen", update=True) as consumer:
            assert await consumer.receive(PATIENCE)


def test_a_task_is_checked_alike_but_its_pauses_are_only_limited_by_their_maximum():
    app = oms.App("memory://")
    app.task(name="steep", retry=oms.Backoff(initial=1e9, factor=1e9))(lambda: None)

    with pytest.raises(oms.OMSRuntimeException, match="max_delivery=1 for no retries"):
        app.task(name="never", retry=NO_DELIVERY)(lambda: None)
