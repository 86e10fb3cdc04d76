"""Draws tasks, their options, and workflows from a seed."""

from itertools import count
from random import Random

import openmessaging as oms
from openmessaging.app.run.pool.pool import FORKS
from openmessaging.jobs import Debounce, Limit
from openmessaging.tasks.options import SendOptions, TaskOptions
from tests.tasks.model.model import HOUR, MOMENT, TIME_LIMIT, Chain, Job

QUEUES = ("a", "b")
RETRIES = [oms.Backoff(wait, 1, HOUR, 0, attempts) for wait in (MOMENT, HOUR) for attempts in (1, 2, 3)]

VALUES = {
    "queue": QUEUES,
    "delay": (MOMENT, HOUR),
    "deliver_at": (-20 * HOUR, -HOUR, 2 * HOUR),  # From the start of the test.
    "ttl": (MOMENT, 10 * HOUR, 10 * HOUR),
    "priority": (1, 5, 10),
    "retry": RETRIES,
    "max_processing": (TIME_LIMIT, HOUR, None),
    "unique": (True, "one"),
    "job_id": ("chosen",),
    "keep_results": (HOUR, None),
    "rate_limit": (200,),
    "run_in": ("process", "thread"),
    "limit": (Limit(concurrency=1), Limit(key="name", concurrency=1), Limit(rate="1000/s")),
    "debounce": (Debounce(MOMENT, key="name"),),
    "at_most_once": (True,),
}
"""The values that are drawn for each option."""

NOT_DRAWN = {
    "on_commit": "It needs Django, and only decides when a job is sent. See tests/tasks/test_on_commit.py.",
    "connection": "Only PostgreSQL has it, and it only decides whether a job is sent. See test_job_table.py.",
    "wait_for_room": "It only decides when a job is sent to a full queue. See tests/app/test_full_queues.py.",
}

_OF_TASKS = TaskOptions.__annotations__.keys() - {"rate_limit"}
_OF_CALLS = SendOptions.__annotations__.keys()
_ACTS = ("succeed",) * 8 + ("fail", "fail", "fail", "reject", "reject", "postpone", "hang", "hang", "crash")


class Draws:
    """The random choices of one seed. `tasks` has the options with which each task is declared."""

    def __init__(self, seed):
        self.random = Random(seed)
        self._numbers = count()
        rates = {queue: self._options({"rate_limit"}, 0.5) for queue in QUEUES}

        self.tasks = {}
        for number in range(16):
            queue = QUEUES[number % 2]
            name = f"{self.random.choice(('async', 'sync'))}{number}"
            self.tasks[name] = {**self._task_options(name), "queue": queue, **rates[queue]}

    def _options(self, names, chance):
        drawn = [name for name in VALUES if name in names and self.random.random() < chance]
        return {name: self.random.choice(VALUES[name]) for name in drawn}

    def _task_options(self, name):
        while True:
            options = self._options(_OF_TASKS, 0.25)
            if not options.get("at_most_once"):
                options.setdefault("retry", self.random.choice(RETRIES))
            if name.startswith("async"):
                options.pop("run_in", None)
            if _may_be_combined(options):
                return options

    def workflow(self):
        """Draw a lone job, a chain or a group."""
        is_lone = self.random.random() < 0.4
        chain = Chain([self._call(is_step=False)]) if is_lone else self._chain(depth=0, is_first=True)

        first = next(job for job in chain.jobs() if not job.is_group)
        for job in chain.jobs():
            job.queue = job.queue or first.queue
        return chain

    def again(self, job):
        """Return the same call once more. A debounced one gets other arguments."""
        using = {name: value for name, value in job.using.items() if name != "job_id"}
        args = (next(self._numbers),) if job.options.get("debounce") else job.args
        return Chain([Job(job.name, job.task, job.options, using, job.script, args, queue=job.queue)])

    def _chain(self, depth, is_first):
        links = []
        for index in range(self.random.choice((1, 2, 3) if depth == 0 else (1, 1, 2))):
            is_at_start = is_first and index == 0
            if self.random.random() < (0.45, 0.15, 0)[depth]:
                members = [self._chain(depth + 1, is_at_start) for _ in range(self.random.randint(1, 3))]
                despite_failures = self.random.random() < 0.3
                links.append(Job(f"group{next(self._numbers)}", members=members, despite_failures=despite_failures))
            else:
                links.append(self._call(is_step=True, is_first=is_at_start))
                links[-1].takes_result = index > 0 and self.random.random() < 0.7

            if self.random.random() < 0.25:
                links.append(self._handler())
        return Chain(links)

    def _handler(self):
        handler = self._call(is_step=True, is_first=False)
        while {"job_id", "ttl"} & handler.options.keys() or handler.script == ("overrun",):
            handler = self._call(is_step=True, is_first=False)

        handler.is_handler, handler.script = True, ("succeed",)
        return handler

    def _call(self, *, is_step, is_first=True):
        while True:
            task = self.random.choice(list(self.tasks))
            using = self._options(_OF_CALLS, 0.15)
            if is_step:
                using |= {"unique": False, "debounce": None}

            options = {**self.tasks[task], **using}
            if "deliver_at" in using and "delay" not in using:
                options.pop("delay", None)

            is_unkept_step = is_step and options.get("keep_results", HOUR) is None
            evades_limit = "limit" in options and options["queue"] != self.tasks[task]["queue"]
            # Only the test can wait for a short ttl to pass. A worker would race with it.
            is_race = options.get("ttl") == MOMENT and (not is_first or {"delay", "deliver_at"} & options.keys())
            if _may_be_combined(options) and not (is_unkept_step or evades_limit or is_race):
                script = self._script(task, options)
                return Job(f"job{next(self._numbers)}", task, options, using, script, queue=options["queue"])

    def _script(self, task, options):
        if options.get("max_processing") == TIME_LIMIT:
            return ("overrun",)

        impossible = set()
        if not (FORKS and task.startswith("sync") and options.get("run_in") != "thread"):
            impossible.add("crash")
        # Nothing could cancel the one, and chance would decide which jobs have to wait for the other.
        if options.get("keep_results", HOUR) is None or options.get("limit") == Limit(concurrency=1):
            impossible.add("hang")

        script = []
        for _ in range(3):
            script.append(self.random.choice([act for act in _ACTS if act not in impossible]))
            if script[-1] == "hang":  # Jobs that were killed together run apart, so one that hangs holds up the others.
                impossible.add("hang")
        return (*script, "succeed")


def _may_be_combined(options):
    """Return whether the manual allows these options together."""
    given = {name for name, value in options.items() if value}
    needs_state = {"unique", "job_id", "debounce", "at_most_once"}
    return not (
        ("debounce" in given and given & {"unique", "job_id", "delay", "deliver_at"})
        or (options.get("keep_results", HOUR) is None and given & needs_state)
        or {"at_most_once", "retry"} <= given
        or {"delay", "deliver_at"} <= given
    )
