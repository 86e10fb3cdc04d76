"""What holds for a job when its worker crashes, its lease is lost, or its sender gets no answer."""

import asyncio
import subprocess
import sys

import pytest

import openmessaging as oms
from openmessaging.interceptors import ConsumerInterceptor
from openmessaging.model.errors import Code, error
from openmessaging.testing import TestApp
from openmessaging.testing.servers.oms import child_environment
from tests.waiting import PATIENCE

CRASHING_WORKER = """
import asyncio, os, sys
import openmessaging as oms

app = oms.App(sys.argv[1])

@app.task(name="convert")
async def convert():
    os._exit(9)

async def main():
    async with app:
        await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.mark.parametrize(("max_delivery", "state", "further_calls"), [(1, "failed", 0), (2, "done", 1)])
async def test_a_crash_uses_up_an_attempt(tmp_path, max_delivery, state, further_calls):
    app = oms.App(tmp_path)
    calls = []

    @app.task(name="convert")
    async def convert():
        calls.append("convert")

    async with app.sending():
        handle = await convert.using(retry=oms.Backoff(0.01, max_delivery=max_delivery)).aenqueue()

    command = [sys.executable, "-c", CRASHING_WORKER, str(tmp_path)]
    crashed = await asyncio.to_thread(subprocess.run, command, env=child_environment(), timeout=PATIENCE)
    assert crashed.returncode == 9

    async with app:
        job = await handle.ajob(wait=PATIENCE)
    assert job.state == state
    assert len(calls) == further_calls


class FailsWithoutLease(ConsumerInterceptor):
    """Fails the first delivery after giving up its lease, as a worker does when it learns that the lease has ended."""

    has_failed = False

    def pre_receive(self, message, context):
        if not self.has_failed:
            self.has_failed = True
            message.lease.release([message.leased_offset])
            raise ConnectionError("the network was down")


async def test_a_last_attempt_that_has_lost_its_lease_does_not_fail_the_steps_after_it():
    app = oms.App("memory://never-opened")

    @app.task(retry=oms.Backoff(max_delivery=1))
    async def charge():
        return "paid"

    @app.task
    async def ship(payment):
        return f"{payment} and shipped"

    @app.task
    async def refund(job_id, error): ...

    async with TestApp(app) as test:
        interceptor = FailsWithoutLease()
        [consumer] = app.running.consumers.values()
        consumer.add_interceptor(interceptor)
        handle = await charge.step().then(ship).on_failure(refund).aenqueue()
        await test.settle()

        assert interceptor.has_failed
        assert test.enqueued(refund) == []
        assert await handle.aresult(0) == "paid and shipped"


@pytest.mark.parametrize("code", [Code.REQUEST_TIMEOUT, Code.FLUSH_TO_DISK_TIMED_OUT, Code.SERVICE_NOT_AVAILABLE])
async def test_a_unique_job_that_was_stored_without_an_answer_keeps_its_key(emulated_jobs, monkeypatch, code):
    app = oms.App("memory://never-opened")

    @app.task(unique=True, delay=60)
    async def invoice(customer): ...

    async with TestApp(app) as test:
        send = app.producer.send

        async def send_and_lose_the_answer(*args, **kwargs):
            jobs_before = len(test.enqueued(invoice))
            result = await send(*args, **kwargs)
            if len(test.enqueued(invoice)) > jobs_before:
                raise error(code, "the answer was lost")
            return result

        with monkeypatch.context() as patch:
            patch.setattr(app.producer, "send", send_and_lose_the_answer)
            with pytest.raises(oms.OMSRuntimeException, match="the answer was lost"):
                await invoice.aenqueue(7)

        handle = await invoice.aenqueue(7)
        await test.advance(60)
        assert (await handle.ajob()).state == "done"
        assert len(test.calls(invoice)) == 1
