"""The latency of sends beside a million waiting retries, while the server writes snapshots and reclaims space."""

from __future__ import annotations

import asyncio
import random
import subprocess
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from urllib.request import urlopen

import openmessaging as oms
from measurements.common import Table, call, cpu_seconds, main, percentile, resident_mb, scaled
from measurements.connections import QUEUE, sent
from openmessaging import blocking
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry, Retry
from openmessaging.broker.store import StoreOptions, open_store
from openmessaging.testing.servers import OmsServer

RATE = 200
BATCH = 1_000
BULK_RATE, BULK_BYTES = 100, 60_000
"""The traffic that fills segments, and so causes snapshots and reclaiming."""
HOUR_MS = 3_600_000


def pile_up(store: str, count: int) -> None:
    """Store messages that have all failed once, each with a due time of its own."""
    with blocking.connect(store, {"flush": "never"}) as mq, mq.create_producer() as producer:
        with mq.create_pull_consumer("failing", group="workers"):
            pass
        for _ in range(count // BATCH):
            producer.send([producer.create_message("failing", bytes(40)) for _ in range(BATCH)])

    # A consumer would take minutes for the same state.
    with closing(open_store(store, StoreOptions(flush="never"), background=False)) as opened:
        chance = random.Random(1)
        for _ in range(count // BATCH):
            opened.runner.change(partial(fail_batch, chance))
        assert opened.runner.engine.group("default://failing", "workers").retrying() == count


def fail_batch(chance: random.Random, engine: Engine, now_ms: int) -> Entry:
    group = engine.group("default://failing", "workers")
    (lease,) = engine.decide_receive(now_ms, group, BATCH, lambda _, __, end: end).leases()
    retries = [
        Retry(lease.lease_id, [(offset, offset + 1)], now_ms + HOUR_MS + chance.randrange(HOUR_MS))
        for offset in range(lease.start, lease.end)
    ]
    return Entry(now_ms, [lease, *retries])


def keep_busy(url: str, metrics_url: str, store: str, seconds: float) -> None:
    """Pass large messages through a queue, and scrape each second. Prints the new snapshots and deleted segments."""
    snapshots, segments = Path(store, "snapshots"), Path(store, "log")
    old_snapshots = set(snapshots.glob("*.snap"))
    seen_snapshots: set[Path] = set()
    seen_segments: set[Path] = set()
    body = random.randbytes(BULK_BYTES)

    with blocking.connect(url) as mq, mq.create_pull_consumer("bulk", group="workers") as consumer:
        print("ready", flush=True)
        start = time.monotonic()
        for number in range(int(seconds * BULK_RATE)):
            if time.monotonic() > start + seconds:
                break

            time.sleep(max(start + number / BULK_RATE - time.monotonic(), 0))
            mq.send("bulk", body)
            consumer.ack(consumer.batch_receive(timeout=5))
            if number % BULK_RATE == 0:
                with urlopen(metrics_url) as response:
                    response.read()
                seen_snapshots.update(snapshots.glob("*.snap"))
                seen_segments.update(segments.glob("*.seg"))

    print(len(seen_snapshots - old_snapshots), sum(not each.exists() for each in seen_segments))


async def figures(server: OmsServer, seconds: float) -> tuple[float, ...]:
    pid = server.process.pid
    async with oms.connect(server.url) as mq, mq.create_producer() as producer:
        await mq.send(QUEUE, b"the queue exists from now on")
        command = call(keep_busy, server.url, f"{server.http_url}/metrics", str(server.store), seconds)
        other = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
        try:
            assert await other.stdout.readline(), "the other traffic did not start"
            before = cpu_seconds(pid)
            taken = await sent([producer], RATE, seconds)
            share = (cpu_seconds(pid) - before) / seconds
        finally:
            output, _ = await other.communicate()

    snapshots, deleted = map(int, output.split())
    latencies = percentile(taken, 0.5), percentile(taken, 0.99), max(taken)
    return *latencies, round(100 * share), round(resident_mb(pid)), snapshots, deleted


def measure(scale: float) -> list[Table]:
    seconds = max(0.5, 60 * scale)
    rows = []
    for count in (0, scaled(1_000_000, scale, BATCH)):
        server = OmsServer(http=True)
        subprocess.run(call(pile_up, str(server.store), count), check=True)
        with server:
            rows.append((f"{count:,}", *asyncio.run(figures(server, seconds))))

    caption = (
        f"{RATE} sends a second to another queue of `oms serve`, synced, for {seconds:g} s. Times count from when a "
        f"send was due. A third queue carries {BULK_RATE * BULK_BYTES / 1e6:g} MB/s, and metrics are read each second."
    )
    columns = "waiting retries", "p50, ms", "p99", "max", "server's CPU, %", "MB", "snapshots", "segments deleted"
    return [Table(caption, columns, rows)]


if __name__ == "__main__":
    main(measure)
