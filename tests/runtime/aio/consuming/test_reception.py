"""Outages as listeners and services report them, both APIs."""

import pytest
from msgspec.structs import replace

from openmessaging.model.errors import ErrorKind, error
from openmessaging.runtime.aio.consuming.reception import Reception
from openmessaging.runtime.aio.primitives import Event
from tests.runtime.aio.quick import QUICK, connect
from tests.waiting import PATIENCE, until_async

EAGER = replace(QUICK, probe=0.001, retry=0.001, probe_timeout=PATIENCE)
AWAY = error(1503, "the broker is away")


class Probed:
    """A fake subscription whose health checks raise the errors in `script`, and after those `failure`."""

    def __init__(self, *script: Exception | None) -> None:
        self.script = list(script)
        self.failure: Exception | None = None
        self.count = 0

    async def probe(self) -> None:
        self.count += 1
        if failure := self.script.pop(0) if self.script else self.failure:
            raise failure.with_traceback(None)

    async def after(self, probes: int) -> None:
        wanted = self.count + probes
        await until_async(lambda: self.count > wanted)


async def test_an_outage_is_reported_until_it_ends_and_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    probed = Probed()
    reception = Reception(probed, "q", "g", replace(EAGER, recent=0.0))
    try:
        probed.failure = AWAY
        await until_async(lambda: reception.problems(outages=True))
        for _ in range(3):
            reception.fetch_failed(error(1410, "no answer"))
            await probed.after(2)
            assert reception.problems(outages=True) == [f"receiving failed: {AWAY}"]
            assert reception.problems(outages=False) == []
        probed.failure = None
        await probed.after(3)
        assert reception.problems(outages=True) == []
    finally:
        reception.stop()
    began, ended = caplog.messages
    assert began.startswith("receiving from q (group g) failed")
    assert ended.startswith("receiving from q (group g) works again")


async def test_single_failures_and_refusals_are_no_outage(caplog: pytest.LogCaptureFixture) -> None:
    probed = Probed(AWAY, None, AWAY, None, *[error(1403, "not allowed")] * 3, *[ValueError()] * 3)
    reception = Reception(probed, "q", "g", EAGER)
    await probed.after(len(probed.script))
    reception.stop()
    assert (reception.problems(outages=True), caplog.messages) == ([], [])


@pytest.mark.parametrize(
    ("failure", "restart_helps"),
    [(AWAY, False), (error(1404, "no group"), True), (error(1503, "revoked", kind=ErrorKind.CLOSED), True)],
)
async def test_a_failed_fetch_tells_whether_a_restart_helps(failure: Exception, restart_helps: bool) -> None:
    reception = Reception(Probed(), "q", "g", replace(QUICK, recent=PATIENCE))
    reception.fetch_failed(failure)
    reception.stop()
    advice = " (if this lasts, it needs a restart)" if restart_helps else ""
    assert reception.problems(outages=True) == [f"receiving failed: {failure}{advice}"]
    assert bool(reception.problems(outages=False)) == restart_helps


async def test_without_a_probe_the_end_of_failures_is_logged_too(caplog: pytest.LogCaptureFixture) -> None:
    probed = Probed()
    probed.probe = None
    reception = Reception(probed, "q", "g", replace(EAGER, recent=0.0))
    reception.fetch_failed(AWAY)
    await until_async(lambda: "works again" in caplog.text)
    reception.stop()


async def test_a_probe_that_does_not_end_is_an_outage(stallable) -> None:
    received = Event()
    async with connect(stallable.url, stallable.attributes) as access_point:
        access_point.intervals = replace(EAGER, probe_timeout=0.02)
        async with (
            access_point.create_service("asked", lambda _: b"") as service,
            access_point.create_push_consumer(group="g") as consumer,
        ):
            await consumer.bind_queue("q", lambda *_: received.set())
            stallable.stop()
            try:
                for each in (consumer, service):
                    assert "no answer within 0.02 s" in (await until_async(each.troubles))[0]
                    assert each.problems(outages=False) == []
            finally:
                stallable.resume()
            await until_async(lambda: not consumer.problems() and not service.problems())
            await access_point.send("q", b"")
            assert await received.wait_within(PATIENCE)
