"""`oms ledger`. Proofs are imported where they are used, because only they need the package cryptography."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import asdict

from openmessaging.cli.failure import FAILED
from openmessaging.cli.line import body_of, to_line
from openmessaging.cli.options import json_option
from openmessaging.cli.output import as_text, as_time, counted, counting, escape_controls, print_json
from openmessaging.cli.store import finding_line
from openmessaging.ledger.dledger import convert as logs
from openmessaging.ledger.dledger.reader import Reader
from openmessaging.model.destination import full_name
from openmessaging.model.errors import bad_argument
from openmessaging.storage.files import failed
from openmessaging.storage.inspect import Finding
from openmessaging.storage.interface import EntryKind
from openmessaging.system import SystemDisk
from openmessaging.system.pipes import is_broken

if TYPE_CHECKING:
    from openmessaging.ledger.proofs.heads import Head
    from openmessaging.ledger.proofs.proof import Proof

_INDEX = click.IntRange(min=0)


@click.group("ledger")
def command() -> None:
    """Prove and verify the entries of a log, and read or convert the files of DLedger.

    A log is the directory of a store, of a cluster's node, or of a DLedger node. No command changes its entries.
    """


@command.command("dump")
@click.argument("directory")
@json_option
@click.pass_context
def dump(ctx: click.Context, directory: str, as_json: bool) -> None:
    """Print index, term, kind and body of each entry in DIRECTORY. `oms store dump` decodes a store's messages.

    Damage is skipped and reported on standard error, and the exit code is 1 then.
    """
    damaged = False
    with _disk_errors(f"cannot read {directory}"):
        for item in logs.read(SystemDisk(), directory):
            if isinstance(item, Finding):
                damaged |= item.acknowledged
                click.echo(finding_line(item), err=True)
                continue
            kind = EntryKind(item.kind).name.lower()
            if as_json:
                fields = {"index": item.index, "term": item.term, "kind": kind, "position": item.position}
                print_json(fields | body_of(item.body))
            else:
                print(f"{item.index} at {item.position}, term {item.term}, {kind}: {_body(item.body)}")
    if damaged:
        ctx.exit(FAILED)


@command.command("convert")
@click.argument("source")
@click.argument("target")
@json_option
def convert(source: str, target: str, as_json: bool) -> None:
    """Convert DLedger's files to a log of this package, or back. The result goes into the new directory TARGET.

    Stop the node first. A damaged SOURCE is refused, and a failure leaves nothing behind.
    """
    with _disk_errors(f"cannot convert {source} to {target}"), counting("entries") as advance:
        summary = logs.convert(source, target, advance)
    if as_json:
        print_json({"target": os.path.abspath(target), **asdict(summary)})
    else:
        print(*map(finding_line, summary.findings), f"{target}: {_entries(summary)}", sep="\n")


@command.command("keygen")
@click.argument("file")
@json_option
def keygen(file: str, as_json: bool) -> None:
    """Create an Ed25519 key in FILE for the setting store.proof_key, and its public key in FILE.pub."""
    from openmessaging.ledger.proofs import keys

    public = keys.create(file)
    if as_json:
        print_json({"private_key": file, "public_key": public})
    else:
        print(f"keep {file} secret, and give {public} to those who verify")


@command.command("prove")
@click.argument("directory")
@click.option("--queue", metavar="NAME", help="Prove a message of this queue; needs --offset.")
@click.option("--partition", type=int, metavar="N", help="The message's partition. Default: 0.")
@click.option("--offset", type=int, metavar="N", help="The message's offset.")
@click.option("--index", type=_INDEX, metavar="N", help="Prove this entry of the log instead of a message.")
@click.option("--since", metavar="PROOF", help="Also prove that the log has only grown since this earlier proof.")
@click.option("--json", is_flag=True, expose_value=False, help="Print errors as JSON too.")
def prove(
    directory: str, queue: str | None, partition: int | None, offset: int | None, index: int | None, since: str | None
) -> None:
    """Print a proof from the store in DIRECTORY as JSON; without options, only its newest signed head.

    The store may be in use. A proof shows the whole entry, with all messages that were sent together.
    """
    from openmessaging.broker.proofs import find_entry
    from openmessaging.ledger.proofs.proof import Proof
    from openmessaging.ledger.proofs.prover import Prover

    if (queue, partition, offset) != (None, None, None) and (queue is None or offset is None or index is not None):
        raise click.UsageError("name a message with --queue and --offset, or an entry with --index")
    with _disk_errors(f"cannot read {directory}"), counting("entries") as advance:
        prover = Prover(SystemDisk(), directory, advance)
        consistency = None if since is None else prover.consistency(_read_proof(since).head)
        entry = place = None
        if queue is not None and offset is not None:
            place = prover.place(full_name(queue), partition or 0, offset)
            entry = prover.inclusion(find_entry(prover.entries(), place))
        elif index is not None:
            entry = prover.inclusion(prover.entry(index))
    print_json(Proof(1, prover.head, entry, place, consistency))


@command.command("verify")
@click.argument("path")
@click.option("--key", "keys", metavar="FILE", multiple=True, help="The log's public key; repeat it for earlier keys.")
@click.option("--since", metavar="PROOF", help="Also check that the log has only grown since this earlier proof.")
@json_option
@click.pass_context
def verify(ctx: click.Context, path: str, keys: tuple[str, ...], since: str | None, as_json: bool) -> None:
    """Check a proof, or every entry of a log. The exit code is 1 if it is invalid or damaged.

    If PATH is a proof, only --key is needed, not the store. If it is a directory, --key also compares the entries with
    the signed tree.
    """
    is_log = os.path.isdir(path) or not (keys or os.path.exists(path))
    if not keys and (since is not None or not is_log):
        raise click.UsageError("a proof is checked with the log's public key: give --key")
    earlier = None if since is None else _read_proof(since).head
    with _disk_errors(f"cannot read {path}"):
        report, lines = _verify_log(path, keys, earlier) if is_log else _verify_proof(_read_proof(path), keys, earlier)
    if as_json:
        print_json(report)
    else:
        print(*lines, sep="\n")
    if not report["valid"]:
        ctx.exit(FAILED)


_Report = tuple[dict[str, Any], list[str]]
"""A result as JSON and as lines of text."""


def _verify_proof(proof: Proof, keys: tuple[str, ...], since: Head | None) -> _Report:
    from openmessaging.broker.proofs import proved_message
    from openmessaging.ledger.proofs.keys import read_public
    from openmessaging.ledger.proofs.proof import verify as check
    from openmessaging.runtime.positions import messages_of

    check(proof, [read_public(key) for key in keys], since)
    head = proof.head
    report: dict[str, Any] = {"valid": True, "head": head, "since": since}
    lines = [f"valid head: entries {head.first} to {head.last}, signed {as_time(head.time_ms)}"]
    if since is not None:
        lines.append(f"continues the head of entries {since.first} to {since.last}, signed {as_time(since.time_ms)}")
    elif proof.consistency is not None:
        lines.append("not checked: that it continues an earlier head; give that with --since")
    if place := proof.message:
        (message,) = messages_of([proved_message(proof.entry, place)])
        report["message"] = to_line(message)
        where = f"{escape_controls(place.queue.name)}, partition {place.partition}, offset {place.offset}"
        lines.append(f"includes {where}: {_body(message.data)}")
    elif entry := proof.entry:
        report["entry"] = {"index": entry.index, "term": entry.term, **body_of(entry.body)}
        lines.append(f"includes entry {entry.index}, term {entry.term}: {_body(entry.body)}")
    return report, lines


def _verify_log(directory: str, keys: tuple[str, ...], since: Head | None) -> _Report:
    disk = SystemDisk()
    summary = logs.Summary(logs.format_of(disk, directory))
    report: dict[str, Any] = {}
    lines: list[str] = []
    if keys:
        from openmessaging.ledger.proofs.proof import Proof
        from openmessaging.ledger.proofs.prover import Prover

        with counting("signed entries") as advance:
            prover = Prover(disk, directory, advance)
            consistency = prover.consistency(since) if since else None
            report, lines = _verify_proof(Proof(1, prover.head, consistency=consistency), keys, since)
            summary.findings += prover.audit()
    items = logs.read(disk, directory)
    with counting("entries") as advance:
        for item in items:
            summary.add(item)
            advance(1)
    valid = not any(finding.acknowledged for finding in summary.findings)
    unchecked = items.unchecked if isinstance(items, Reader) else 0
    lines += [*map(finding_line, summary.findings), f"{'no damage found' if valid else 'damaged'}: {_entries(summary)}"]
    if unchecked:
        lines.append(f"not checked: the bodies of {unchecked:,} entries, for which DLedger wrote no checksum")
    return {**report, "valid": valid, **asdict(summary), "unchecked_bodies": unchecked}, lines


def _read_proof(path: str) -> Proof:
    from openmessaging.ledger.proofs.proof import parse

    try:
        return parse(Path(path).read_bytes(), path)
    except OSError as failure:
        step = "Name a file with the output of `oms ledger prove`"
        raise bad_argument(f"cannot read {path}: {failure.strerror}", next_step=step) from failure


@contextmanager
def _disk_errors(what: str) -> Iterator[None]:
    try:
        yield
    except OSError as failure:
        if is_broken(failure):
            raise  # the reader of the output has gone
        raise failed(f"{what} ({failure.filename})" if failure.filename else what, failure) from failure


def _entries(summary: logs.Summary) -> str:
    indexes = f" ({summary.first_index} to {summary.last_index})" if summary.entries else ""
    return f"{counted(summary.entries, 'entry', 'entries')}{indexes}, format {summary.format}"


def _body(body: bytes) -> str:
    return escape_controls(as_text(body))
