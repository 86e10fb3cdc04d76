"""Commands and their arguments as the bytes of Redis' protocol.

hiredis copies and formats each argument by itself. For the thousands of arguments that store a batch, that would be a
quarter of the cost of sending. So those are packed beforehand, by columns where possible.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec
from hiredis import Reader, pack_command

_ARGUMENT = b"$%d\r\n%b\r\n"

Column = tuple[str, list[bytes] | bytes]
"""The name of a field, with its value in each row, or with one value for all rows."""


class PackedArguments(msgspec.Struct):
    """Arguments of a command, each in the form `$LENGTH CRLF BYTES CRLF`."""

    count: int = 0
    pieces: list[bytes | memoryview] = []
    """Their bytes, divided anywhere. They are joined only once, when the command is written."""

    def extend(self, more: PackedArguments) -> None:
        """Append other arguments."""
        self.count += more.count
        self.pieces += more.pieces

    def unpacked(self) -> list[bytes]:
        """Return the arguments one by one."""
        reader = Reader()
        reader.feed(b"".join([b"*%d\r\n" % self.count, *self.pieces]))
        arguments: list[bytes] = reader.gets()
        return arguments


class PackedCommand(tuple[Any, ...]):
    """A command whose last arguments are packed. As a tuple it has only the ones before them, such as its keys."""

    rest: PackedArguments

    def __new__(cls, start: Iterable[Any], rest: PackedArguments) -> PackedCommand:
        """Join the start of a command and its other arguments."""
        command = super().__new__(cls, start)
        command.rest = rest
        return command


def pack_arguments(arguments: Sequence[Any]) -> PackedArguments:
    """Pack strings, bytes and numbers."""
    packed = pack_command(tuple(arguments))
    after_count = packed.index(b"\n") + 1
    return PackedArguments(len(arguments), [memoryview(packed)[after_count:]])


def pack_rows(columns: Sequence[Column]) -> PackedArguments:
    """Pack each row of columns as the number of its further arguments, and then each name and value."""
    row_arguments = 2 * len(columns)
    template = _literal(b"%d" % row_arguments)
    blanks: list[Iterable[int | bytes]] = []
    for name, values in columns:
        template += _literal(name.encode())
        if isinstance(values, bytes):
            template += _literal(values)
        else:
            template += _ARGUMENT
            blanks += (map(len, values), values)

    rows: list[bytes | memoryview] = [template % row for row in zip(*blanks, strict=True)]
    return PackedArguments(len(rows) * (1 + row_arguments), rows)


def _literal(data: bytes) -> bytes:
    """Pack an argument as a part of a template."""
    return _ARGUMENT % (len(data), data.replace(b"%", b"%%"))


def pack_commands(commands: Iterable[Sequence[Any]]) -> bytes:
    """Return the bytes of a pipeline."""
    pieces: list[bytes | memoryview] = []
    for command in commands:
        if type(command) is PackedCommand:
            pieces.append(b"*%d\r\n" % (len(command) + command.rest.count))
            pieces += pack_arguments(command).pieces
            pieces += command.rest.pieces
        else:
            pieces.append(pack_command(tuple(command)))
    return b"".join(pieces)
