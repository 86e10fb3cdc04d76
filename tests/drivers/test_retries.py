"""In an outage, every driver retries for as long as its caller waits, and then says what is wrong."""

import asyncio
import math
import time

import pytest

import openmessaging as oms
import openmessaging.blocking
from openmessaging.drivers.partial import PartialDriver
from openmessaging.drivers.retries import RECONNECT_TIMEOUT, Redial, Retries
from openmessaging.model.batch import encode_own
from openmessaging.model.errors import Code, ErrorKind, error, unless_missing
from openmessaging.model.message import Record
from openmessaging.model.spi import Durability, OutgoingBatch, Placement
from openmessaging.system.caller import Caller
from openmessaging.testing.servers.plugin import serve
from tests.drivers.clock import elapse, hurried
from tests.drivers.emulation.simulated_system import simulate
from tests.waiting import ENDLESS, PATIENCE

REFUSED = error(Code.SERVICE_NOT_AVAILABLE, "connection refused")
UNANSWERED = error(Code.REQUEST_TIMEOUT, "the connection broke", next_step="It may have been stored")
SHORT = {"OPERATION_TIMEOUT": 3000}


def on(*systems):
    parameters = [pytest.param(each, marks=pytest.mark.system(each)) for each in systems]
    return pytest.mark.parametrize("server", parameters, indirect=True)


every_system = on("redis", "nats", "postgresql", "rabbitmq", "mosquitto")


@pytest.fixture
def server(request):
    yield from serve(request, request.param)


async def send_one(mq):
    with unless_missing():  # MQTT reports that nobody subscribes.
        await mq.send("orders", "before")


def caller():
    clock = asyncio.get_running_loop().time
    return Caller(clock, clock())


@every_system
async def test_a_send_to_a_dead_server_says_why_and_is_not_stored(server):
    async with oms.connect(server.url, server.attributes | SHORT) as mq:
        await send_one(mq)
        await asyncio.to_thread(server.kill)
        await asyncio.sleep(0.5)  # The server has been dead for a while.

        async def send_later(delay):
            await asyncio.sleep(delay)
            await mq.send("orders", "during")

        # The later sends wait behind the first, and each has a deadline of its own.
        failures = await asyncio.gather(*map(send_later, (0, 0.5, 1.5)), return_exceptions=True)

    for failure in failures:
        assert (failure.kind, failure.indefinite) == (ErrorKind.UNAVAILABLE, False), failure
        assert any(words in failure.reason for words in ("refused", "Connect call failed")), failure


@every_system
async def test_a_send_outlasts_an_outage_for_as_long_as_its_timeout_allows(server):
    async with oms.connect(server.url, server.attributes | {"OPERATION_TIMEOUT": 1000 * ENDLESS}) as mq:
        await send_one(mq)
        await asyncio.to_thread(server.kill)
        await asyncio.sleep(0.5)  # The server has been dead for a while.

        sending = asyncio.create_task(mq.send("orders", "during"))
        for _ in range(4):
            await asyncio.sleep(0.1)  # The driver gets time to fail again, which the test does not depend on.
            await elapse(RECONNECT_TIMEOUT)

        await asyncio.to_thread(server.start)
        with unless_missing():  # A restarted MQTT broker may have no subscriber yet.
            await asyncio.wait_for(sending, PATIENCE)


@on("redis")
def test_a_blocking_enqueue_to_a_dead_server_says_that_the_job_is_not_stored(server):
    app = oms.App(server.url, SHORT)
    task = app.task(name="mail")(lambda: None)
    for _ in range(5):  # The later ones take the short path.
        task.enqueue()

    server.kill()
    time.sleep(0.5)  # The server has been dead for a while.
    with pytest.raises(oms.OMSRuntimeException) as caught:
        task.enqueue()
    assert caught.value.kind == ErrorKind.UNAVAILABLE


async def fail_for_ever(outage, *failures):
    """Fail with each error in turn, and then with the last one again and again."""
    for failure in failures:
        await outage.wait(failure)
    while True:
        await outage.wait(failures[-1])


async def test_an_attempt_that_may_have_taken_effect_is_reported_beside_the_last_reason():
    with pytest.raises(oms.OMSTimeOutException, match=r"connection broke.*connection refused.*may have been stored"):
        await fail_for_ever(Retries("test").begin(0.1), UNANSWERED, REFUSED)


async def test_such_an_attempt_is_repeated_only_while_the_server_would_recognise_it():
    outage = Retries("test", repeat_within=10).begin(math.inf)
    with pytest.raises(oms.OMSTimeOutException):
        await hurried(fail_for_ever(outage, UNANSWERED, REFUSED))


async def test_a_short_timeout_does_not_make_background_work_give_up_sooner():
    retries = Retries("test", 3.0)
    call_has_ended = asyncio.Event()

    async def acknowledge_later():
        await call_has_ended.wait()
        return retries.begin().left

    with caller():
        assert retries.begin().left < 3.0
        background = asyncio.create_task(acknowledge_later())
    call_has_ended.set()

    assert await background > RECONNECT_TIMEOUT / 2


async def test_a_caller_learns_of_a_host_that_does_not_answer_and_the_attempt_goes_on():
    answers = asyncio.Event()
    connections = []

    async def dial():
        await answers.wait()
        connections.append("open")

    redial = Redial(Retries("test", 0.1), dial, lambda cause: error(Code.SERVICE_NOT_AVAILABLE, str(cause)))
    with caller(), pytest.raises(oms.OMSRuntimeException, match="does not answer"):
        await redial.until(lambda: bool(connections))

    answers.set()
    await redial.until(lambda: bool(connections))
    assert connections == ["open"]


class Interrupted(PartialDriver):
    """A driver whose server is down until `is_up` is set, and whose calls have 100 seconds."""

    def __init__(self):
        super().__init__()
        self.is_up = False
        self.stored = []

    async def put(self, batches):
        outage = Retries("test", 100.0).begin(longest=0.01)
        while not self.is_up:
            await outage.wait(REFUSED)

        self.stored += batches
        return [Placement(0, -1, 0, Durability.MEMORY)] * len(batches)


def test_a_send_that_shares_a_request_with_an_earlier_one_keeps_its_own_time():
    batches = [OutgoingBatch("q", 0, encode_own([Record(b"%d" % number)], 0)) for number in range(4)]

    async def send_in_an_outage():
        driver = Interrupted()
        sends = []
        for batch, pause in zip(batches, (10, 50, 10, 30), strict=True):
            sends.append(asyncio.create_task(driver.send([batch])))
            await asyncio.sleep(pause)

        await asyncio.wait(sends[:2])  # Since the first has failed, the other three have shared a request.
        driver.is_up = True
        return driver.stored, await asyncio.gather(*sends, return_exceptions=True)

    stored, outcomes = simulate(send_in_an_outage())

    assert outcomes[:2] == [REFUSED, REFUSED]
    assert stored == batches[2:]
