"""Facts about this machine: its hardware, its disk, and who used its CPU."""

from __future__ import annotations

import asyncio
import functools
import os
import platform
import socket
import tempfile
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from openmessaging.benchmark.results.histogram import Histogram
from openmessaging.benchmark.results.result import Disk, Host
from openmessaging.system.disk import sync_file
from openmessaging.system.machine import boot_id, cores, processor

PROBE_WRITES = 200
PROBE_SECONDS = 1.0
IDLE_SECONDS = 0.1
_FLUSHES = 15
"""The column of a block device's `stat` with its completed flushes, since Linux 5.5."""
IN_MEMORY = ("tmpfs", "ramfs")


@functools.cache
def identity() -> str:
    """A name for this machine that changes when it boots."""
    return boot_id() or f"{socket.gethostname()} {psutil.boot_time():.0f}"


def host() -> Host:
    """This machine, with the running event loop."""
    loop = type(asyncio.get_running_loop()).__module__.partition(".")[0]
    return Host(
        name=socket.gethostname(),
        cpu=processor(),
        cores=cores(),
        memory_bytes=psutil.virtual_memory().total,
        kernel=f"{platform.system()} {platform.release()}",
        python=f"{platform.python_implementation()} {platform.python_version()}, {loop}",
    )


def probe_disk(folder: Path, *, holds_data: bool) -> Disk:
    """Time appends of 4 KiB with a sync each in a directory. Raises OSError."""
    times, block, end = Histogram(), os.urandom(4096), time.monotonic() + PROBE_SECONDS
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        while times.count < PROBE_WRITES and time.monotonic() < end:
            began = time.perf_counter_ns()
            file.write(block)
            sync_file(file.fileno())
            times.record(time.perf_counter_ns() - began)
    mounts = [each for each in psutil.disk_partitions(all=True) if folder.resolve().is_relative_to(each.mountpoint)]
    mount = max(reversed(mounts), key=lambda each: len(each.mountpoint), default=None)
    took = times.summary()
    return Disk(
        device=mount.device if mount else "",
        file_system=mount.fstype if mount else "",
        holds_data=holds_data,
        sync_p50_ms=took.p50,
        sync_p99_ms=took.p99,
    )


def sync_counter(folder: Path) -> Callable[[], int] | None:
    """Return a function that reads the syncs of a directory's disk so far; None if they cannot be counted.

    It reads the kernel's count of cache flushes. Tracing a server's calls would slow those most that sync most.
    """
    try:
        number = folder.stat().st_dev
        device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
        stat = (device.parent if (device / "partition").exists() else device) / "stat"

        def read() -> int:
            return int(stat.read_bytes().split()[_FLUSHES])

        return read if counts_our_syncs(read, folder) else None
    except OSError, IndexError, AttributeError:  # no block device, an old kernel, or not Unix
        return None


def counts_our_syncs(read: Callable[[], int], folder: Path) -> bool:
    """Whether a counter stands still while this process is idle, and moves when it syncs. Raises OSError."""
    before = read()
    time.sleep(IDLE_SECONDS)
    if read() != before:
        return False
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        file.write(b"\0")
        os.fsync(file.fileno())
    return read() > before


class CpuReading(NamedTuple):
    """CPU seconds so far, of all cores together."""

    elapsed: float = 0.0
    busy: float = 0.0
    withheld: float = 0.0
    server: float = 0.0
    idle: float = 0.0


def read_cpu(server_ids: Iterable[int]) -> CpuReading:
    """Read the CPU times of the machine, and of a server's processes with their children."""
    server = 0.0
    for process_id in server_ids:
        with suppress(psutil.Error):
            root = psutil.Process(process_id)
            for process in (root, *root.children(recursive=True)):
                with suppress(psutil.Error):
                    server += sum(process.cpu_times()[:4])
    times = psutil.cpu_times()._asdict()
    # Interrupts are left out of `busy`, as most of them serve the run's own sockets and disk.
    busy = sum(times.get(name, 0.0) for name in ("user", "nice", "system"))
    idle = times["idle"] + times.get("iowait", 0.0)
    return CpuReading(time.monotonic() * (psutil.cpu_count() or 1), busy, times.get("steal", 0.0), server, idle)
