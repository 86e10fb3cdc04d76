"""The process that owns the store: a sender and a consumer group of three members. It may be killed at any moment.

Run as `python -m openmessaging.demo.worker PLAN`; standard output is the pipe to `job`.

The sender sends atomic batches in file order. After a kill, the number of messages ever stored therefore shows where to
continue, whether or not the last batch was confirmed.

A member reports a flight before acknowledging it, so every consumed flight is counted. One that was reported but not
acknowledged is redelivered, and recognised by its message id.

On a cluster the worker is a client. The library repeats its sends across a change of leader, and each is stored once.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable

import msgspec

from openmessaging import blocking as oms
from openmessaging.demo.data import Flight, read
from openmessaging.demo.report import Failed, Finished, Opened, Plan, Received, Report, Sent
from openmessaging.model.errors import ErrorKind, OMSRuntimeException

GROUP = "delays"
MEMBERS = 3
BATCH = 200
"""Flights of one send."""
AHEAD = 3_000
"""The sender's maximum lead over the consumers, so that the kill interrupts both."""
PREFETCH = 20
CLUSTER_TIMEOUT_MS = 120_000
"""How long a call waits for a leader; enough for an overloaded machine."""
CLUSTER_INVISIBLE_TIME = 3.0
"""Seconds of a lease. Flights that a dying leader has leased but not delivered wait this long."""


class Worker:
    """The threads of a worker process and their shared state."""

    def __init__(self, plan: Plan, access_point: oms.AccessPoint, pipe: int) -> None:
        self.plan = plan
        self._access_point = access_point
        self._pipe = pipe
        self._writing = threading.Lock()
        self._moved = threading.Condition()
        self._received = plan.received
        self._finished = threading.Event()
        self._failed = threading.Event()

    def run(self) -> None:
        """Send the remaining flights, and consume until the group has acknowledged all."""
        manager = self._access_point.resource_manager()
        stored = sum(end for _, end in manager.describe_queue(self.plan.flights).offsets)
        with self._consumer():  # create the group before its lag is queried
            waiting = manager.describe_group(self.plan.flights, GROUP).lag
        self.report(Opened(os.getpid(), stored, waiting))
        threads = [threading.Thread(target=self._guard, args=(self._send, stored))]
        threads += [threading.Thread(target=self._guard, args=(self._consume, number + 1)) for number in range(MEMBERS)]
        for thread in threads:
            thread.start()
        threads[0].join()
        while not self._failed.is_set() and manager.describe_group(self.plan.flights, GROUP).lag:
            self._failed.wait(0.02)
        self._finished.set()
        for thread in threads[1:]:
            thread.join()

    def report(self, report: Report) -> None:
        """Write a report to the pipe, whole, before anything else happens. A reader that is gone ends the process."""
        line = memoryview(msgspec.json.encode(report) + b"\n")
        with self._writing:
            try:
                while line:
                    line = line[os.write(self._pipe, line) :]
            except OSError:  # on Windows, a closed pipe raises no BrokenPipeError
                os._exit(1)

    @property
    def failed(self) -> bool:
        """Whether a thread has reported a failure."""
        return self._failed.is_set()

    def _guard(self, work: Callable[[int], None], number: int) -> None:
        try:
            work(number)
        except Exception as failure:
            self._failed.set()
            self.report(failed(failure))
            with self._moved:
                self._moved.notify_all()

    def _send(self, begin: int) -> None:
        flights = read(self.plan.data)
        with self._access_point.create_producer() as producer:
            for start in range(begin, len(flights), BATCH):
                self._wait_for_consumers(start)
                if self._failed.is_set():
                    return
                batch = flights[start : start + BATCH]
                producer.send([self._message(producer, flight) for flight in batch])
                self.report(Sent(len(batch)))

    def _wait_for_consumers(self, sent: int) -> None:
        with self._moved:
            self._moved.wait_for(lambda: sent - self._received < AHEAD or self._failed.is_set())

    def _message(self, producer: oms.Producer, flight: Flight) -> oms.Message:
        return producer.create_message(self.plan.flights, msgspec.json.encode(flight), message_key=flight.origin)

    def _consume(self, member: int) -> None:
        decode = msgspec.json.Decoder(Flight).decode
        with self._access_point.create_producer() as producer, self._consumer() as consumer:
            while not self._finished.is_set() and not self._failed.is_set():
                messages = consumer.batch_receive(PREFETCH, timeout=0.1)
                for message in messages:
                    flight = decode(message.data)
                    message_id = message.message_id or ""
                    self.report(Received(member, message_id, flight))
                    if flight.late:
                        producer.send(self.plan.late, message.data, key=flight.origin, correlation_id=message_id)
                _acknowledge(consumer, messages)
                self._count(len(messages))

    def _consumer(self) -> oms.PullConsumer:
        lease = CLUSTER_INVISIBLE_TIME if self.plan.url else 30.0
        return self._access_point.create_pull_consumer(
            self.plan.flights, GROUP, order="key", invisible_time=lease, prefetch=PREFETCH
        )

    def _count(self, received: int) -> None:
        with self._moved:
            self._received += received
            self._moved.notify_all()


def _acknowledge(consumer: oms.PullConsumer, messages: list[oms.ReceivedMessage]) -> None:
    try:
        consumer.ack(messages)
    except OMSRuntimeException as failure:
        if failure.kind is not ErrorKind.LEASE_EXPIRED:  # as after an outage; then the flights come again
            raise


def connect(store: str, url: str | None = None) -> oms.AccessPoint:
    """Connect to the cluster if there is one, or else open the store."""
    if url:
        return oms.connect(url, {"OPERATION_TIMEOUT": CLUSTER_TIMEOUT_MS})
    return oms.connect(f"oms:embedded://{store}")


def failed(failure: Exception) -> Failed:
    """An exception as a report."""
    if isinstance(failure, OMSRuntimeException):
        return Failed(failure.code, failure.reason, failure.next_step, failure.kind)
    return Failed(1500, f"unexpected {type(failure).__name__} in the worker process: {failure}")


def main(arguments: list[str]) -> int:
    """Run the plan given as JSON and return the exit code. Results are reported through the pipe."""
    plan = msgspec.json.decode(arguments[0], type=Plan)
    pipe = sys.stdout.fileno()
    try:
        with connect(plan.store, plan.url) as access_point:
            worker = Worker(plan, access_point, pipe)
            worker.run()
    except OMSRuntimeException as failure:
        os.write(pipe, msgspec.json.encode(failed(failure)) + b"\n")
        return 1
    if worker.failed:
        return 1
    worker.report(Finished())
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
