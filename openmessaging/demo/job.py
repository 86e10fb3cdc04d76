"""The demo: start a worker, kill it halfway, start another, and compare the consumed flights with the file."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import IO

import msgspec

from openmessaging.demo import worker
from openmessaging.demo.data import Flight, read
from openmessaging.demo.report import (
    Begun,
    Drained,
    Failed,
    Finished,
    Killed,
    Opened,
    Plan,
    Received,
    Report,
    Sent,
    Step,
)
from openmessaging.demo.table import FlightCounts
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.system.files import CLUTTER
from openmessaging.system.processes import OWN_GROUP, spawn

FLIGHTS, LATE = "flights", "late-flights"
PARTITIONS = 4

_decode: Callable[[bytes], Report] = msgspec.json.Decoder(Report).decode


class Outcome(msgspec.Struct):
    """The result of a run."""

    plan: Plan
    file: FlightCounts
    consumed: FlightCounts
    sent: int = 0
    """Flights in the queue at the end, each sent once."""
    received: int = 0
    """Different flights that were consumed."""
    duplicates: int = 0
    """Deliveries of a flight that had been delivered before."""
    late: int = 0
    """Different flights in the late queue."""
    lost: int = 0
    """Flights whose send was acknowledged before the kill and that were missing afterwards."""
    leader_kills: int = 0

    @property
    def matches_input(self) -> bool:
        """Whether every flight of the file was counted exactly once."""
        total = self.plan.total
        return self.consumed == self.file and self.sent == self.received == total and self.lost == 0

    def count(self, report: Received, seen: set[str]) -> Received:
        """Count a delivery, and add its id to `seen`. Returns the report, marked if it is a duplicate."""
        if report.message_id in seen:
            self.duplicates += 1
            return msgspec.structs.replace(report, again=True)
        seen.add(report.message_id)
        self.received += 1
        self.consumed.add(report.flight)
        return report

    def document(self) -> dict[str, object]:
        """The numbers as a JSON document."""
        return {
            "sent": self.sent,
            "received": self.received,
            "duplicates": self.duplicates,
            "late": self.late,
            "origins": {
                name: {"flights": origin.flights, "mean_delay": origin.mean_delay}
                for name, origin in sorted(self.consumed.origins.items())
            },
            **({"leader_kills": self.leader_kills} if self.plan.url and self.plan.store else {}),
            "matches_input": self.matches_input,
        }


class Job:
    """One run of the demo.

    Args:
        store: directory of the store, empty or a store already.
        data: file of flights; None: those of the package.
        watch: called with each step as it happens.
        url: a cluster that has the two queues, to use instead of the store. The worker is then not killed.
    """

    def __init__(self, store: str, data: str | None, watch: Callable[[Step], None], url: str | None = None) -> None:
        flights = read(data)
        self._watch = watch
        self._seen: set[str] = set()
        self._acknowledged = 0
        names = (FLIGHTS, LATE) if url else prepare(store)
        plan = Plan(os.path.abspath(store), *names, len(flights), 0, data and os.path.abspath(data), url)
        self.outcome = Outcome(plan, FlightCounts.of(flights), FlightCounts())

    def run(self) -> Outcome:
        """Run the demo.

        Raises OMSRuntimeException: the worker's error, or `Code.SERVER_ERROR` if it exited unexpectedly.
        """
        plan = self.outcome.plan
        self._watch(Begun(plan.total, plan.flights, plan.late, plan.store))
        if not plan.url:
            self._work(kill_at=plan.total // 2)
        self._work(kill_at=None)
        self._drain()
        return self.outcome

    def _work(self, kill_at: int | None) -> None:
        """Run a worker until it finishes, or kill it once the given number of flights is received."""
        outcome = self.outcome
        plan = msgspec.structs.replace(outcome.plan, received=outcome.received)
        process = spawn(
            [sys.executable, "-P", "-m", worker.__name__, msgspec.json.encode(plan).decode()],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=None if os.environ.get("OMS_DEBUG") else subprocess.DEVNULL,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
            **OWN_GROUP,  # Ctrl-C is for this process, which then stops the worker
        )
        assert process.stdout is not None
        done = killed = False
        try:
            for report in reports(process.stdout):
                self._take(report)
                done = done or isinstance(report, Finished)
                if kill_at is not None and outcome.received >= kill_at and not killed:
                    process.kill()
                    killed = True
                    self._watch(Killed(process.pid, outcome.received))
        finally:
            process.kill()
            process.stdout.close()
            code = process.wait()
        if not (done or killed):
            raise error(
                Code.SERVER_ERROR, f"the worker process ended with {code}", next_step="Set OMS_DEBUG=1 to see why"
            )

    def _take(self, report: Report) -> None:
        outcome = self.outcome
        if isinstance(report, Failed):
            raise report.exception()
        if isinstance(report, Received):
            report = outcome.count(report, self._seen)
        elif isinstance(report, Sent):
            self._acknowledged += report.flights
            outcome.sent = self._acknowledged
        elif isinstance(report, Opened):
            outcome.lost += max(0, self._acknowledged - report.stored)
            self._acknowledged = outcome.sent = report.stored
        self._watch(report)

    def _drain(self) -> None:
        """Count the late flights from their queue, each once, and the flights that were ever stored."""
        plan = self.outcome.plan
        known: set[str] = set()
        with worker.connect(plan.store, plan.url) as access_point:
            manager = access_point.resource_manager()
            offsets = manager.describe_queue(plan.flights).offsets
            self.outcome.sent = sum(end for _, end in offsets)
            with access_point.create_pull_consumer(plan.late, "report") as consumer:
                while manager.describe_group(plan.late, "report").lag:
                    messages = consumer.batch_receive(timeout=0.1)
                    for message in messages:
                        correlation = str(message.extension_header.correlation_id)
                        if correlation not in known:
                            known.add(correlation)
                            self.outcome.consumed.add_late(msgspec.json.decode(message.data, type=Flight))
                    consumer.ack(messages)
                    self.outcome.late = len(known)
                    self._watch(Drained(len(known)))


def prepare(store: str) -> tuple[str, str]:
    """Create the two queues and return their names, with a numeric suffix if the names are taken.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a directory that holds something else,
    `Code.STORAGE_SERVICE_ERROR` for one that cannot be written, `Code.SERVICE_NOT_AVAILABLE` for a store in use.
    """
    if os.path.isdir(store) and set(os.listdir(store)) - CLUTTER and not os.path.isdir(os.path.join(store, "log")):
        raise bad_argument(f"{store} is not empty and holds no store", next_step="Name an empty or a new directory")
    with worker.connect(store) as access_point:
        manager = access_point.resource_manager()
        taken = {name.rpartition("/")[2] for name in manager.list_queues()}
        flights, late, number = FLIGHTS, LATE, 1
        while flights in taken or late in taken:
            number += 1
            flights, late = f"{FLIGHTS}-{number}", f"{LATE}-{number}"
        manager.create_queue(flights, partitions=PARTITIONS)
        manager.create_queue(late)
    return flights, late


def reports(pipe: IO[bytes]) -> Iterator[Report]:
    """Read a worker's reports until it exits. A line truncated by the kill was not acted on, and is ignored."""
    for line in pipe:
        if line.endswith(b"\n"):
            yield _decode(line)
