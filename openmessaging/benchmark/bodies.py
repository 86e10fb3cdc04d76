"""The bodies and keys of a workload's messages."""

from __future__ import annotations

import base64
import struct
from pathlib import Path
from random import Random

from openmessaging.benchmark.files import bad_value
from openmessaging.benchmark.workload import Workload
from openmessaging.model.errors import OMSRuntimeException

STAMP = struct.Struct("<Qqqq")
"""The start of every body: its producer, its number there, and when it was sent and was due (ns)."""
MARK = 0xB37C
"""The highest 16 bits of a producer's id, which tell a stamp from the bytes of other programs."""
MAX_POOL_BYTES = 256 << 20
KEYS = 10_000


def payloads(workload: Workload, random: Random) -> list[bytes]:
    """The bodies that producers send in turn, before they are stamped.

    Raises OMSRuntimeException 1418, which names the file and the key.
    """
    try:
        if workload.payload_file and not workload.use_randomized_payloads and not workload.message_size_distribution:
            return [_read(workload, workload.payload_file)]
        sizes = _sizes(workload, random)
    except OMSRuntimeException as cause:
        raise cause.located(workload.file or workload.name) from None
    ratio = workload.random_bytes_ratio if workload.use_randomized_payloads else 1.0
    return [random.randbytes(int(size * ratio)).ljust(size, b"\0") for size in sizes]


def _sizes(workload: Workload, random: Random) -> list[int]:
    ranges = workload.size_ranges()
    largest = max(high for _, high in ranges) if ranges else _size(workload)
    count = workload.randomized_payload_pool_size or max(1, min(1000, (16 << 20) // max(largest, 1)))
    if count * max(largest, STAMP.size) > MAX_POOL_BYTES:
        key = "randomizedPayloadPoolSize" if count > 1 else "messageSize"
        raise bad_value(key, f"{count:,} bodies of {largest:,} B take more than {MAX_POOL_BYTES >> 20} MiB", "Lower it")
    if not ranges:
        return [largest] * count
    chosen = random.choices(list(ranges), list(ranges.values()), k=count)
    return [max(STAMP.size, random.randint(low, high)) for low, high in chosen]


def _size(workload: Workload) -> int:
    if workload.message_size < STAMP.size:
        reason = f"a body begins with {STAMP.size} bytes that number and time it"
        raise bad_value("messageSize", reason, f"Give at least {STAMP.size}")
    return workload.message_size


def _read(workload: Workload, name: str) -> bytes:
    """Read the payload file from the working directory, or else from the workload's directory or the one above."""
    folders = [Path(), *(Path(workload.file).absolute().parents[:2] if workload.file else ())]
    path = next((folder / name for folder in folders if (folder / name).is_file()), Path(name))
    try:
        if (size := path.stat().st_size) != _size(workload):
            reason = f"{path} has {size:,} bytes, but messageSize is {workload.message_size:,}"
            raise bad_value("payloadFile", reason, "Make them equal")
        return path.read_bytes()
    except OSError as cause:
        raise bad_value("payloadFile", f"{name}: {cause.strerror}", "Add the file, or remove the key") from None


def keys(random: Random) -> list[str]:
    """The keys that producers choose from, as many and as long as the Java benchmark's."""
    return [base64.urlsafe_b64encode(random.randbytes(7)).decode().rstrip("=") for _ in range(KEYS)]
