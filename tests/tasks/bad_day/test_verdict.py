"""The plan of a bad day has what it promises, and the verdict finds each fault in a made-up history."""

from collections import Counter
from itertools import accumulate

import pytest

from tests.tasks.bad_day.history import History, Incident, Outcome, Role, Run, Send
from tests.tasks.bad_day.plan import Event, Job, Kind, plan_day
from tests.tasks.bad_day.verdict import Duplicate, Fault, judge

RETURNED, RAISED, STOPPED = Outcome
PLAIN = Job("a")
FLAKY = Job("a", fails_once=True, back_off=20.0)
UNIQUE = Job("a", Kind.UNIQUE)
CHAIN = Job("a", Kind.CHAIN, has_one_attempt=True)
FAILING_CHAIN = CHAIN._replace(fails_once=True)

CUT_IN_SEND = Incident(Event.CUT, 0.5, 0.5)
LATER_CUT = Incident(Event.CUT, 5.0, 5.0)
REMOVAL = Incident(Event.REMOVE_WORKER, 5.0, 5.0, "one")
ISOLATION = Incident(Event.ISOLATE, 10.0, 60.0, "one")


def run(began, ended, outcome=RETURNED, *, attempt=1, worker="one", role=Role.JOB, job_id="id"):
    return Run("a", role, job_id, worker, attempt, began, ended, outcome)


def next_step(at):
    return run(at, at, worker="two", role=Role.NEXT_STEP)


def handler(at):
    return run(at, at, worker="two", role=Role.FAILURE_HANDLER)


def history(job, *happenings, state="done", job_id="id"):
    sends = [Send(job, 0.0, 1.0, job_id), *(each for each in happenings if isinstance(each, Send))]
    runs = [each for each in happenings if isinstance(each, Run)]
    incidents = [each for each in happenings if isinstance(each, Incident)]
    return History(sends, runs, incidents, {send.job_id: state for send in sends})


RIGHT = {
    "one run": history(PLAIN, run(2, 3)),
    "a retry": history(FLAKY, run(2, 3, RAISED), run(23, 24, attempt=2)),
    "a next step": history(CHAIN, run(2, 3), next_step(4)),
    "a failure handler": history(FAILING_CHAIN, run(2, 3, RAISED), handler(4), state="failed"),
    "given back": history(PLAIN, REMOVAL, run(2, 35, STOPPED), run(36, 70, worker="two")),
    "an enqueue that raised": history(CHAIN, job_id=None),
    "unique twice": history(UNIQUE, Send(UNIQUE, 1, 2, "id"), run(3, 4)),
    "unique after its end": history(UNIQUE, run(1, 2), Send(UNIQUE, 1, 3, "new"), run(4, 5, job_id="new")),
    "cut off in its last attempt": history(CHAIN, ISOLATION, run(2, 50), handler(45), state="failed"),
}
WRONG = {
    "never ran": (history(PLAIN), {Fault.LOST}),
    "no retry": (history(FLAKY, run(2, 3, RAISED)), {Fault.LOST}),
    "no next step": (history(CHAIN, run(2, 3)), {Fault.LOST}),
    "no handler": (history(FAILING_CHAIN, run(2, 3, RAISED), state="failed"), {Fault.LOST}),
    "twice": (history(PLAIN, run(2, 3), run(4, 5)), {Fault.REPEATED}),
    "twice after an error": (history(PLAIN, run(2, 3), run(4, 5), job_id=None), {Fault.REPEATED}),
    "twice after a later cut": (history(PLAIN, LATER_CUT, run(2, 6), run(7, 8)), {Fault.REPEATED}),
    "a step twice": (history(CHAIN, run(2, 3), next_step(4), next_step(5)), {Fault.REPEATED}),
    "unique and sent twice": (history(UNIQUE, CUT_IN_SEND, run(2, 3), run(4, 5)), {Fault.REPEATED}),
    "overlap": (history(PLAIN, REMOVAL, run(2, 35, STOPPED), run(20, 70, worker="two")), {Fault.OVERLAP}),
    "taken too soon": (history(PLAIN, ISOLATION, run(2, 50), run(39, 70, worker="two")), {Fault.OVERLAP}),
    "both steps": (history(CHAIN, run(2, 3), next_step(4), handler(4)), {Fault.BOTH_STEPS}),
    "both when cut off": (history(CHAIN, ISOLATION, run(2, 50), handler(45), next_step(61)), {Fault.BOTH_STEPS}),
    "the wrong step": (history(CHAIN, run(2, 3), handler(4)), {Fault.WRONG_STEP}),
    "early": (history(FLAKY, run(2, 3, RAISED), run(22, 24, attempt=2)), {Fault.EARLY_RETRY}),
    "early by default": (
        history(Job("a", fails_once=True), run(2, 3, RAISED), run(3.5, 4, attempt=2)),
        {Fault.EARLY_RETRY},
    ),
    "spent": (history(PLAIN, REMOVAL, run(2, 35, STOPPED), run(36, 70, attempt=2)), {Fault.WRONG_ATTEMPT}),
    "stopped": (history(PLAIN, LATER_CUT, run(2, 6, STOPPED), run(7, 9)), {Fault.STOPPED}),
    "not unique": (
        history(UNIQUE, Send(UNIQUE, 1, 2, "new"), run(3, 4), run(5, 6, job_id="new")),
        {Fault.NOT_UNIQUE},
    ),
    "still running": (history(PLAIN, run(2, 3), state="running"), {Fault.WRONG_STATE}),
}


@pytest.mark.parametrize("name", RIGHT)
def test_a_right_history_passes(name):
    verdict = judge(RIGHT[name], has_state_url=True)
    assert not verdict.faults
    assert str(verdict).endswith("no fault, and no duplicate")


@pytest.mark.parametrize("has_state_url", [True, False])
@pytest.mark.parametrize("name", WRONG)
def test_a_fault_is_found(name, has_state_url):
    wrong, faults = WRONG[name]
    assert judge(wrong, has_state_url=has_state_url).faults.keys() == faults


def test_every_fault_has_a_history():
    assert {fault for _, faults in WRONG.values() for fault in faults} == set(Fault)


def test_a_repeated_send_is_excused_only_without_a_state_url():
    doubled = history(PLAIN, CUT_IN_SEND, run(2, 5), run(3, 6))
    assert judge(doubled, has_state_url=True).faults.keys() == {Fault.REPEATED, Fault.OVERLAP}

    verdict = judge(doubled, has_state_url=False)
    assert not verdict.faults
    assert verdict.duplicates == {Duplicate.SENT_TWICE: 1}


def test_an_overlap_is_excused_once_a_worker_has_been_cut_off_for_a_lease():
    verdict = judge(history(PLAIN, ISOLATION, run(2, 50), run(41, 70, attempt=2, worker="two")), has_state_url=True)
    assert not verdict.faults
    assert verdict.duplicates == {Duplicate.ISOLATED: 1}


def test_a_plan_follows_from_its_seed():
    assert plan_day(1, 300) == plan_day(1, 300) != plan_day(2, 300)


@pytest.mark.parametrize("seed", range(3))
def test_a_plan_has_every_event_and_kind_of_job(seed):
    phases = plan_day(seed, 2000)

    jobs = [job for phase in phases for job in phase.before + phase.exposed + phase.during]
    assert len({job.name for job in jobs}) == len(jobs) == 2000
    assert 0.45 < sum(job.fails_once for job in jobs) / len(jobs) < 0.55
    assert {(job.kind, job.blocks) for job in jobs} == {(kind, blocks) for kind in Kind for blocks in (False, True)}
    assert any(job.fails_for_good for job in jobs)

    events = [phase.event for phase in phases]
    assert Counter(events).keys() == set(Event)
    assert events.count(Event.DEPLOY) == 5

    changes = [{Event.ADD_WORKER: 1, Event.REMOVE_WORKER: -1}.get(event, 0) for event in events]
    workers = list(accumulate(changes, initial=1))
    assert (min(workers), max(workers), workers[-1]) == (1, 4, 1)
    assert workers[events.index(Event.ISOLATE)] > 1
