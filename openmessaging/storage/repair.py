"""Repairs a store with damaged messages so that it can be opened.

An entry with a wrong CRC prevents opening if recovery must read it. If the damage is inside a batch, the entry gets a
new four-byte CRC. The batch's own CRC still fails, so readers skip its messages.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.storage.files import MEMBER
from openmessaging.storage.inspect import Finding, Gap, items_of, log_directory, segments_of
from openmessaging.storage.recovery import Scan, SegmentRead, judge
from openmessaging.storage.segment.format import (
    DATA,
    ENTRY_HEADER_BYTES,
    KIND_AT,
    SEGMENT_HEADER_BYTES,
    crc_extend,
    decode_entry_header,
    occupied,
)
from openmessaging.storage.segment.writer import Segment
from openmessaging.system.disk import Disk

type Explain[Part] = Callable[[bytes], list[Part]]
"""Returns the damaged parts of an entry's body; empty if the rest cannot be trusted."""


def check_repairable(directory: str, disk: Disk) -> None:
    """Raise `Code.BAD_PARAMETER` for the directory of a cluster's node.

    A repaired entry has other bytes under the same term and index, and would replace the intact copies in time.
    """
    if disk.exists(os.path.join(directory, MEMBER)):
        reason = f"{directory} belongs to a node of a cluster, and a repair would drop messages that other nodes have"
        step = (
            "If `oms cluster status` shows a leader, move this directory aside and start the node with an empty one. "
            f"If it is the last copy, repair a copy of it without the file {MEMBER}, which is a single store"
        )
        raise bad_argument(reason, next_step=step)


def repair[Part](
    directory: str, disk: Disk, explain: Explain[Part]
) -> tuple[list[tuple[Finding, list[Part]]], list[Finding]]:
    """Rewrite the CRC of partly damaged entries. The store must not be in use.

    Returns the repaired entries with their damaged parts, and the findings that cannot be repaired. Raises
    `Code.BAD_PARAMETER` if there is no store or it is a cluster's, OSError.
    """
    check_repairable(directory, disk)
    repaired: list[tuple[Finding, list[Part]]] = []
    segments, left = segments_of(disk, log_directory(directory, disk))
    for number, (segment, read) in enumerate(segments):
        last = number == len(segments) - 1
        if not last:
            read.end = min(read.end, segments[number + 1][0].base_position)
        gaps = [item for item in items_of(segment, read, last=last) if isinstance(item, Gap)]
        for gap in gaps:
            if last and gap is gaps[0] and _is_torn(segment, read, gap):
                break
            for finding, crc, parts in _explained(segment, read, gap, explain):
                if parts:
                    file = disk.open(segment.path)
                    at = finding.position - segment.base_position + SEGMENT_HEADER_BYTES  # type: ignore[operator]
                    file.write_at(at, [crc.to_bytes(4, "big")])
                    file.sync()
                    file.close()
                    repaired.append((finding, parts))
                else:
                    left.append(finding)
    return repaired, left


def _is_torn(segment: Segment, read: SegmentRead, gap: Gap) -> bool:
    """Whether a gap is a torn tail, which opening the store truncates."""
    try:
        return judge(read, segment, Scan(gap.index, gap.position, gap.position, -1, 0)) is not None
    except OMSRuntimeException:
        return False


def _explained[Part](
    segment: Segment, read: SegmentRead, gap: Gap, explain: Explain[Part]
) -> Iterator[tuple[Finding, int, list[Part]]]:
    """The entries in a gap, each with the CRC that it should have, and its damaged parts."""
    position, index, end = gap.position, gap.index, gap.position + gap.size
    while position < end:
        header = decode_entry_header(read(position, ENTRY_HEADER_BYTES))
        data = b"" if header is None else read(position, occupied(header.size))
        if header is None or header.index != index or len(data) < occupied(header.size):
            yield Finding(segment.path, "the entry's header is damaged", True, position, index), 0, []
            return
        parts = explain(data[ENTRY_HEADER_BYTES : header.size]) if data[KIND_AT] == DATA else []
        what = "messages are damaged" if parts else "it is damaged elsewhere than in its messages"
        yield Finding(segment.path, what, True, position, index), crc_extend(segment.seed, data[4:]), parts
        position += len(data)
        index += 1
