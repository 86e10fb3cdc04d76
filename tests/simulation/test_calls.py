"""Requests and messages of qos 1 on a disk that loses power: nothing is handled twice; and what is planted is found."""

import pytest

from openmessaging.broker.calls import direct_requests
from openmessaging.broker.entry import Expiring
from openmessaging.drivers.embedded.threads import BlockingSubscription
from openmessaging.runtime.rpc import Calls
from openmessaging.runtime.threads.requesting.service import ServiceEndpoint
from openmessaging.simulation.seeds import main, run_seed
from tests.simulation import calls
from tests.simulation.calls import CallsRun
from tests.simulation.seeding import finds, seeds


@pytest.mark.parametrize("seed", seeds(50))
def test_invariants_hold(seed):
    _, run, failure = run_seed(CallsRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; crashes: {run.crashes if run else 'at the first opening'}"


def test_a_seed_replays_exactly():
    assert run_seed(CallsRun, 7)[0] == run_seed(CallsRun, 7)[0] != run_seed(CallsRun, 8)[0]


def test_a_settlement_that_is_not_on_the_disk_is_detected(monkeypatch):
    monkeypatch.setattr(BlockingSubscription, "flush", lambda self: None)
    assert finds(CallsRun)


def test_a_consumer_that_settles_afterwards_is_detected(monkeypatch):
    monkeypatch.setattr(calls, "settle_first", lambda messages: messages)
    assert finds(CallsRun)


def test_a_service_that_settles_plain_messages_afterwards_is_detected(monkeypatch):
    monkeypatch.setattr(ServiceEndpoint, "_settle_first", lambda self, request, running: None)
    assert finds(CallsRun)


def test_a_service_that_handles_what_another_had_is_detected(monkeypatch):
    whole = ServiceEndpoint._refusal

    def careless(self, request, arrived):
        refused = whole(self, request, arrived)
        return None if refused and request.time_left else refused

    monkeypatch.setattr(ServiceEndpoint, "_refusal", careless)
    assert finds(CallsRun, 13)


def test_handling_abandoned_requests_is_detected(monkeypatch):
    monkeypatch.setattr(ServiceEndpoint, "_refusal", lambda self, request, arrived: None)
    assert finds(CallsRun)


def test_an_unsettled_direct_delivery_is_detected(monkeypatch):
    monkeypatch.setattr(
        direct_requests, "DeliverDirect", lambda group_id, partition_id, start, end: Expiring(partition_id, 0)
    )
    assert finds(CallsRun)


def test_a_requester_that_takes_any_answer_is_detected(monkeypatch):
    def anybody(self, mail):
        for call in list(self._open.values()):
            if call.take(mail):
                break

    monkeypatch.setattr(Calls, "land", anybody)
    assert finds(CallsRun)


def test_the_command_says_how_many_crashes_there_were(capsys):
    assert main(CallsRun, ["--seeds", "2"]) == 0
    assert "2 seeds" in capsys.readouterr().out
