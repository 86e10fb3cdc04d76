"""Commands and their arguments as the bytes of Redis' protocol.

hiredis copies and formats each argument by itself. For the thousands of arguments that store a batch, that would be a
quarter of the cost of sending. So like messages are packed beforehand, by columns.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec
from hiredis import Reader, pack_command

_COUNT = b"*%d\r\n"
_ARGUMENT = b"$%d\r\n%b\r\n"
_FEWEST_VALUES = 32

Column = tuple[str, list[bytes] | bytes]
"""The name of a field, with its value in each row, or with one value for all rows."""


class PackedArguments(msgspec.Struct):
    """Arguments of a command, as they are written. Iterating parses them again."""

    count: int
    pieces: list[bytes]
    """Their bytes, which are joined only when the command is written."""

    def __len__(self) -> int:
        return self.count

    def __iter__(self) -> Iterator[bytes]:
        reader = Reader()
        reader.feed(b"".join([_COUNT % self.count, *self.pieces]))
        arguments: list[bytes] = reader.gets()
        return iter(arguments)


Arguments = Sequence[Any] | PackedArguments
"""Some arguments of a command, packed or not."""


class PackedCommand(tuple[Any, ...]):
    """A command with packed arguments. As a tuple it has only its start, which must include its keys."""

    rest: Sequence[Arguments]

    def __new__(cls, start: Iterable[Any], rest: Sequence[Arguments]) -> PackedCommand:
        """Join the start of a command and its other arguments."""
        command = super().__new__(cls, start)
        command.rest = rest
        return command

    def pieces(self) -> list[bytes]:
        """Return the bytes of the whole command."""
        parts = [self, *self.rest]
        pieces = [_COUNT % sum(map(len, parts))]
        for part in parts:
            if isinstance(part, PackedArguments):
                pieces += part.pieces
            else:
                _count, _, arguments = pack_command(tuple(part)).partition(b"\r\n")
                pieces.append(arguments)
        return pieces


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

    rows = [template % row for row in zip(*blanks, strict=True)]
    return PackedArguments(len(rows) * (1 + row_arguments), rows)


def with_values(start: Sequence[Any], values: Sequence[bytes]) -> Sequence[Any]:
    """Return a command that ends with these values. They are packed if they are many."""
    if len(values) < _FEWEST_VALUES:
        return (*start, *values)

    pieces = [_ARGUMENT % (len(value), value) for value in values]
    return PackedCommand(start, [PackedArguments(len(values), pieces)])


def _literal(data: bytes) -> bytes:
    """Pack an argument as a part of a template."""
    return _ARGUMENT % (len(data), data.replace(b"%", b"%%"))


def pack_commands(commands: Iterable[Sequence[Any]]) -> bytes:
    """Return the bytes of a pipeline."""
    pieces: list[bytes] = []
    for command in commands:
        if type(command) is PackedCommand:
            pieces += command.pieces()
        else:
            pieces.append(pack_command(tuple(command)))
    return b"".join(pieces)
