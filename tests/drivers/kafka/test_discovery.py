"""What the driver concludes from each answer to its probes."""

import asyncio

import pytest
from confluent_kafka import KafkaError

import openmessaging as oms
from openmessaging.drivers.kafka.failures import UNANSWERED
from openmessaging.model.driver.checking import Use
from openmessaging.model.spi import Capability
from openmessaging.server.kafka import messages as m
from tests.drivers.kafka.managed import DESCRIBE_CONFIGS, END_TXN, HANG_UP, INIT_PRODUCER_ID, SILENCE, Service
from tests.waiting import PATIENCE, until_async


def answering(answer, *, also_idempotence=False):
    """Return a service that answers a request for a producer id with an error code, SILENCE or HANG_UP."""

    def intercept(request):
        if isinstance(request, m.InitProducerIdRequest) and (request.transactional_id or also_idempotence):
            return m.InitProducerIdResponse(error_code=answer) if isinstance(answer, int) else answer
        return None

    service = Service()
    service.intercept = intercept
    return service


async def report(mq, queue):
    driver = await mq.get_driver()
    return str(await driver.check_uses([Use(mq.full(queue), sends=True)]))


async def send_list(mq, queue):
    async with mq.create_producer() as producer:
        await producer.send([producer.create_message(queue, text) for text in "ab"])
    assert [each.text async for each in mq.resource_manager().browse(queue)] == ["a", "b"]


@pytest.mark.parametrize(
    "name", ["UNSUPPORTED_VERSION", "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", "INVALID_REQUEST", "POLICY_VIOLATION"]
)
async def test_a_refusal_turns_transactions_off(managed, queue, caplog, name):
    async with oms.connect(*managed(answering(getattr(KafkaError, name)))) as mq:
        assert not {Capability.TRANSACTIONS, Capability.ATOMIC_BATCH} & mq.capabilities
        found = await report(mq, queue)
        assert name in found
        assert "idempotence" not in found

        await send_list(mq, queue)
    assert "a list may be stored in part" in caplog.text


@pytest.mark.parametrize("answer", [SILENCE, HANG_UP, KafkaError.COORDINATOR_NOT_AVAILABLE, KafkaError.UNKNOWN])
async def test_what_may_be_an_outage_leaves_transactions_on(managed, queue, caplog, answer):
    service = answering(answer)
    async with oms.connect(*managed(service)) as mq:
        assert Capability.TRANSACTIONS in mq.capabilities
        assert "transactions=false" in caplog.text
        assert "transactions=false" in await report(mq, queue)

        service.intercept = lambda _: None
        await send_list(mq, queue)


@pytest.mark.parametrize(
    ("key", "reason"),
    [(END_TXN, "offer no transactions"), (INIT_PRODUCER_ID, "offer no idempotence"), (DESCRIBE_CONFIGS, "not show")],
)
async def test_a_request_that_is_not_offered_is_not_used(managed, queue, key, reason):
    service = Service()
    service.hidden = {key}
    async with oms.connect(*managed(service)) as mq:
        await send_list(mq, queue)
        assert reason in await report(mq, queue)


async def test_a_refusal_turns_idempotence_off(managed, queue):
    async with oms.connect(*managed(answering(KafkaError.UNSUPPORTED_VERSION, also_idempotence=True))) as mq:
        assert "refuse idempotence" in await report(mq, queue)
        await send_list(mq, queue)


async def test_an_account_that_may_not_write_connects_without_a_warning(managed, queue, caplog):
    service = answering(KafkaError.CLUSTER_AUTHORIZATION_FAILED, also_idempotence=True)
    async with oms.connect(*managed(service)) as mq:
        assert "may not open an idempotent producer" in await report(mq, queue)
    assert not caplog.text


async def test_configs_that_get_no_answer_are_logged(managed, caplog):
    service = Service()
    service.intercept = lambda request: SILENCE if isinstance(request, m.DescribeConfigsRequest) else None
    async with oms.connect(*managed(service)):
        assert "describe_configs=false" in caplog.text


async def test_an_outage_does_not_make_the_driver_forget_the_configs_of_a_topic(managed, queue, caplog):
    service = Service()
    async with oms.connect(*managed(service, "OPERATION_TIMEOUT=3000")) as mq:
        await mq.resource_manager().create_queue(queue, compact=True)
        catalog = (await mq.get_driver()).inner._catalog
        assert (await catalog.find(mq.full(queue))).compact

        service.intercept = lambda request: SILENCE if isinstance(request, m.DescribeConfigsRequest) else None
        with pytest.raises(oms.OMSRuntimeException) as raised:
            await catalog.find(mq.full(queue))

        assert raised.value.code in UNANSWERED
        assert catalog.known[mq.full(queue)].compact
    assert "describe_configs=false" not in caplog.text


async def test_silence_leaves_idempotence_on_and_sends_that_wait_are_logged(managed, queue, caplog):
    service = answering(HANG_UP, also_idempotence=True)
    async with oms.connect(*managed(service, "transactions=false", "OPERATION_TIMEOUT=120000")) as mq:
        assert "idempotence=false" in await report(mq, queue)
        sending = asyncio.ensure_future(mq.send(queue, ""))
        await until_async(lambda: "does not confirm sends" in caplog.text)

        service.intercept = lambda _: None
        await sending


@pytest.mark.parametrize(
    ("option", "kind"),
    [("idempotence=false", m.InitProducerIdRequest), ("describe_configs=false", m.DescribeConfigsRequest)],
)
async def test_the_url_turns_off_a_request(managed, queue, option, kind):
    requests = []
    service = Service()
    service.intercept = requests.append
    async with oms.connect(*managed(service, option)) as mq:
        await send_list(mq, queue)
    assert kind not in map(type, requests)


async def test_the_url_can_insist_on_transactions(managed):
    async with oms.connect(*managed(answering(KafkaError.UNSUPPORTED_VERSION), "transactions=true")) as mq:
        assert Capability.TRANSACTIONS in mq.capabilities


async def test_a_job_whose_end_waits_for_a_transaction_is_logged(managed, queue, caplog):
    service = Service()
    app = oms.App(*managed(service), namespace=queue)

    @app.task(name="answer")
    async def answer() -> int:
        service.intercept = lambda request: HANG_UP if isinstance(request, m.EndTxnRequest) else None
        return 42

    async with app:
        job = await answer.aenqueue()
        await until_async(lambda: "transactions=false" in caplog.text)

        service.intercept = lambda _: None
        assert await job.aresult(PATIENCE) == 42
