"""What will happen on a bad day. All of it follows from the seed and the number of jobs."""

import random
from enum import StrEnum
from typing import NamedTuple

from openmessaging.model.spi import Backoff

DEPLOYS = 5
CUTS = 4
MOST_WORKERS = 4
LONG_SECONDS = (4.0, 14.0, 36.0)
"""The longest jobs outlast both a lease and the grace period of a worker that stops."""
LONG_BACK_OFFS = (8.0, 20.0, 40.0)


class Kind(StrEnum):
    PLAIN = "plain"
    UNIQUE = "unique"
    """It is enqueued twice in a row."""
    CHAIN = "chain"
    """It has a next step and a failure handler."""


class Event(StrEnum):
    ADD_WORKER = "add a worker"
    REMOVE_WORKER = "remove a worker"
    DEPLOY = "deploy"
    CUT = "cut all connections"
    RESTART = "restart the broker"
    ISOLATE = "cut a worker off from its records"


class Job(NamedTuple):
    name: str
    kind: Kind = Kind.PLAIN
    seconds: float = 0.0
    """How long its last attempt takes."""
    fails_once: bool = False
    has_one_attempt: bool = False
    back_off: float | None = None
    """The seconds before its retry. None stands for the default policy."""
    blocks: bool = False
    """Whether its task is a plain function, which runs in a child process."""

    @property
    def fails_for_good(self) -> bool:
        return self.fails_once and self.has_one_attempt

    @property
    def shortest_back_off(self) -> float:
        default = Backoff()
        return self.back_off or default.initial * (1 - default.jitter)


class Phase(NamedTuple):
    """One event, with the jobs around it."""

    before: list[Job]
    """These are enqueued first."""
    exposed: list[Job]
    """These come next, and are meant to be running or waiting for a retry when the event happens."""
    event: Event
    during: list[Job]
    """These are being enqueued while it happens."""


def plan_day(seed: int, jobs: int) -> list[Phase]:
    """Return the phases of a day with this many jobs, or with the few that every event needs."""
    chance = random.Random(seed)
    events = _events(chance)

    phases = []
    for number, event in enumerate(events):
        share = len(range(number, jobs, len(events)))
        exposed = _exposed_jobs(chance, f"{number}-exposed")
        others = [_any_job(chance, f"{number}-{each}") for each in range(share - len(exposed))]

        half = len(others) // 2
        phases.append(Phase(others[:half], exposed, event, others[half:]))
    return phases


def _events(chance: random.Random) -> list[Event]:
    """Scale from one worker to the most and back, with the other events in between."""
    steps = MOST_WORKERS - 1
    events = [Event.ADD_WORKER] * steps + [Event.REMOVE_WORKER] * steps
    for event in [Event.DEPLOY] * DEPLOYS + [Event.CUT] * CUTS + [Event.RESTART]:
        events.insert(chance.randint(0, len(events)), event)

    # Another worker must be there to take the jobs of the one that is cut off.
    scaling = [at for at, event in enumerate(events) if event in (Event.ADD_WORKER, Event.REMOVE_WORKER)]
    events.insert(chance.randint(scaling[0] + 1, scaling[-1]), Event.ISOLATE)
    return events


def _exposed_jobs(chance: random.Random, prefix: str) -> list[Job]:
    """Return a long job of each kind, one in a child process, and two with a long back-off."""
    jobs = [
        Job(f"{prefix}-{kind}", kind, chance.choice(LONG_SECONDS), has_one_attempt=kind is Kind.CHAIN) for kind in Kind
    ]
    jobs.append(Job(f"{prefix}-blocking", chance.choice(list(Kind)), LONG_SECONDS[0], blocks=True))

    for number, back_off in enumerate(chance.sample(LONG_BACK_OFFS, 2)):
        jobs.append(Job(f"{prefix}-retry-{number}", chance.choice(list(Kind)), fails_once=True, back_off=back_off))
    return jobs


def _any_job(chance: random.Random, name: str) -> Job:
    [kind] = chance.choices(list(Kind), weights=(6, 2, 2))
    blocks = chance.random() < 0.1

    # A worker has only two child processes on a small machine, so long jobs in them would hold the whole day up.
    is_long = not blocks and chance.random() < 0.01
    has_long_back_off = chance.random() < 0.1
    return Job(
        name,
        kind,
        seconds=chance.choice(LONG_SECONDS if is_long else (0.0, 0.0, 0.01, 0.05)),
        fails_once=chance.random() < 0.5,
        has_one_attempt=kind is Kind.CHAIN and chance.random() < 0.3,
        back_off=chance.choice(LONG_BACK_OFFS) if has_long_back_off else None,
        blocks=blocks,
    )
