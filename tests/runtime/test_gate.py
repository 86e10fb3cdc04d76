"""Which of the jobs that were lost together may run together."""

from random import Random

import pytest

from openmessaging.runtime.gate import GATHERING, GUARD, PATIENCE, Gate, Suspicion, Turn
from openmessaging.runtime.suspects import Returns

LOST_ONCE = Suspicion(1, 2, is_last_attempt=False)
LOST_TWICE = Suspicion(2, 3, is_last_attempt=False)
PROTECTED = Suspicion(0, 1, is_last_attempt=True)


def join(gate, suspicion, now=0.0, lot=0.0):
    turn = Turn(suspicion, now, lot, print)
    gate.join(turn, now)
    return turn


@pytest.mark.parametrize(("suspects", "width"), [(2, 1), (11, 1), (30, 3), (1000, 100)])
def test_a_tenth_of_many_suspects_run_at_a_time(suspects, width):
    gate = Gate()
    for _ in range(suspects):
        join(gate, LOST_ONCE)
    assert gate.admit(0.0) == []

    rounds = []
    while running := gate.admit(1.0):
        rounds.append(len(running))
        for turn in running:
            gate.leave(turn, 1.0)
    assert rounds == [width] * (suspects // width)


def test_a_prime_suspect_and_jobs_on_their_last_attempt_wait_for_each_other():
    gate = Gate()
    earlier = join(gate, PROTECTED)
    assert gate.admit(0.0) == [earlier]

    prime, later = join(gate, LOST_TWICE), join(gate, PROTECTED)
    assert gate.admit(1.0) == []
    gate.leave(earlier, 1.0)
    assert gate.admit(1.0) == [prime]
    gate.leave(prime, 1.0)
    assert gate.admit(1.0) == [later]


@pytest.mark.parametrize("long_job", [LOST_TWICE, PROTECTED])
def test_a_long_job_keeps_those_on_their_last_attempt_waiting_for_only_a_minute(long_job):
    gate = Gate()
    running = join(gate, long_job)
    assert gate.admit(1.0) == [running]

    join(gate, LOST_TWICE, 1.0)
    protected = join(gate, PROTECTED, 1.0)
    assert gate.admit(GUARD) == []
    assert gate.admit(1.0 + GUARD) == [protected]

    later = join(gate, PROTECTED, 2 * GUARD)
    assert gate.admit(2 * GUARD) == [later]


def test_a_suspect_that_waits_for_a_result_lets_the_next_one_run():
    gate = Gate()
    first, second = join(gate, LOST_ONCE), join(gate, LOST_TWICE)
    assert gate.admit(1.0) == [first]

    first.is_paused = True
    assert gate.admit(1.0) == [second]


def test_no_job_waits_longer_than_its_patience():
    gate = Gate()
    endless = join(gate, LOST_ONCE)
    assert gate.admit(1.0) == [endless]

    retry, suspect = join(gate, Returns().presume(2, 16, 1.0), 1.0), join(gate, LOST_ONCE, 1.0)
    assert gate.admit(4.9) == []
    assert gate.admit(5.0) == [retry]
    assert gate.admit(1.0 + PATIENCE) == [suspect]


def test_a_consumer_explains_only_the_attempt_after_one_that_it_has_returned():
    returns = Returns()
    returns.note("a", 1, 0.0)
    assert [returns.explains("a", attempt) for attempt in (1, 2, 3)] == [True, True, False]
    assert not returns.explains("b", 2)

    assert returns.presume(12, 16, 1.0).patience == 30
    assert returns.presume(12, 16, 1000.0).patience == 900


def check_rules(running, most_suspects):
    suspects = [each for each in running if each.losses]
    assert len(suspects) <= max(1, most_suspects / 10 + 0.5)
    if any(each.losses > 1 or each.is_last_attempt for each in suspects):
        assert len(suspects) == 1
    if any(each.losses > 1 for each in suspects):
        assert len(running) == 1


@pytest.mark.parametrize("seed", range(30))
def test_the_rules_hold_and_every_job_gets_its_turn(seed):
    random = Random(seed)
    gate = Gate()
    waiting, running = [], []
    now, most_suspects, to_come = 0.0, 0, 200

    while to_come or waiting or running:
        now += random.random() * GATHERING
        assert now < PATIENCE

        choice = random.random()
        if to_come and choice < 0.6:
            to_come -= 1
            losses = random.choice([0, 1, 1, 1, 1, 1, 2])
            suspicion = Suspicion(losses, losses + 1, is_last_attempt=not losses or random.random() < 0.1)
            waiting.append(join(gate, suspicion, now, random.random()))
        elif turns := (waiting if to_come and choice > 0.95 else running):
            gate.leave(turns.pop(random.randrange(len(turns))), now)

        most_suspects = max(most_suspects, sum(turn.suspicion.losses > 0 for turn in waiting + running))
        for turn in gate.admit(now):
            waiting.remove(turn)
            running.append(turn)
        check_rules([turn.suspicion for turn in running], most_suspects)


def run_until_crash(attempts, max_delivery, culprits, random):
    """Be one process. `attempts` has the unfinished jobs, each with the attempts that it has lost."""
    gate = Gate()
    jobs = {}
    for job, lost in attempts.items():
        jobs[join(gate, Suspicion(lost, lost + 1, lost + 1 == max_delivery), lot=random.random())] = job

    running = []
    while running := running + gate.admit(1.0):
        turn = running.pop(random.randrange(len(running)))
        if jobs[turn] in culprits:
            for lost in (turn, *running):
                attempts[jobs[lost]] += 1
            return

        del attempts[jobs[turn]]
        gate.leave(turn, 1.0)


@pytest.mark.parametrize("seed", range(30))
def test_only_the_jobs_that_crash_their_worker_use_up_their_attempts(seed):
    random = Random(seed)
    max_delivery = random.choice([2, 3, 16])
    attempts = dict.fromkeys(range(random.choice([3, 11, 300])), 1)
    culprits = set(random.sample(sorted(attempts), random.choice([1, 2])))

    failed = set()
    while attempts:
        run_until_crash(attempts, max_delivery, culprits, random)
        failed |= {job for job, lost in attempts.items() if lost == max_delivery}
        attempts = {job: lost for job, lost in attempts.items() if job not in failed}
    assert failed == culprits
