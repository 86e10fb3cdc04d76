"""The 20,000 flights as messages, and a program that mirrors: `python -m tests.mirror.flights FROM TO STATE MOST`.

URLs that begin with `oms:sqlite` are of the example's driver; behind a URL and a space may stand attributes, as JSON.
Each step prints how many messages it copied. After MOST of them the program waits to be killed.
"""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec

import openmessaging as oms
import openmessaging.blocking as blocking
from openmessaging.demo import data
from openmessaging.mirror import Mirror
from openmessaging.mirror.mirror import Progress

COUNT = 20_000


def access_point(place: str) -> oms.AccessPoint:
    url, _, given = place.partition(" ")
    attributes = msgspec.json.decode(given) if given else {}
    if url.startswith("oms:sqlite"):
        attributes["DRIVER_IMPL"] = "examples.sqlite_driver:driver"
    return oms.connect(url, attributes)


def fill(url: str, partitions: int = 3, count: int = COUNT) -> None:
    """Flights with keys, properties of all types, headers, and some of another priority."""
    flights = data.read(None)[:count]
    with blocking.connect(url, {"flush": "never"}) as access_point, access_point.create_producer() as producer:
        access_point.resource_manager().create_queue("flights", partitions)

        def message(number: int, flight: data.Flight) -> oms.Message:
            headers: dict[str, Any] = {"priority": 9} if number % 1_000 == 0 else {}
            properties: dict[str, Any] = {
                "delay": flight.delay, "late": flight.late, "miles": flight.distance / 3, "raw": b"\xff", "to": "größe"
            }  # fmt: skip
            body = msgspec.json.encode(flight)
            return producer.create_message(
                "flights", body, message_key=flight.origin, properties=properties, correlation_id=f"{number}", **headers
            )

        for begin in range(0, count, 1_000):
            part = [message(begin + at, flight) for at, flight in enumerate(flights[begin : begin + 1_000])]
            producer.send(part)


async def mirror(source: str, target: str, state: str, progress: Progress) -> int:
    """Copy the queue of flights."""
    async with access_point(source) as begin, access_point(target) as end:
        moving = Mirror(begin, end, name="flights", state=Path(state))
        return await moving.run(await moving.plan(["flights"]), progress)


def killed_in_the_middle(source: str, target: str, state: str, count: int = COUNT) -> int:
    """Mirror in another process and kill it when a part is copied; how many messages it said it had copied."""
    command = [sys.executable, "-m", "tests.mirror.flights", source, target, state, str(count * 3 // 4)]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
    said = 0
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        try:
            while said < count // 4:
                said += int(process.stdout.readline())
        finally:
            process.kill()
    assert process.returncode == -signal.SIGKILL
    return said


def main(source: str, target: str, state: str, most: str) -> None:
    def report(_: str, more: int) -> None:
        nonlocal left
        print(more, flush=True)
        if (left := left - more) <= 0:  # on a busy machine the kill may be late
            signal.pause()

    left = int(most)
    asyncio.run(mirror(source, target, state, report))


if __name__ == "__main__":
    main(*sys.argv[1:])
