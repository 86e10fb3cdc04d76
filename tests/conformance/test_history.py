"""The conformance kit allows a duplicate from a retried send, but not a redelivery after an acknowledgement."""

import pytest

from openmessaging.conformance.case import Case, Status
from openmessaging.conformance.history import History
from openmessaging.conformance.kit import Kit, Pull
from openmessaging.conformance.run import run
from openmessaging.conformance.systems import find

MESSAGES = 100


@pytest.fixture(autouse=True, params=[{"keep", "browse"}, {"keep"}], ids=["browse", "no browse"])
def declared(request, monkeypatch):
    monkeypatch.setattr(Kit, "declared", frozenset(request.param))


class Forgetful(Pull):
    """A consumer that loses its first acknowledgement."""

    forgot = False

    async def ack(self, *messages):
        if not self.forgot:
            self.forgot = True
            await self.nack(messages[0])
            messages = messages[1:]
        if messages:
            await super().ack(*messages)


async def outcome_with_a_second_copy(consumer_class):
    async def function(kit):
        await kit.do("createQueue", queue=kit.queue(), config={"retention": "keep"})
        queue, producer, consumer = await kit.set_up_pull()
        history = History(kit, queue, MESSAGES)

        async def send_again():
            await history.until(MESSAGES)
            await producer.send(queue, "1", key="k0")

        await history.run(producer, [consumer_class(kit, consumer.handle)], send_again, ordered=False)

    report = await run(find("memory"), [Case("faults.x", "faults", "rule", "Title.", frozenset(), True, 60, function)])
    return report.outcomes[0]


async def test_a_second_copy_is_allowed():
    outcome = await outcome_with_a_second_copy(Pull)
    assert outcome.status is Status.PASS, outcome.text


async def test_a_lost_acknowledgement_beside_it_is_found():
    outcome = await outcome_with_a_second_copy(Forgetful)
    assert outcome.status is Status.FAIL
    assert outcome.text.startswith("1 duplicate")
