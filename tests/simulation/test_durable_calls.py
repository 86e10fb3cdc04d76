"""Durable calls under power loss: the invariants hold, and planted faults are detected."""

import pytest

from openmessaging.drivers.embedded.threads import BlockingSubscription
from openmessaging.runtime.threads.requesting import durable_calls, service
from openmessaging.simulation.seeds import main, run_seed
from tests.simulation.durable_calls import DurableCallsRun
from tests.simulation.seeding import finds, seeds


@pytest.mark.parametrize("seed", seeds(50))
def test_invariants_hold(seed):
    _, run, failure = run_seed(DurableCallsRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; crashes: {run.crashes if run else 'at the first opening'}"


def test_a_seed_replays_exactly():
    assert run_seed(DurableCallsRun, 7)[0] == run_seed(DurableCallsRun, 7)[0] != run_seed(DurableCallsRun, 8)[0]


def test_a_service_that_begins_before_its_lease_is_on_the_disk_is_detected(monkeypatch):
    monkeypatch.setattr(BlockingSubscription, "flush", lambda self: None)
    assert finds(DurableCallsRun)


def test_an_answer_that_is_stored_before_its_request_is_settled_is_detected(monkeypatch):
    whole = durable_calls.keep

    def in_two_steps(driver, packer, queue, call_id, mail, settlement):
        class Halved:
            partition_count = driver.partition_count

            def commit(self, batches, settlements):
                driver.commit(batches, ())
                driver.commit((), settlements)

        whole(Halved(), packer, queue, call_id, mail, settlement)

    monkeypatch.setattr(service, "keep", in_two_steps)
    assert finds(DurableCallsRun)


def test_a_request_that_is_sent_again_is_detected(monkeypatch):
    whole, numbers = durable_calls.send_once, iter(range(10**9))

    def forgetful(driver, packer, message, key, sequence, timeout):
        return whole(driver, packer, message, f"{key}-{next(numbers)}", sequence, timeout)

    monkeypatch.setattr(durable_calls, "send_once", forgetful)
    assert finds(DurableCallsRun)


def test_the_command_says_how_many_crashes_there_were(capsys):
    assert main(DurableCallsRun, ["--seeds", "2"]) == 0
    assert "2 seeds" in capsys.readouterr().out
