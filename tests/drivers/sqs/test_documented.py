"""What Amazon documents for SQS and the emulators lack. The tap on the SDK's requests supplies it."""

import time

import pytest
from botocore.exceptions import ClientError

import openmessaging as oms
from openmessaging.drivers.sqs import catalog
from openmessaging.tasks.catalog import Catalog
from tests.drivers.sqs.conftest import connected, on_moto, send_all, take
from tests.tasks.portable_shop import shop_on
from tests.waiting import PATIENCE, until_async

pytestmark = on_moto
USES = ("ListQueueTags", "TagQueue", "GetQueueAttributes", "SendMessageBatch", "ReceiveMessage")


def refusal(code):
    return ClientError({"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": 400}}, "operation")


def hide_new_queues(aws, *operations):
    """Refuse the operations in a queue's first second. Returns the times of creation by name, and what was refused."""
    created, refused = {}, []

    def create(given, real):
        answer = real(given)
        created.setdefault(given["QueueName"], time.monotonic())
        return answer

    def use(given, real):
        name = given.get("QueueName") or given["QueueUrl"].rpartition("/")[2]
        if name in created and time.monotonic() < created[name] + 1:
            refused.append(given)
            raise refusal("QueueDoesNotExist")
        return real(given)

    aws.answers |= {"CreateQueue": create, **dict.fromkeys(operations, use)}
    return created, refused


def count_nothing_yet(aws):
    def describe(given, real):
        attributes = real(given)["Attributes"]
        return {"Attributes": attributes | {name: "0" for name in attributes if name.startswith("ApproximateNumber")}}

    aws.answers["GetQueueAttributes"] = describe


@connected
async def test_the_first_use_of_a_new_queue_succeeds(aws, mq):
    hide_new_queues(aws, "GetQueueUrl", *USES)
    await mq.send("by-sender", b"x")

    async with mq.create_pull_consumer("by-consumer", group="g"):
        pass

    await mq.resource_manager().create_queue("by-hand")
    assert (await mq.resource_manager().describe_queue("by-hand")).messages == 0


@connected
async def test_so_does_that_of_a_queue_which_another_process_has_just_created(aws, mq):
    created, _ = hide_new_queues(aws, *USES)
    aws.create("q")
    created[f"{aws.prefix}q"] = time.monotonic()

    await mq.send("q", b"x")
    assert aws.count("q") == 1


@connected
async def test_on_aws_a_new_queue_gets_no_request_in_its_first_second(aws, mq):
    _, refused = hide_new_queues(aws, "GetQueueUrl", *USES)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(catalog, "is_aws", lambda _: True)
        await mq.send("q", b"x")
    assert not refused


async def test_a_job_is_retried_before_its_dead_letter_is_counted(aws, tmp_path):
    count_nothing_yet(aws)
    shop = shop_on(aws.url, "q", {"STATE_URL": tmp_path / "state"})
    async with shop.app:
        handle = await shop.double.aenqueue(None)
        assert (await handle.ajob(PATIENCE)).state == "failed"

    async with shop.app.sending():
        jobs = Catalog(shop.app.running.jobs)
        [queue] = await jobs.queues("q")
        assert await jobs.retry(queue, handle.id)


@connected
async def test_uncounted_dead_letters_are_listed_and_no_long_poll_stays_behind(aws, mq):
    count_nothing_yet(aws)
    await send_all(mq, "q", [b"x"] * 25)
    async with mq.create_pull_consumer("q", group="g") as consumer:
        for _ in range(25):
            await (await consumer.receive(PATIENCE)).reject("wrong")

    aws.requests.clear()
    assert len(await mq.resource_manager().dead_letters("q", "g")) == 25
    assert not aws.long_polls()


async def test_an_app_that_runs_once_handles_the_messages_that_are_not_counted_yet(aws):
    def receive_slowly(given, real):
        time.sleep(0.4)  # A distant region: the listener is idle nearly all the time, for longer than the app waits.
        return real(given | {"MaxNumberOfMessages": 1})

    count_nothing_yet(aws)
    aws.answers["ReceiveMessage"] = receive_slowly
    app = oms.App(aws.url)
    handled = []

    @app.listener("q")
    async def note(text: str) -> None:
        handled.append(text)

    async with oms.connect(aws.url) as mq:
        await send_all(mq, "q", ["x"] * 10)
    await app.run(once=True)
    assert len(handled) == 10


@connected
async def test_receives_without_a_wait_miss_no_message(aws, mq):
    aws.answers["ReceiveMessage"] = lambda given, real: real(given) if given["WaitTimeSeconds"] else {}
    await mq.send("q", b"x")

    async with mq.create_pull_consumer("q", group="g") as consumer:
        await until_async(lambda: consumer.receive(0))  # A slow answer goes to the next call.
    assert all(each["WaitTimeSeconds"] for each in aws.made("ReceiveMessage"))


async def test_high_throughput_is_asked_for_and_duplicates_without_a_key_share_a_group(aws):
    async with oms.connect(f"{aws.url}&high_throughput=true") as mq:
        await send_all(mq, "q.fifo", [b"x", b"x"], properties={"MessageDeduplicationId": "order-1"})

    attributes = aws.attributes("q.fifo")
    assert (attributes["DeduplicationScope"], attributes["FifoThroughputLimit"]) == (
        "messageGroup",
        "perMessageGroupId",
    )
    [request] = aws.made("SendMessageBatch")
    assert len({entry["MessageGroupId"] for entry in request["Entries"]}) == 1


@connected
async def test_a_throttled_fifo_consumer_goes_on_and_names_the_cure(aws, mq, caplog):
    def throttle_once(given, real):
        del aws.answers["ReceiveMessage"]
        raise refusal("ThrottlingException")

    await mq.send("q.fifo", b"x")
    aws.answers["ReceiveMessage"] = throttle_once
    async with mq.create_pull_consumer("q.fifo", group="g") as consumer:
        await take(consumer, 1)
    assert "high_throughput=true" in caplog.text
