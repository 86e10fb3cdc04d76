"""The bodies and keys of a workload's messages."""

from __future__ import annotations

import base64
import operator
import os
import struct
from bisect import bisect
from collections.abc import Iterator
from functools import partial
from itertools import accumulate, count, cycle, repeat
from pathlib import Path
from random import Random
from statistics import fmean
from typing import NamedTuple

from openmessaging.benchmark.files import bad_value
from openmessaging.benchmark.workload import Workload
from openmessaging.model.errors import OMSRuntimeException

STAMP = struct.Struct("<Qqqq")
"""The header of every body: producer id, sequence number, send time and scheduled time (ns)."""
MARK = 0xB37C
"""The magic number in the top 16 bits of a producer id, which identifies the benchmark's messages."""
MAX_POOL_BYTES = 256 << 20
MAX_SAMPLES = 1_000_000
KEYS = 10_000
_GOLDEN_RATIO = (5**0.5 - 1) / 2


class Pool(NamedTuple):
    """The payloads that producers send, before their headers are written."""

    bodies: list[bytes]
    weights: list[float] | None = None
    """The relative frequency of each payload; None: round-robin."""

    @property
    def mean_size(self) -> float:
        """The mean bytes of a message."""
        return fmean([max(STAMP.size, len(each)) for each in self.bodies], self.weights)

    def tails(self) -> Iterator[bytes]:
        """An endless iterator of payloads, without their header bytes."""
        tails = [each[STAMP.size :] for each in self.bodies]
        if not self.weights:
            return cycle(tails)
        # Steps of the golden ratio spread evenly, so unlike random draws they give a short run its share of rare sizes.
        *borders, total = accumulate(self.weights)
        points = map(operator.mod, count(total / 2, total * _GOLDEN_RATIO), repeat(total))
        return map(tails.__getitem__, map(partial(bisect, borders), points))


def payloads(workload: Workload, random: Random) -> Pool:
    """Make or read the bodies of a workload.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`), which names the file and the key.
    """
    try:
        if workload.sample_data:
            return Pool(_read_samples(_find(workload, workload.sample_data)))
        if workload.payload_file and not workload.use_randomized_payloads and not workload.message_size_distribution:
            return Pool([_read(workload, workload.payload_file)])
        sizes, weights = _sizes(workload)
    except OMSRuntimeException as cause:
        raise cause.located(workload.file or workload.name) from None
    ratio = workload.random_bytes_ratio if workload.use_randomized_payloads else 1.0
    bodies = [random.randbytes(int(size * ratio)).ljust(size, b"\0") for size in sizes]
    return Pool(bodies, weights if workload.message_size_distribution else None)


def _sizes(workload: Workload) -> tuple[list[int], list[float]]:
    """Payload sizes and their weights. Every range gets evenly spaced sizes, however rare it is."""
    given = {bounds: weight for bounds, weight in workload.size_ranges().items() if weight}
    ranges = given or {(_size(workload), _size(workload)): 1.0}
    sizes: list[int] = []
    weights: list[float] = []
    room = MAX_POOL_BYTES
    for (low, high), weight in ranges.items():
        mean = max(STAMP.size, (low + high) // 2)
        some = max(1, (workload.randomized_payload_pool_size or min(1000, (16 << 20) // mean)) // len(ranges))
        if (room := room - some * mean) < 0:
            key = "randomizedPayloadPoolSize" if some > 1 else "messageSizeDistribution" if given else "messageSize"
            raise bad_value(key, f"the bodies take more than {MAX_POOL_BYTES >> 20} MiB", "Lower it")
        sizes += [max(STAMP.size, low + int((high - low + 1) * (at + 0.5) / some)) for at in range(some)]
        weights += [weight / some] * some
    return sizes, weights


def _size(workload: Workload) -> int:
    if workload.message_size < STAMP.size:
        reason = f"a body begins with {STAMP.size} bytes that hold its number and timestamp"
        raise bad_value("messageSize", reason, f"Give at least {STAMP.size}")
    return workload.message_size


def _find(workload: Workload, name: str) -> Path:
    """Look for a path from the working directory, then from the workload's directory and the one above."""
    folders = [Path(), *(Path(workload.file).absolute().parents[:2] if workload.file else ())]
    return next((folder / name for folder in folders if os.path.exists(folder / name)), Path(name))


def _read(workload: Workload, name: str) -> bytes:
    path = _find(workload, name)
    try:
        if (size := path.stat().st_size) != _size(workload):
            reason = f"{path} has {size:,} bytes, but messageSize is {workload.message_size:,}"
            raise bad_value("payloadFile", reason, "Make them equal")
        return path.read_bytes()
    except OSError as cause:
        raise bad_value("payloadFile", f"{name}: {cause.strerror}", "Add the file, or remove the key") from None


def _read_samples(path: Path) -> list[bytes]:
    """Read sample data, and prefix each body with a placeholder for the header."""
    bodies: list[bytes] = []
    room = MAX_POOL_BYTES
    try:
        for sample in filter(None, _files(path) if path.is_dir() else _lines(path)):
            if (room := room - STAMP.size - len(sample)) < 0 or len(bodies) == MAX_SAMPLES:
                reason = f"{path} has more than {MAX_SAMPLES:,} messages or {MAX_POOL_BYTES >> 20} MiB"
                raise bad_value("sampleData", reason, "Give a part of it")
            bodies.append(bytes(STAMP.size) + sample)
    except OSError as cause:
        reason = f"{cause.filename or path}: {cause.strerror}"
        raise bad_value("sampleData", reason, "Name a file or directory that you can read") from None
    if not bodies:
        raise bad_value("sampleData", f"{path} has no messages", "Give a file of lines, or a directory of files")
    return bodies


def _lines(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        while line := file.readline(MAX_POOL_BYTES):
            yield line.rstrip(b"\r\n")


def _files(folder: Path) -> Iterator[bytes]:
    for path in sorted(folder.rglob("*")):
        if path.is_file() and not any(part.startswith(".") for part in path.relative_to(folder).parts):
            with path.open("rb") as file:
                yield file.read(min(path.stat().st_size, MAX_POOL_BYTES))


def keys(random: Random) -> list[str]:
    """The keys that producers choose from, as many and as long as the Java benchmark's."""
    return [base64.urlsafe_b64encode(random.randbytes(7)).decode().rstrip("=") for _ in range(KEYS)]
