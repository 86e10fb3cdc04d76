"""The sections of results.md, in their order, and the commands that measure them."""

from __future__ import annotations

from typing import NamedTuple

REPEATS = 3
QUICK_SCALE = 0.02
WORKLOADS = ("one-sender", "64-senders", "produce", "produce-consume", "delivery")
"""The files of workloads/, in the order of their rows."""


def workload_file(name: str) -> str:
    """The path of a workload from the project's root."""
    return f"measurements/workloads/{name}.yaml"


class Runs(NamedTuple):
    """One `oms bench run`, whose results are kept in a directory of its name."""

    name: str
    workloads: str
    options: str

    def arguments(self, *, quick: bool = False) -> list[str]:
        """The arguments of `oms`."""
        length = ["--time-scale", str(QUICK_SCALE)] if quick else ["--repeats", str(REPEATS)]
        return ["bench", "run", *map(workload_file, self.workloads.split()), *self.options.split(), *length]


class Section(NamedTuple):
    """A section. All but `SYSTEMS` are measured by the program `measurements.<name>`."""

    name: str
    title: str
    about: str = ""
    """Prose, which has no figures."""


_SIX = "--on embedded,oms,kafka,redis,nats,rabbitmq"
RUNS = (
    Runs("synced", "one-sender 64-senders produce delivery", _SIX),
    Runs("clients", "produce-consume", f"{_SIX} --client both"),
    Runs("unsynced", " ".join(WORKLOADS), "--on kafka --sync later"),
)
"""The commands of `SYSTEMS`, whose tables share them: nothing is measured twice."""
SYSTEMS = Section(
    "systems",
    "Six systems",
    "Each system is one node with one partition, driven from one process through its own Python client. For Redis, "
    "that is a client that we wrote on hiredis. The load generator takes part of that process, which holds back the "
    "fastest systems most. Systems take turns; Kafka without flushes runs after them. A rate with consumers is theirs."
    " Delivery time counts from when a message was due.",
)
PROGRAMS = (
    Section("lone_send", "A lone send"),
    Section("ordinary_clients", "Messages with properties, and listeners"),
    Section("kafka_perf_test", "Kafka's protocol beside Kafka"),
    Section("tasks", "Tasks beside other task queues"),
    Section("async_jobs", "Async jobs beside the fastest task queues"),
    Section("tasks_rabbitmq", "Tasks on RabbitMQ"),
    Section("jobs", "Asking about one job in a million"),
    Section("job_tables", "Asking PostgreSQL and Redis about jobs"),
    Section("state_url", "Asking about jobs at a state URL"),
    Section("workflows", "Watching and cancelling a large group"),
    Section("job_limits", "Limits by key"),
    Section("postgresql", "Tasks on PostgreSQL"),
    Section("rate_limit", "A shared rate limit"),
    Section("cluster", "Fail-over and changes of a cluster"),
    Section("deliveries", "Deliveries after a fail-over"),
    Section(
        "recovery",
        "Recovery from faults",
        "The longest time for which a producer of [`oms chaos`](../docs/how-to/chaos.md#the-report) had no confirmed "
        "send, in each round.\nWhere the quorum was lost, it counts from the end of the fault, and includes the start "
        "of killed nodes.\nAll nodes share the cores and the disk with the clients.",
    ),
)
SECTIONS = (SYSTEMS, *PROGRAMS)
