"""Judges the history of a bad day by what the manual promises. This does no I/O."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import combinations

from openmessaging.tasks.store.interface import LEASE_SECONDS
from tests.tasks.bad_day.history import TICK, History, Outcome, Role, Run, Send
from tests.tasks.bad_day.plan import Event, Job, Kind

ROUNDING = 0.05
"""Seconds by which a due time may be rounded."""
STORING = 5.0
"""Seconds that a busy worker may need to store the outcome of a run that has ended."""
_EXAMPLES = 3


class Fault(StrEnum):
    LOST = "did not run to its end"
    REPEATED = "ran to an end too often"
    OVERLAP = "had two runs at once"
    BOTH_STEPS = "had both its next step and its failure handler run"
    WRONG_STEP = "was followed by the wrong step"
    EARLY_RETRY = "had its back-off shortened"
    WRONG_ATTEMPT = "had an attempt miscounted"
    STOPPED = "was stopped on a healthy worker"
    NOT_UNIQUE = "was enqueued again before its end"
    WRONG_STATE = "has the wrong state"


class Duplicate(StrEnum):
    """The kinds of second runs that the manual names."""

    ISOLATED = "its worker was cut off from its records for a lease"
    SENT_TWICE = "its send was repeated, and there is no state URL"


@dataclass
class Verdict:
    faults: dict[Fault, list[str]] = field(default_factory=lambda: defaultdict(list))
    """A description of each case, by its kind."""
    duplicates: Counter[Duplicate] = field(default_factory=Counter)
    totals: dict[str, int] = field(default_factory=dict)

    def __str__(self) -> str:
        lines = [", ".join(f"{number:,} {what}" for what, number in self.totals.items())]
        lines += [f"{number} ran again because {kind}" for kind, number in self.duplicates.items()]
        for fault, cases in self.faults.items():
            lines += [f"FAULT: {len(cases)} {fault}", *(f"  {each}" for each in cases[:_EXAMPLES])]
        if not self.faults:
            lines.append("no fault" if self.duplicates else "no fault, and no duplicate")
        return "\n".join(lines)


def judge(history: History, *, has_state_url: bool) -> Verdict:
    return _Judge(history, has_state_url).verdict()


class _Judge:
    def __init__(self, history: History, has_state_url: bool):
        self._history = history
        self._has_state_url = has_state_url
        self._verdict = Verdict()
        self._start = min(send.began for send in history.sends)

        self._runs: dict[tuple[str, Role], list[Run]] = defaultdict(list)
        for run in sorted(history.runs, key=lambda run: run.began):
            self._runs[run.name, run.role].append(run)

    def verdict(self) -> Verdict:
        sends_by_job = defaultdict(list)
        for send in self._history.sends:
            sends_by_job[send.job].append(send)

        for job, sends in sends_by_job.items():
            self._judge_job(job, sends)

        self._verdict.totals = {
            "jobs": sum(any(send.job_id for send in sends) for sends in sends_by_job.values()),
            "runs": len(self._history.runs),
            "runs interrupted": sum(run.outcome is Outcome.STOPPED for run in self._history.runs),
            "enqueues that raised": sum(send.job_id is None for send in self._history.sends),
        }
        return self._verdict

    # ---- one job of the plan -----------------------------------------------------------------------------------------

    def _judge_job(self, job: Job, sends: list[Send]) -> None:
        runs = self._runs[job.name, Role.JOB]
        accepted = [send for send in sends if send.job_id]
        was_cut_off = any(map(self._was_cut_off, runs))

        states = {"failed" if job.fails_for_good else "done"}
        if job.has_one_attempt and was_cut_off:  # That attempt is spent, so the job may fail without having raised.
            states.add("failed")

        for job_id in {send.job_id for send in accepted}:
            if self._history.states.get(job_id) not in states:
                self._note(Fault.WRONG_STATE, f"{job.name} is {self._history.states.get(job_id)}", runs)

        if job.kind is Kind.UNIQUE:
            self._judge_unique(job, sends, runs)
            return

        may_be_sent_twice = job.kind is Kind.PLAIN and self._was_disturbed(sends[0].began, sends[0].ended)
        self._judge_runs(job, runs, must_end=bool(accepted), may_be_sent_twice=may_be_sent_twice)
        if job.kind is Kind.CHAIN:
            has_failed = self._history.states.get(sends[0].job_id) == "failed"
            self._judge_steps(job, runs, has_failed=has_failed, must_end=bool(accepted))

    def _judge_unique(self, job: Job, sends: list[Send], runs: list[Run]) -> None:
        """The second enqueue makes a job of its own if the first job has ended by then."""
        accepted = {send.job_id for send in sends if send.job_id}
        for job_id in accepted | {run.job_id for run in runs}:
            own = [run for run in runs if run.job_id == job_id]
            self._judge_runs(job, own, must_end=job_id in accepted, may_be_sent_twice=False)

        first, last = sends[0], sends[-1]
        has_second_job = len(accepted | {run.job_id for run in runs}) > 1
        first_end = max((run.ended for run in runs if run.job_id == first.job_id), default=last.ended)
        if has_second_job and last.ended <= first_end:
            self._note(Fault.NOT_UNIQUE, job.name, runs)

    def _judge_steps(self, job: Job, runs: list[Run], *, has_failed: bool, must_end: bool) -> None:
        next_steps = self._runs[job.name, Role.NEXT_STEP]
        handlers = self._runs[job.name, Role.FAILURE_HANDLER]
        wanted, unwanted = (handlers, next_steps) if has_failed else (next_steps, handlers)

        if wanted and unwanted:
            self._note(Fault.BOTH_STEPS, job.name, runs + next_steps + handlers)
        elif unwanted and must_end:
            self._note(Fault.WRONG_STEP, job.name, runs + unwanted)
        else:
            # A handler has no steps of its own, so its first delivery is as little checked as that of a plain job.
            is_handler = bool(handlers and runs)
            may_be_sent_twice = is_handler and self._was_disturbed(runs[-1].ended, handlers[0].began + STORING)
            step = Job(f"the step after {job.name}")
            self._judge_runs(step, wanted or unwanted, must_end=must_end, may_be_sent_twice=may_be_sent_twice)

    # ---- the runs of one job id --------------------------------------------------------------------------------------

    def _judge_runs(self, job: Job, runs: list[Run], *, must_end: bool, may_be_sent_twice: bool) -> None:
        faults = self._faults_of(job, runs, must_end=must_end)

        # The copy of a send comes as another first attempt, at any time.
        first_attempts = [run for run in runs if run.attempt == 1 and run.outcome is not Outcome.STOPPED]
        if may_be_sent_twice and not self._has_state_url and len(first_attempts) > 1:
            self._verdict.duplicates[Duplicate.SENT_TWICE] += 1
            faults -= {Fault.REPEATED, Fault.OVERLAP, Fault.EARLY_RETRY}
        elif any(self._was_cut_off(run) and run.outcome is not Outcome.RAISED for run in runs[:-1]):
            self._verdict.duplicates[Duplicate.ISOLATED] += 1

        for fault in sorted(faults):
            self._note(fault, job.name, runs)

    def _faults_of(self, job: Job, runs: list[Run], *, must_end: bool) -> set[Fault]:
        faults = self._faults_of_ends(job, runs, must_end=must_end)

        if any(run.outcome is Outcome.STOPPED and not self._may_be_stopped(run) for run in runs):
            faults.add(Fault.STOPPED)

        for earlier, later in combinations(runs, 2):
            if later.began < earlier.ended and not self._has_lost_its_job(earlier, later.began):
                faults.add(Fault.OVERLAP)

            has_stored_failure = earlier.outcome is Outcome.RAISED and not self._was_cut_off(earlier)
            if has_stored_failure and later.began < earlier.ended + job.shortest_back_off - ROUNDING:
                faults.add(Fault.EARLY_RETRY)
        return faults

    def _faults_of_ends(self, job: Job, runs: list[Run], *, must_end: bool) -> set[Fault]:
        """Compare how the runs have ended with how the job's task behaves."""
        wanted = [Outcome.RAISED] * job.fails_once + [Outcome.RETURNED] * (not job.fails_for_good)
        ends = [run for run in runs if run.outcome is not Outcome.STOPPED]
        faults = set()

        # The outcome of a run that was cut off may have been stored or not, and its attempt is spent.
        was_cut_off = any(map(self._was_cut_off, runs))
        stored = Counter(run.outcome for run in ends if not self._was_cut_off(run))
        if stored - Counter(wanted):
            faults.add(Fault.REPEATED)
        elif not was_cut_off and any(run.attempt != wanted.index(run.outcome) + 1 for run in ends):
            faults.add(Fault.WRONG_ATTEMPT)

        has_ended = any(run.outcome is wanted[-1] for run in ends)
        has_no_attempt_left = was_cut_off and job.has_one_attempt
        if must_end and not has_ended and not has_no_attempt_left:
            faults.add(Fault.LOST)
        return faults

    # ---- incidents ---------------------------------------------------------------------------------------------------

    def _incidents(self, event: Event, worker: str = ""):
        return [each for each in self._history.incidents if each.event is event and each.worker == worker]

    def _was_disturbed(self, began: float, ended: float) -> bool:
        """Return whether connections to the broker broke during a span of time."""
        breaks = self._incidents(Event.CUT) + self._incidents(Event.RESTART)
        return any(each.began <= ended and began <= each.ended for each in breaks)

    def _was_cut_off(self, run: Run) -> bool:
        """Return whether a run had not stored its outcome when its worker lost its records for a lease or longer."""
        isolations = self._incidents(Event.ISOLATE, run.worker)
        long_ones = [each for each in isolations if each.ended - each.began >= LEASE_SECONDS]
        return any(each.began <= run.ended + STORING and run.began <= each.began + STORING for each in long_ones)

    def _has_lost_its_job(self, run: Run, now: float) -> bool:
        """Return whether the worker of a run has by now been cut off for a whole lease."""
        isolations = self._incidents(Event.ISOLATE, run.worker)
        return self._was_cut_off(run) and any(each.began + LEASE_SECONDS <= now for each in isolations)

    def _may_be_stopped(self, run: Run) -> bool:
        removals = self._incidents(Event.REMOVE_WORKER, run.worker)
        return self._was_cut_off(run) or any(each.began <= run.ended + TICK for each in removals)

    def _note(self, fault: Fault, subject: str, runs: list[Run]) -> None:
        self._verdict.faults[fault].append(f"{subject}: {'; '.join(map(self._describe, runs)) or 'no run'}")

    def _describe(self, run: Run) -> str:
        span = f"{run.began - self._start:.2f} to {run.ended - self._start:.2f} s"
        return f"{run.role} attempt {run.attempt} on {run.worker}, {span}, {run.outcome}"
