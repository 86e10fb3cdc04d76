"""The `stdin` source, and the `stdout` and `null` sinks."""

from __future__ import annotations

import os
import queue
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Literal

import msgspec

from openmessaging.connectors.builtin.files.text import Text, encode_lines, read_lines
from openmessaging.connectors.interface import BadRecord, ConnectException, Context
from openmessaging.records.record import Record
from openmessaging.system.pipes import require_stdout

_WAIT = 0.25


def read_stdin(
    _context: Context, *, format: Literal["jsonl", "text"] = "jsonl", encoding: str | None = None
) -> Iterator[list[Record | BadRecord]]:
    """Reads lines from standard input until it ends. A pipe cannot be read twice, so there are no offsets.

    Args:
        format: Whether each line is JSON or plain text.
        encoding: The encoding of input that is neither UTF-8 nor UTF-16, such as `cp1252`.
    """
    batches: queue.Queue[list[Record | BadRecord] | Exception | None] = queue.Queue(2)
    batch: list[Record | BadRecord] = []
    stopped = threading.Event()

    def send(item: list[Record | BadRecord] | Exception | None) -> None:
        while not stopped.is_set():
            with suppress(queue.Full):
                return batches.put(item, timeout=_WAIT)
        return None

    def flush() -> None:
        send(batch.copy())
        batch.clear()

    def read(size: int) -> bytes:
        flush()  # what has arrived must not wait for more
        # Not through sys.stdin, whose lock a waiting thread would hold when the interpreter exits.
        return b"" if stopped.is_set() else os.read(sys.stdin.fileno(), min(size, 1 << 16))

    def run() -> None:
        failure = None
        try:
            for _, item in read_lines(Text(read, "standard input", encoding), as_json=format == "jsonl"):
                batch.append(item)
        except Exception as error:
            failure = error
        flush()
        send(failure)

    # A read cannot be interrupted on every system, so it gets a thread that nobody has to wait for.
    reader = threading.Thread(target=run, name="oms-stdin", daemon=True)
    reader.start()
    try:
        while True:
            try:
                item = batches.get(timeout=_WAIT)
            except queue.Empty:
                item = []
            if not isinstance(item, list):
                break
            yield item
    finally:
        stopped.set()
    reader.join()
    if item is not None:
        raise ConnectException(str(item)) from item


def write_stdout(records: list[Record], *, format: Literal["jsonl", "text", "record"] = "jsonl") -> None:
    """Writes a line for each record to standard output.

    Args:
        format: What a line holds. `jsonl` writes the data as JSON. `text` writes strings and bytes unchanged. `record`
            writes a JSON object with the data, the key, the offset and other metadata.
    """
    values = [_record_as_dict(record) if format == "record" else record.data for record in records]
    content = encode_lines(values, as_json=format != "text")
    try:
        require_stdout()
        sys.stdout.flush()
        sys.stdout.buffer.write(content)
        sys.stdout.buffer.flush()
    except OSError as error:  # a broken pipe is a ConnectionError, for which the worker would wait forever
        raise ConnectException(f"Standard output: {error.strerror}. The remaining records stay in the queue") from None


def _record_as_dict(record: Record) -> dict[str, Any]:
    parts = msgspec.structs.asdict(record)
    return {name: part for name, part in parts.items() if name == "data" or (part is not None and "schema" not in name)}


async def discard(_records: list[Record]) -> None:
    """Acknowledges records without writing them anywhere."""
