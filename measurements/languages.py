"""The clients in Go and C++ beside the one in Python. It builds them, so it needs their toolchains."""

import asyncio
import json
import statistics
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import openmessaging as oms
from measurements.common import BATCH, Table, call, main, resident_mb, run, scaled
from openmessaging.conformance.child import Child
from openmessaging.conformance.kit import message
from openmessaging.conformance.protocol import Refusal
from openmessaging.testing.servers import OmsServer

ROOT = Path(__file__).parent.parent
BUILT = ROOT / "build" / "clients"
NAMES = {"python": "Python", "go": "Go", "cpp": "C++"}
COUNTS = {100: 500_000, 1024: 150_000}
"""Messages of a run, by their size."""


def work(url: str, queue: str, what: str, count: int, size: int) -> None:
    """Do in Python what the program `measure` of the other clients does."""

    async def timed() -> float:
        async with oms.connect(url) as mq:
            if what == "produce":
                async with mq.create_producer() as producer:
                    body, began = bytes(size), time.process_time()
                    for _ in range(count // BATCH):
                        await producer.send([producer.create_message(queue, body) for _ in range(BATCH)])
                    return time.process_time() - began
            async with mq.create_pull_consumer(queue, "measure") as consumer:
                left, began = count, time.process_time()
                while left > 0:
                    messages = await consumer.batch_receive(BATCH)
                    await consumer.ack(messages)
                    left -= len(messages)
                await consumer.flush()
                return time.process_time() - began

    print(json.dumps({"cpu_seconds": run(timed())}))


def nanoseconds(language: str, *arguments: str | int) -> float:
    """The CPU time of a client for one message, in a process of its own."""
    other = [str(BUILT / language / "measure"), *map(str, arguments)]
    printed = subprocess.check_output(call(work, *arguments) if language == "python" else other)
    return json.loads(printed)["cpu_seconds"] / int(arguments[3]) * 1e9


def cpu(scale: float) -> Table:
    repeats, rows = scaled(3, scale), []
    for size, count in COUNTS.items():
        count = scaled(count, scale, BATCH)
        found = {(what, language): [] for what in ("produce", "consume") for language in NAMES}
        for _ in range(repeats):
            with OmsServer() as server:
                for what, language in found:
                    found[what, language].append(nanoseconds(language, server.url, language, what, count, size))
        for what in ("produce", "consume"):
            python, go, cpp = (statistics.median(found[what, language]) for language in NAMES)
            rows.append((f"{what} {size:,} B", python, go, cpp, go / python, cpp / python))
    caption = (
        f"The client's CPU time for a message in ns, user and system, in lists of {BATCH} on `oms serve`, synced. "
        f"Each has its default settings, and no consumer reads the bodies. Medians of {repeats} runs in turns."
    )
    return Table(caption, ("work", *NAMES.values(), "Go / Python", "C++ / Python"), rows)


async def memory_in_an_outage(language: str, amounts_mib: list[int]) -> list[float]:
    """The resident memory of a client's adapter after it was given each of these amounts to send, with no server."""
    with OmsServer() as server:
        adapter = await Child.start([str(BUILT / language / "adapter"), server.url])
        try:
            point = (await adapter.perform("connect", {}))["point"]
            producer = await adapter.perform("createProducer", {"point": point})
            await adapter.perform("send", {"producer": producer, "message": message("outage")})
            server.kill()
            mib, given, found = [message("outage", bytes(64 << 10))] * 16, 0, []
            for amount in amounts_mib:
                while given < amount:
                    with suppress(Refusal, TimeoutError):  # with a full buffer, C++ drops a send and Go lets it wait
                        sending = adapter.perform("sendOneway", {"producer": producer, "messages": mib})
                        await asyncio.wait_for(sending, 0.05)
                    given += 1
                found.append(resident_mb(adapter.pid))
            return found
        finally:
            adapter.kill()
            await adapter.close()


def memory(scale: float) -> Table:
    amounts = [0, *(scaled(mib, scale) for mib in (64, 128, 256))]
    rows = [(NAMES[each], *asyncio.run(memory_in_an_outage(each, amounts))) for each in ("go", "cpp")]
    caption = (
        "Resident memory in MB while the server is down, after one-way sends of so many MiB in messages of 64 KiB. "
        "The producer's buffer has its default size, a send that waits for room is cancelled, and the program is the "
        "client's adapter for the conformance kit."
    )
    return Table(caption, ("client", *(f"{amount} MiB" for amount in amounts)), rows)


def measure(scale: float) -> list[Table]:
    for language in ("go", "cpp"):
        build = ["make", "-C", ROOT / "clients" / language, "build"]
        subprocess.run(build, stdout=sys.stderr, check=True)
    return [cpu(scale), memory(scale)]


if __name__ == "__main__":
    main(measure)
