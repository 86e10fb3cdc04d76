"""The quota of stored bytes refuses only new work, and doing the work that waits lets senders in again."""

import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.endpoint.security.quotas import Quota
from openmessaging.model.errors import ErrorKind
from tests.broker.jobs.client import DONE, FAILED, LETTERS, NOTES, QUEUE, RETRYING, STATES, Jobs, call
from tests.endpoint.security.helpers import add_user
from tests.servers import memory, serving

LIMIT = 10_000
LARGE = b'"' + b"x" * LIMIT + b'"'


@pytest.fixture
def server(tmp_path):
    users, quota = tmp_path / "users.json", Quota(stored_bytes=LIMIT)
    keys = {
        "root": add_user(users, "root", "* *"),
        "web": add_user(users, "web", "send default://tasks*", quota=quota),
        "worker": add_user(users, "worker", "* default://*", quota=quota),
    }
    with serving(memory(), security={"users": str(users)}) as running:
        running.key_of = lambda user: {"ACCOUNT_KEY": keys[user]}
        running.measure = lambda: running.run(running.node.security.measure())
        yield running


async def refusal_of(sending):
    with pytest.raises(oms.OMSRuntimeException) as raised:
        await sending
    assert raised.value.kind == ErrorKind.QUOTA_EXCEEDED
    return raised.value


@pytest.mark.parametrize("outcome", [DONE, FAILED])
async def test_a_full_quota_stops_no_worker_and_ends_with_the_backlog(server, outcome):
    async with (
        oms.connect(server.url, server.key_of("web")) as web,
        oms.connect(server.url, server.key_of("worker")) as mq,
    ):
        sender, worker = Jobs(await web.get_driver()), await Jobs(await mq.get_driver()).create()
        await sender.driver.send([sender.note("job:a/waiting", LARGE), sender.batch(call("a", body=LARGE))])
        server.measure()
        await refusal_of(sender.send("refused"))
        await refusal_of(worker.send("refused"))

        await worker.finish(await worker.start(), RETRYING)
        await worker.driver.send([worker.note("workflow:w.open-jobs/a")])
        [claim] = await worker.claim()
        await worker.begin(claim, body=LARGE)
        assert await worker.finish(claim, outcome, worker.batch(call("next", body=LARGE))) == "held"

        server.measure()
        await refusal_of(sender.send("refused"))
        [claim] = await worker.claim()
        await worker.finish(claim, outcome)
        await worker.driver.send([worker.batch(call("revived", body=LARGE), queue=STATES)])

        await worker.counts()
        server.measure()
        await sender.driver.send([sender.note("job:b/waiting"), sender.batch(call("b"))])

    assert server.node.security.usages["web"].refused == {"rate": 0, "stored_bytes": 2, "connections": 0}


def test_a_consumer_at_a_full_quota_commits_its_output_with_its_input(server):
    with blocking.connect(server.url, server.key_of("worker")) as mq:
        mq.send("input", LARGE)
        server.measure()
        with mq.create_pull_consumer("input", "g") as consumer, mq.create_producer() as producer:
            with pytest.raises(oms.OMSRuntimeException, match="1502"), producer.transaction() as new_work:
                new_work.send(producer.create_message("input", b"new"))

            with producer.transaction() as step:
                step.send(producer.create_message("input", b"small"))
                step.ack(consumer.receive())
            assert consumer.receive().data == b"small"


@pytest.mark.parametrize("queue", [STATES, LETTERS, NOTES])
async def test_a_sender_cannot_store_without_limit_in_the_queues_that_do_not_count(server, queue, monkeypatch):
    monkeypatch.setattr("openmessaging.endpoint.security.quotas._UNCOMPACTED_BYTES", 0)
    async with oms.connect(server.url, server.key_of("web")) as web:
        await web.send(queue, LARGE)
        server.measure()
        refusal = await refusal_of(web.send(queue, b"more"))
        assert "Only workers" in refusal.next_step
        await web.send(QUEUE, b"work")


async def test_refusals_are_a_metric(server):
    async with oms.connect(server.url, server.key_of("web")) as web:
        await web.send("tasks", LARGE)
        await refusal_of(web.send("tasks", "refused"))

    lines = server.run(server.node.metrics.text()).splitlines()
    assert 'oms_quota_refusals_total{quota="stored_bytes"} 1' in lines
    assert 'oms_quota_refusals_total{quota="rate"} 0' in lines
