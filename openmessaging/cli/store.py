"""`oms store`."""

from __future__ import annotations

import os
import re
from base64 import b64decode
from collections.abc import Iterator
from typing import Any

import click
import msgspec

from openmessaging.broker import entry as log_entry
from openmessaging.broker.entry import damaged_batches
from openmessaging.broker.maintenance.live import Holder
from openmessaging.broker.maintenance.usage import holders_in, partitions_in_snapshot
from openmessaging.broker.maintenance.verify import verify as verify_store
from openmessaging.cli.failure import FAILED
from openmessaging.cli.line import body_of
from openmessaging.cli.options import json_option
from openmessaging.cli.output import as_text, as_time, counted, escape_controls, print_fields, print_json, print_table
from openmessaging.model.batch import HOLE, OWN_IDS
from openmessaging.model.batch import decode as decode_batch
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka.stored import as_native
from openmessaging.storage import inspect
from openmessaging.storage.inspect import DumpEntry
from openmessaging.storage.interface import EntryKind
from openmessaging.storage.lock import StoreLock
from openmessaging.storage.repair import check_repairable
from openmessaging.storage.repair import repair as repair_entries
from openmessaging.system import SystemClock
from openmessaging.system.disk import SystemDisk

_REASONS = {
    "unacknowledged": "not acknowledged by ",
    "no_group": "no group consumes it",
    "retention": "its retention settings",
    "table": "rows of a table",
    "delayed": "not due yet",
    "prepared": "undecided transactions",
}
_LISTED = 20


@click.group("store")
def command() -> None:
    """Inspect, verify and repair the files of a store.

    The store may be damaged or in use. Only `repair` changes anything.
    """


@command.command("info")
@click.argument("directory")
@json_option
def info(directory: str, as_json: bool) -> None:
    """Show the size of the store in DIRECTORY, which queues hold the space, and the process that has it open."""
    found = inspect.info(directory)
    live = _live(directory)
    if as_json:
        print_json({**msgspec.structs.asdict(found), "live": live and list(map(msgspec.structs.asdict, live))})
        return
    holder = found.holder or {}
    fields: dict[str, object] = {
        "directory": found.directory,
        "format": found.format,
        "size in bytes": found.size_bytes,
        "live bytes": "?" if live is None else sum(each.live_bytes for each in live),
        "entries": f"{found.min_index} to {'?' if found.max_index is None else found.max_index}",
        "closed in order": "yes" if found.clean else "no, or in use",
        "snapshots": ", ".join(map(str, found.snapshots)),
        "index files": found.index_files,
        "last opened by": f"process {holder.get('pid')} on {holder.get('host')}" if holder else "",
    }
    print_fields(fields)
    print()
    if live:
        kept = [(each.queue, each.live_bytes, _REASONS[each.reason] + each.group) for each in live[:_LISTED]]
        if rest := live[_LISTED:]:
            kept.append((f"({len(rest):,} more)", sum(each.live_bytes for each in rest), "see --json"))
        print_table(("queue", "live bytes", "why it is kept"), kept)
        print()
    rows = [(segment.base_index, segment.base_position, segment.size_bytes, segment.path) for segment in found.segments]
    print_table(("first index", "first position", "bytes", "segment"), rows)


def _live(directory: str) -> list[Holder] | None:
    if not os.path.isdir(os.path.join(directory, "index")):  # a ledger or a backup
        return None
    for last in (False, False, True):  # a running store may replace files meanwhile
        try:
            return holders_in(directory, SystemDisk(), SystemClock())
        except OMSRuntimeException as failure:
            if last:
                click.echo(f"oms store info: the live bytes are unknown: {failure.reason}", err=True)
    return None


@command.command("verify")
@click.argument("directory")
@json_option
@click.pass_context
def verify(ctx: click.Context, directory: str, as_json: bool) -> None:
    """Check every entry, snapshot and index of the store in DIRECTORY. The exit code is 1 when damage is found.

    Entries are decoded and replayed as when the store is opened. Only harm to confirmed data counts as damage.
    Leftovers of a crash, files that will be rebuilt from the log, and values that will be converted are reported as
    notes.
    """
    report = verify_store(directory)
    if as_json:
        print_json({"whole": report.whole, **_parts(report)})
    else:
        for finding in report.findings:
            print(finding_line(finding))
        entries = counted(report.entries, "entry", "entries")
        counts = f"{entries} in {counted(report.segments, 'segment')}, {counted(report.snapshots, 'snapshot')}"
        print(f"{'whole' if report.whole else 'damaged'}: {counts}, {counted(report.index_files, 'index file')}")
    if not report.whole:
        ctx.exit(FAILED)


@command.command("dump")
@click.argument("directory")
@json_option
@click.pass_context
def dump(ctx: click.Context, directory: str, as_json: bool) -> None:
    """Print every entry of the log of the store in DIRECTORY. Damaged places are marked, and the exit code is 1 then.

    An entry holds operations (queues, groups, leases, acknowledgements) and batches of messages. Bodies are shown as
    text, or as hex if they are not text.
    """
    names = partitions_in_snapshot(directory, SystemDisk())  # The log may no longer reach back to their creation.
    unreadable = False
    for item in inspect.dump(directory):
        entry = describe(item, names)
        unreadable = unreadable or entry.problem is not None
        if as_json:
            print_json(entry)
        else:
            for line in entry.lines():
                print(line)
    if unreadable and not verify_store(directory).whole:  # a torn tail is no damage
        ctx.exit(FAILED)


@command.command("repair")
@click.argument("directory")
@json_option
@click.pass_context
def repair(ctx: click.Context, directory: str, as_json: bool) -> None:
    """Remove damaged messages from the store in DIRECTORY, and list them.

    No process may have the store open. Restore a backup instead if you have one; otherwise copy the directory first.
    The directory of a cluster node cannot be repaired.

    The exit code is 1 when there is other damage, which is left as it is.
    """
    check_repairable(directory, SystemDisk())

    lock = StoreLock.acquire(directory)
    try:
        repaired, left = repair_entries(directory, SystemDisk(), damaged_batches)
        left = left or [finding for finding in verify_store(directory).findings if finding.acknowledged]
        names = _partition_names(directory)  # Only now, since a damaged entry may have created the queue.
    finally:
        lock.release()

    lost = [
        {
            "queue": names.get(placed.partition_id, (f"partition id {placed.partition_id}", 0))[0],
            "partition": names.get(placed.partition_id, ("", 0))[1],
            "offset": placed.base_offset,
            "messages": placed.count,
            "path": finding.path,
            "position": finding.position,
        }
        for finding, batches in repaired
        for placed in batches
    ]
    if as_json:
        print_json({"left_out": lost, "damaged": left})
    else:
        for each in lost:
            print("left out: {messages} of {queue}, partition {partition}, from offset {offset}".format(**each))
        for finding in left:
            print(finding_line(finding))
        total = sum(placed.count for _, batches in repaired for placed in batches)
        print(f"{counted(total, 'message')} left out")
        if left:
            print(f"Damage remains in {counted(len(left), 'place')}. Restore a backup")
    if left:
        ctx.exit(FAILED)


def _partition_names(directory: str) -> dict[int, tuple[str, int]]:
    """Return the queue and the number of each partition by its id, from the newest snapshot and the log."""
    names = partitions_in_snapshot(directory, SystemDisk())
    for item in inspect.dump(directory):
        describe(item, names)
    return names


command.add_command(
    click.Command("mend", callback=repair.callback, params=repair.params, help=repair.help, hidden=True)
)


def finding_line(finding: inspect.Finding) -> str:
    """A finding as a line of text."""
    place = "" if finding.position is None else f", position {finding.position}"
    index = "" if finding.index is None else f", index {finding.index}"
    return f"{'DAMAGE' if finding.acknowledged else 'note'}: {finding.path}{place}{index}: {finding.what}"


def _parts(report: inspect.VerifyReport) -> dict[str, object]:
    return {name: getattr(report, name) for name in report.__struct_fields__}


class Shown(msgspec.Struct, omit_defaults=True):
    """A log entry, or a damaged position, for display."""

    index: int
    position: int
    path: str
    size: int
    time_ms: int | None = None
    operations: list[dict[str, Any]] = []
    messages: list[dict[str, Any]] = []
    problem: str | None = None
    """Why it, or a part of it, cannot be read."""

    def lines(self) -> Iterator[str]:
        """Format the entry as text."""
        head = f"{self.index} at {self.position}, {self.size} bytes"
        if self.time_ms is not None:
            head += f", {as_time(self.time_ms)}"
        yield head if self.problem is None else f"{head}: DAMAGED: {self.problem} ({self.path})"
        for operation in self.operations:
            yield f"  {' '.join(f'{name}={value}' if name != 'op' else value for name, value in operation.items())}"
        for message in self.messages:
            key = "" if message["key"] is None else f" key={message['key']}"
            yield f"  {message['queue']}/{message['partition']} offset={message['offset']}{key}: {_text(message)}"


def describe(item: DumpEntry, names: dict[int, tuple[str, int]]) -> Shown:
    """Describe a log entry.

    `names` carries state between entries: partition id to (queue, partition number), and negative queue id to (queue,
    partition count).
    """
    shown = Shown(item.index, item.position, item.path, item.size, problem=item.problem)
    if item.problem is not None:
        return shown
    if item.kind != EntryKind.DATA:
        name = "membership" if item.kind == EntryKind.MEMBERSHIP else "term-start"
        shown.operations.append({"op": name, "term": item.term})
        return shown
    try:
        entry, spans = log_entry.decode(item.body)
        shown.time_ms = entry.now_ms
        for operation in entry.operations:
            if isinstance(operation, log_entry.CreateQueue):
                for number in range(operation.partitions):
                    names[operation.first_partition_id + number] = (operation.name, number)
                names[-operation.queue_id] = (operation.name, operation.partitions)
            elif isinstance(operation, log_entry.CreateLane) and -operation.queue_id in names:
                name, count = names[operation.partition_id] = names[-operation.queue_id]
                names[-operation.queue_id] = (name, count + 1)
            shown.operations.append(_operation(operation))
        for placed, (start, size) in zip(entry.placed, spans, strict=True):
            shown.messages += _messages(placed, item.body[start : start + size], names)
    except OMSRuntimeException as failure:
        shown.problem = failure.reason
    return shown


def _text(message: dict[str, Any]) -> str:
    """One line, whatever the body is."""
    return escape_controls(message["body"]) if "body" in message else as_text(b64decode(message["body_base64"]))


_DUMPED = {
    "advance-schedule": "occur",
    "deliver-direct": "hand-over",
    "keep_remote": "keep_outside",
    "record-deduplication": "remember",
    "remote": "outside",
}
"""Names that scripts read from `oms store dump`, where the code has another."""
_UNSET_IF_EMPTY = ("reason", "set_back_ms")


def _operation(operation: log_entry.Operation) -> dict[str, Any]:
    """Its name and fields, those that are unset left out."""
    name = re.sub(r"(?<=[a-z])(?=[A-Z])", "-", type(operation).__name__).lower()
    fields: dict[str, Any] = {"op": _DUMPED.get(name, name)}
    for field in operation.__struct_fields__:
        value = getattr(operation, field)
        is_unset = value is None or (field in _UNSET_IF_EMPTY and not value)
        if not is_unset:
            fields[_DUMPED.get(field, field)] = value

    return fields


def _messages(placed: log_entry.Placed, data: bytes, names: dict[int, tuple[str, int]]) -> Iterator[dict[str, Any]]:
    header, _, records = decode_batch(as_native(data))
    queue, partition = names.get(placed.partition_id, (f"partition-id-{placed.partition_id}", 0))
    for at, record in enumerate(records):
        if record is HOLE:
            continue
        own = (record.headers or {}).get("messageId") if header.attributes & OWN_IDS else None
        yield {
            "queue": queue,
            "partition": partition,
            "offset": placed.base_offset + at,
            "message_id": own or header.message_id(at),
            "key": record.message_key,
            **body_of(record.data),
        }
