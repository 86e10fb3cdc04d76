"""Window jobs whose queues or namespaces have limits on their backlogs."""

import pytest

from openmessaging.endpoint.window_metrics import status_of
from openmessaging.errors import ErrorKind, OMSRuntimeException
from tests.streaming.conftest import fill
from tests.streaming.windows.harness import define, flush, opened, results
from tests.waiting import until

ROWS = [{"t": 0}, {"t": 1}, {"t": 5_000}]


def counting():
    return define("clicks", size=1, grace=0, idle=1, sql="select count(*)::int as clicks from clicks")


def test_a_job_drains_the_namespace_that_its_input_has_filled(mq):
    with opened(mq, counting()) as job:
        mq.resource_manager().update_namespace(mq.namespace, max_backlog=len(ROWS))
        fill(mq, "clicks", ROWS)
        with pytest.raises(OMSRuntimeException) as refusal:
            mq.send("clicks", {"t": 6_000})
        assert refusal.value.kind == ErrorKind.QUEUE_FULL

        flush(job)
        job._move_groups()
        mq.send("clicks", {"t": 6_000})

    assert [row["clicks"] for row in results(mq)] == [2, 1]


def test_a_job_waits_for_a_full_target_and_says_so(mq):
    manager = mq.resource_manager()
    manager.create_queue("out", max_backlog=1)
    mq.send("out", "unread")
    fill(mq, "clicks", ROWS)

    with opened(mq, counting()) as job:
        job.start()
        until(lambda: "out is full" in (status_of("job", *job.progress(), 0).problem or ""))

        manager.purge_queue("out")
        until(lambda: results(mq))
        job.close(grace=10)

    assert results(mq)[0]["clicks"] == 2
