"""The measurements that all systems take in turns."""

from __future__ import annotations

import asyncio
import itertools
import os
import pkgutil
import time
from argparse import Namespace
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

from benchmarks.cluster.system import TIMEOUT, Send, System
from benchmarks.common import folder
from openmessaging.chaos.report import Percentiles
from openmessaging.cli.output import print_table

SYSTEMS = {
    "single": "oms:Single",
    "cluster": "oms:Cluster",
    "nats": "nats:Pipelined",
    "nats-atomic": "nats:Atomic",
    "rabbitmq": "rabbitmq:QuorumQueue",
}
IN_FLIGHT = 4
"""Batches on their way at a time. A lone send waits for the one before."""
PROBE_INTERVAL = 0.02


@dataclass
class Figures:
    """One system's turns of one workload."""

    rates: list[float] = field(default_factory=list)
    latencies_ms: list[float] = field(default_factory=list)
    server_cpu: float = 0.0
    client_cpu: float = 0.0
    written: int = 0


async def sends(options: Namespace) -> None:
    """Send to each system's leader from one connection. CPU and disk are per message, summed over the nodes."""
    async with _started(options.systems, options.folder) as systems, AsyncExitStack() as stack:
        clients = {
            name: await stack.enter_async_context(each.connect(await each.leader())) for name, each in systems.items()
        }
        for size, batch in itertools.product(options.sizes, options.batches):
            figures = {name: Figures() for name in systems}
            stolen, total = _ticks()
            for name in list(systems) * options.turns:
                await _turn(systems[name], clients[name], os.urandom(size), batch, options.seconds, figures[name])
            stolen_after, total_after = _ticks()
            what = "lone sends" if batch == 1 else f"batches of {batch}"
            print(f"\n{size} bytes, {what}; the host withheld {(stolen_after - stolen) / (total_after - total):.0%}")
            _print(figures, batch)


async def _turn(system: System, send: Send, body: bytes, batch: int, seconds: float, figures: Figures) -> None:
    async def sender() -> None:
        while (began := time.perf_counter()) < start + seconds:
            await send(body, batch)
            figures.latencies_ms.append(1000 * (time.perf_counter() - began))

    await send(body, batch)
    before, (cpu, written) = len(figures.latencies_ms), _usage(system)
    start, client_cpu = time.perf_counter(), time.process_time()
    await asyncio.gather(*(sender() for _ in range(1 if batch == 1 else IN_FLIGHT)))
    figures.rates.append(batch * (len(figures.latencies_ms) - before) / (time.perf_counter() - start))
    figures.client_cpu += time.process_time() - client_cpu
    await asyncio.sleep(0.2)  # what followers still have to do must not fall into the next system's turn
    cpu_after, written_after = _usage(system)
    figures.server_cpu += cpu_after - cpu
    figures.written += written_after - written


def _usage(system: System) -> tuple[float, int]:
    """The nodes' CPU seconds so far, and the bytes that the machine wrote. A process's own count is of cache pages."""
    stats = (Path(f"/proc/{node.processes[0].pid}/stat").read_text() for node in system.nodes)
    ticks = sum(int(count) for stat in stats for count in stat.rpartition(")")[2].split()[11:13])
    written = 1024 * int(Path("/proc/vmstat").read_text().partition("pgpgout")[2].split()[0])
    return ticks / os.sysconf("SC_CLK_TCK"), written


def _ticks() -> tuple[int, int]:
    """The CPU time that a virtual machine's host has withheld so far (steal), and all CPU time."""
    ticks = [int(count) for count in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[7], sum(ticks)


def _print(figures: dict[str, Figures], batch: int) -> None:
    base = "cluster" if "cluster" in figures else next(iter(figures))
    rows = []
    for name, each in figures.items():
        rate, latency, messages = median(each.rates), Percentiles.of(each.latencies_ms), batch * len(each.latencies_ms)
        costs = (1e6 * each.server_cpu / messages, 1e6 * each.client_cpu / messages, each.written // messages)
        rows.append(
            (name, round(rate), median(figures[base].rates) / rate, latency.p50, latency.p99, latency.p999, *costs)
        )
    columns = ("system", "messages/s", f"{base}/this", "p50 ms", "p99", "p99.9", "server µs", "client µs", "disk bytes")
    print_table(columns, rows)


async def failover(options: Namespace) -> None:
    """Kill each leader. Clients of the other systems have the best case: a connection to a node that survives."""
    names = [name for name in options.systems if name not in ("single", "nats-atomic")]
    outages: dict[str, list[float]] = {name: [] for name in names}
    async with _started(names, options.folder) as systems:
        for name in names * options.turns:
            leader = await systems[name].leader()
            async with systems[name].connect(next(node for node in systems[name].nodes if node is not leader)) as send:
                for _ in range(100):
                    await send(bytes(128), 1)
                start = time.perf_counter()
                leader.kill()
                outages[name].append(await _first_confirmation(send) - start)
            leader.start()
    rows = [(name, len(each), min(each), median(each), max(each)) for name, each in outages.items()]
    print_table(("system", "kills", "writable after, s: min", "median", "max"), rows)


async def _first_confirmation(send: Send) -> float:
    """Begin sends until one is confirmed, and return when. They overlap, so that no client's timeout is measured."""
    confirmed: list[float] = []

    async def probe() -> None:
        with suppress(Exception):  # each client has its own errors for a missing leader
            await send(bytes(128), 1)
            confirmed.append(time.perf_counter())

    async with asyncio.timeout(TIMEOUT), asyncio.TaskGroup() as group:
        probes = []
        while not confirmed:
            probes.append(group.create_task(probe()))
            await asyncio.sleep(PROBE_INTERVAL)
        for each in probes:
            each.cancel()
    return confirmed[0]


@asynccontextmanager
async def _started(names: Iterable[str], base: str | None) -> AsyncIterator[dict[str, System]]:
    with ExitStack() as stack:
        systems = {}
        for name in names:
            make = pkgutil.resolve_name(f"benchmarks.cluster.{SYSTEMS[name]}")
            system = systems[name] = make(Path(stack.enter_context(folder(base))))
            stack.callback(system.close)
            await system.start()
        yield systems
