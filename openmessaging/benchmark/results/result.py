"""The result of a run. `result_file.py` reads and writes it."""

from __future__ import annotations

from typing import Any, Literal, get_args

import msgspec

from openmessaging.benchmark.driver import Durability
from openmessaging.benchmark.results.histogram import Latency

Timing = Literal["response", "service", "delay", "delivery", "end_to_end"]
"""The times of a message: from when it was due until its acknowledgement (response), its send (delay) or its receipt
(delivery); from its send until its acknowledgement (service) or its receipt (end to end)."""
TIMINGS: tuple[Timing, ...] = get_args(Timing)


class Part(msgspec.Struct, kw_only=True, rename="camel"):
    """A part of a result. Its keys in a file are in camel case, like those of the Java benchmark."""


class Period(Part, kw_only=True):
    """A slice of the measured time. Rates are messages a second."""

    seconds: float
    publish_rate: float
    """Sends that were acknowledged."""
    error_rate: float
    consume_rate: float
    """Of all subscriptions together, without second copies."""
    backlog: int
    """Acknowledged messages that subscriptions have yet to receive, at its end."""
    latency: dict[Timing, Latency]


class Counts(Part, kw_only=True):
    """The messages of a whole run, with probes, warm-up and search.

    sent = acknowledged + failed + unfinished, and
    received = acknowledged * subscriptions - lost - unread + doubled + unacknowledged.
    A run without producers counts only `received`.
    """

    sent: int = 0
    acknowledged: int = 0
    failed: int = 0
    unfinished: int = 0
    """The number of sends that had no answer when the run ended."""
    unsent: int = 0
    """Messages that were due, but never sent."""
    received: int = 0
    lost: int = 0
    """Messages that the broker confirmed, and that a subscription still lacked when deliveries had stopped."""
    unread: int = 0
    """Messages that the broker confirmed, and that were still in the backlog at the end."""
    doubled: int = 0
    unacknowledged: int = 0
    """Messages that arrived although their send failed or was unfinished."""
    reordered: int = 0
    """Messages that reached a consumer after a later one of the same producer and partition."""
    foreign: int = 0
    """Messages of other programs, which count nowhere else."""
    before_send: int = 0
    """Messages with an end-to-end time of 0 or less, which shows that clocks disagree."""
    extra_bytes: int = 0
    """The bytes of the received bodies minus those that were sent; 0 also if the messages are not the same."""


class Cpu(Part, kw_only=True):
    """CPU time. The server's is known only if it was started for the run."""

    client_per_million: float = 0.0
    """The CPU seconds that all workers use to send and consume a million messages, including an embedded store."""
    server_per_million: float | None = None
    client_share: float = 0.0
    """The busiest worker's use of one core."""
    others_share: float = 0.0
    """The share of this machine's cores that other programs used."""
    withheld_share: float = 0.0
    """The share that the host of a virtual machine withheld (steal time)."""


class Backlog(Part, kw_only=True):
    """The building and draining of a backlog."""

    messages: int
    build_seconds: float
    start_seconds: float = 0.0
    """The time from the start of the consumers until their first message. The backlog grows during this time."""
    drain_seconds: float
    """The time from the consumers' first message until the backlog has drained."""
    drain_rate: float
    sent_while_draining: int | None = None
    """The number of messages that `response_while_draining` covers. It is None in results of version 0.3.0."""
    response_while_draining: Latency
    cpu_while_draining: Cpu
    """The CPU time while the backlog drains, per million messages received."""


class Step(Part, kw_only=True):
    """A rate that the search tried."""

    rate: float
    held: bool
    reason: str = ""


class Host(Part, kw_only=True):
    """A machine that a worker runs on."""

    name: str
    cpu: str
    cores: int
    memory_bytes: int
    kernel: str
    python: str
    """Its version, and the event loop."""


class Disk(Part, kw_only=True):
    """A disk, and the time to write and sync 4 KiB on it just before the run."""

    device: str
    file_system: str
    holds_data: bool
    """Whether the system stores its messages there. If not, it is only this machine's."""
    sync_p50_ms: float
    sync_p99_ms: float


class WorkerFacts(Part, kw_only=True):
    """A worker of a run, and its clock beside the coordinator's."""

    host: Host
    same_host: bool = True
    clock_offset_ms: float = 0.0
    """The difference of its wall clock, which was corrected."""
    clock_bound_ms: float = 0.0
    """The most error that is left, with the drift during the run."""


class Details(Part, kw_only=True):
    """The facts of a run that a result of the Java benchmark does not have."""

    started: str
    """The time when the run started, in ISO 8601 and UTC."""
    workload: dict[str, Any]
    """The keys of the workload as it was run, after scaling."""
    driver: dict[str, Any]
    """The keys of its driver file, without secrets."""
    server: dict[str, str] = {}
    """The settings of a server that was started for the run."""
    client: dict[str, str] = {}
    """The settings that the client had for this workload, as its driver tells them."""
    digest: str = ""
    """A hash of workload, driver, server and number of workers. It is equal for repeats of a run."""
    versions: dict[str, str] = {}
    workers: list[WorkerFacts] = []
    disk: Disk | None = None
    asked_rate: float | None = None
    """The scheduled rate, which a search may have found. None means as fast as sends are answered."""
    counts: Counts = msgspec.field(default_factory=Counts)
    cpu: Cpu = msgspec.field(default_factory=Cpu)
    syncs_per_message: float | None = None
    """Cache flushes of the system's disk in the measured time, for each acknowledged message; None: unknown."""
    loop_lag: Latency = Latency()
    """The lateness of timers on the workers' event loops."""
    generator_bound: bool = False
    ceiling: dict[int, float] = {}
    """Messages per CPU second of the generator alone, by size of body."""
    search: list[Step] = []
    backlog: Backlog | None = None


class Result(Part, kw_only=True):
    """The figures of one workload on one system."""

    workload: str
    driver: str
    """The system's name."""
    message_size: int = 0
    topics: int = 0
    partitions: int = 0
    producers_per_topic: int = 0
    consumers_per_topic: int = 0
    """Consumers of each subscription, under the Java benchmark's name."""
    problems: list[str] = []
    """The reasons for which the run failed."""
    warnings: list[str] = []
    durability: Durability = Durability()
    publish_rate: float = 0.0
    """Acknowledged messages a second, up to the last acknowledgement."""
    consume_rate: float = 0.0
    """Received messages a second of all subscriptions, without second copies, up to the last receipt."""
    periods: list[Period] = []
    latency: dict[Timing, Latency] = {}
    """The latencies of all measured messages, by timing. A timing without any messages is left out."""
    quantiles: dict[Timing, dict[float, float]] = {}
    """The latency in milliseconds at each percentile, by timing."""
    details: Details | None = None
    """Further facts about the run, or None for a result of the Java benchmark."""

    @property
    def failed(self) -> bool:
        """Whether the run has problems, so that its figures must not be quoted."""
        return bool(self.problems)
