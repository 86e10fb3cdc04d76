"""The app of each library that `measurements.tasks` compares, and the commands of its sender.

The sender and the worker import this module, with the contender's settings in the environment.
"""

import fcntl
import json
import os
import sys
import time
from collections.abc import Callable
from typing import Any, NamedTuple

TIMEOUT = 60


class Library(NamedTuple):
    """An app, the function that enqueues its job, and the one that waits for the result of an enqueued job."""

    app: Any
    enqueue: Callable[..., Any]
    wait: Callable[[Any], int]


def job(number: int, text: str) -> int:
    """Count the call with a byte in a file. With the text "hold", keep the worker's slot while the gate is locked."""
    file = os.open("count", os.O_WRONLY | os.O_APPEND)
    os.write(file, b"x")
    os.close(file)

    if text == "hold":
        gate = os.open("gate", os.O_RDONLY)
        fcntl.flock(gate, fcntl.LOCK_SH)
        os.close(gate)

    return number


def build(library: str, url: str, run_in: str, results_url: str | None, has_quorum_queue: bool) -> Library:
    """Declare the job in a library, with results. On RabbitMQ, those are kept at `results_url`."""
    is_rabbitmq = results_url is not None
    if library == "openmessaging":
        import openmessaging as oms

        app = oms.App(url, state_url=results_url)
        if is_rabbitmq and not has_quorum_queue:
            app.queue("tasks", rabbitmq={"x-queue-type": "classic"})
        return Library(app, app.task(job, run_in=run_in).enqueue, lambda handle: handle.result(TIMEOUT))

    if library == "celery":
        from celery import Celery

        app = Celery(broker=url, backend=results_url or url)
        if is_rabbitmq:
            app.conf.broker_transport_options = {"confirm_publish": True}
        return Library(app, app.task(job, acks_late=True).delay, lambda handle: handle.get(TIMEOUT))

    if library == "dramatiq":
        import dramatiq
        from dramatiq.brokers.rabbitmq import RabbitmqBroker
        from dramatiq.brokers.redis import RedisBroker
        from dramatiq.results import Results, backends

        app = RabbitmqBroker(url=url, confirm_delivery=True) if is_rabbitmq else RedisBroker(url=url)
        app.add_middleware(Results(backend=backends.RedisBackend(url=results_url or url), store_results=True))
        dramatiq.set_broker(app)
        actor = dramatiq.actor(job)
        return Library(app, actor.send, lambda message: message.get_result(block=True, timeout=TIMEOUT * 1000))

    from huey import RedisHuey, SqliteHuey

    if url.startswith("redis://"):
        app = RedisHuey(url=url, notify_result=True)
    else:
        app = SqliteHuey(filename=url, fsync=True, timeout=TIMEOUT)

    # On SQLite, Huey would otherwise sleep for 50 ms before it looks for the result again.
    return Library(app, app.task()(job), lambda handle: handle.get(blocking=True, timeout=TIMEOUT, max_delay=0.001))


app, enqueue, wait = build(**json.loads(os.environ["TASKS_CONTENDER"]))


def send(count: int, text: str = "x") -> int:
    """Enqueue jobs, each as soon as the one before it is stored. Returns their number."""
    for number in range(count):
        enqueue(number, text=text)
    return count


def send_for(seconds: float) -> int:
    """Enqueue jobs back to back for some time. Returns their number."""
    deadline = time.monotonic() + seconds
    count = 0
    while time.monotonic() < deadline:
        count += send(10)
    return count


def send_at(rate: int, count: int) -> int:
    """Enqueue `rate` jobs a second. Returns their number."""
    began = time.monotonic()
    for number in range(count):
        time.sleep(max(0, began + number / rate - time.monotonic()))
        enqueue(number, text="x")
    return count


def time_results(count: int, pause: float) -> list[float]:
    """The milliseconds from the enqueue to the result of each job, with a pause between two jobs."""
    times = []
    for number in range(count):
        time.sleep(pause)
        began = time.perf_counter()
        result = wait(enqueue(number, text="x"))
        times.append((time.perf_counter() - began) * 1000)

        if result != number:
            raise SystemExit(f"job {number} has returned {result!r}")

    return times


def run_sender() -> None:
    """Run each command on the standard input, and print its answer. Both are lines of JSON."""
    commands = {each.__name__: each for each in (send, send_for, send_at, time_results)}
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        print(json.dumps(commands[name](*arguments)), flush=True)
