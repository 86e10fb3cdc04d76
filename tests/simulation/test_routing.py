"""Routes on a disk that loses power: no half effect, none twice, none lost; and what is planted is found."""

import pytest
from msgspec.structs import replace

from openmessaging.broker.entry import Entry
from openmessaging.broker.routes import decisions, router, state
from openmessaging.broker.routes.output import Forwarding
from openmessaging.broker.routes.state import StoredRoute
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.routing import steps
from openmessaging.runtime.route_functions import Memory
from openmessaging.simulation.seeds import main, run_seed
from tests.simulation.routing import RoutingRun
from tests.simulation.seeding import finds, seeds


@pytest.mark.parametrize("seed", seeds(30))
def test_invariants_hold(seed):
    _, run, failure = run_seed(RoutingRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; crashes: {run.crashes if run else 'at the first opening'}"


def test_a_seed_replays_exactly():
    assert run_seed(RoutingRun, 7)[0] == run_seed(RoutingRun, 7)[0] != run_seed(RoutingRun, 8)[0]


def in_two_steps(first, second):
    """A step whose entry is written as two, each with a part of it."""

    def step_locked(self, route):
        runner = self._runner
        bound = runner.contents.budget(1 << 20)
        entry = decisions.decide_step(runner.engine, route, runner.tick_locked(), bound, 2_000)
        if entry.operations:
            for part in (first, second):
                runner.stage_locked(part(entry), reserved=False)
            self._ready[route.group_id] = None

    return step_locked


def without_sends(entry):
    return Entry(entry.now_ms, entry.operations)


def only_sends(entry):
    return Entry(entry.now_ms, (), entry.placed, entry.batches)


@pytest.mark.parametrize(("parts", "known"), [((only_sends, without_sends), 32), ((without_sends, only_sends), 0)])
def test_a_step_in_two_entries_is_detected(monkeypatch, parts, known):
    """Sending before the cursor moves duplicates messages after a crash; the reverse order loses them."""
    monkeypatch.setattr(router.Router, "_step_locked", in_two_steps(*parts))
    assert finds(RoutingRun, known)


def test_a_target_that_is_left_out_is_detected(monkeypatch):
    """Half an effect."""
    whole = Forwarding.forward_whole

    def first_target_only(self, piece):
        if piece.base % 7 == 3:
            self._targets = self._targets[:1]
        return whole(self, piece)

    monkeypatch.setattr(Forwarding, "forward_whole", first_target_only)
    assert finds(RoutingRun)


def test_a_deduplicator_that_forgets_is_detected(monkeypatch):
    monkeypatch.setattr(StoredRoute, "remember", lambda self, seen: None)
    assert finds(RoutingRun)


def test_a_router_that_does_not_tell_what_it_saw_is_detected(monkeypatch):
    monkeypatch.setattr(Memory, "added", lambda self: [])
    assert finds(RoutingRun)


def test_a_snapshot_without_what_was_seen_is_detected(monkeypatch):
    whole = state.dump
    monkeypatch.setattr(state, "dump", lambda routes: [replace(each, seen=[]) for each in whole(routes)])
    assert finds(RoutingRun)


def test_a_commit_of_a_function_in_two_steps_is_detected(monkeypatch):
    whole = BlockingEmbeddedDriver.commit

    def one_after_the_other(self, batches, settlements):
        whole(self, batches, ())
        return whole(self, (), settlements)

    monkeypatch.setattr(BlockingEmbeddedDriver, "commit", one_after_the_other)
    assert finds(RoutingRun)


def test_a_sample_that_is_drawn_is_detected(monkeypatch):
    drawn = iter(range(1 << 30))
    monkeypatch.setattr(steps, "hashed", lambda _: next(drawn) % 10 / 10)
    assert finds(RoutingRun)


def test_the_command_says_how_many_crashes_there_were(capsys):
    assert main(RoutingRun, ["--seeds", "2"]) == 0
    assert "2 seeds, " in capsys.readouterr().out
