"""MySQL's binary JSON, read to what the server's text for it would be parsed to.

Source: json_binary.h and `Json_diff` in MySQL's source documentation.
"""

from __future__ import annotations

import base64
import json
import re
import struct
from collections.abc import Callable
from typing import Any, NamedTuple

from openmessaging.connectors.builtin.mysql.packed import datetime_parts, decimal_reader
from openmessaging.connectors.builtin.mysql.tablemap import Cursor, Type

Fraction = Callable[[str], float]
"""Reads the text of a decimal."""

_LARGE_OBJECT, _LARGE_ARRAY, _LITERAL, _STRING, _OPAQUE = 1, 3, 4, 12, 15
_LITERALS = None, True, False
_NUMBERS = {kind: struct.Struct("<" + code).unpack_from for kind, code in enumerate("hHiIqQd", 5)}
_REPLACE, _INSERT, _REMOVE = range(3)
_VAR_STRING = 253
_STEP = re.compile(r'\.("(?:[^"\\]|\\.)*")|\.([^.\[]+)|\[(last)?-?(\d*)\]')


class Patched(NamedTuple):
    """A document as a partial update logs it."""

    before: bytes
    changes: bytes


def load(document: bytes | Patched, fraction: Fraction) -> Any:
    """Parse a document. Raises ValueError."""
    try:
        if isinstance(document, Patched):
            return _patch(load(document.before, fraction), Cursor(document.changes), fraction)
        # An empty one is what a NOT NULL column gets without a default.
        return _value(document, document[0], 1, fraction) if document else None
    except LookupError, struct.error, RecursionError:
        raise ValueError("it is not in MySQL's binary format for JSON") from None


def _value(data: bytes, kind: int, position: int, fraction: Fraction) -> Any:
    if kind == _STRING:
        return _sized(data, position).decode()
    if kind <= _LARGE_ARRAY:
        return _container(data, kind, position, fraction)
    if kind == _LITERAL:
        return _LITERALS[data[position]]
    if kind == _OPAQUE:
        return _opaque(data[position], _sized(data, position + 1), fraction)
    return _NUMBERS[kind](data, position)[0]


def _sized(data: bytes, position: int) -> bytes:
    size = shift = 0
    while (byte := data[position]) & 0x80:
        size, shift, position = size | (byte & 0x7F) << shift, shift + 7, position + 1
    return data[position + 1 : position + 1 + (size | byte << shift)]


def _container(data: bytes, kind: int, start: int, fraction: Fraction) -> Any:
    # A count and a size, an entry for each key, an entry for each value, and then what the entries point to.
    code, width, last_inlined = ("I", 4, 8) if kind & 1 else ("H", 2, 6)
    (count,) = struct.unpack_from("<" + code, data, start)
    position, keys = start + 2 * width, None
    if kind <= _LARGE_OBJECT:
        entries = struct.iter_unpack(f"<{code}H", data[position : (position := position + count * (width + 2))])
        keys = [data[start + at : start + at + size].decode() for at, size in entries]
    values = []
    for item, at in struct.iter_unpack("<B" + code, data[position : position + count * (width + 1)]):
        values.append(_value(data, item, position + 1 if _LITERAL <= item <= last_inlined else start + at, fraction))
        position += width + 1
    return values if keys is None else dict(zip(keys, values, strict=True))


def _opaque(kind: int, data: bytes, fraction: Fraction) -> Any:
    """A value of an SQL type that JSON lacks."""
    if kind == Type.DECIMAL:
        number = decimal_reader(data[0], data[1])[1](data[2:])
        return fraction(f"{number:f}") if data[1] else int(number)
    if kind in (Type.DATE, Type.DATETIME, Type.TIMESTAMP, Type.TIME):
        signed = int.from_bytes(data, "little", signed=True)
        bits, microseconds = divmod(abs(signed), 1 << 24)
        if kind == Type.TIME:
            return f"{'-' * (signed < 0)}{bits >> 12:02}:{bits >> 6 & 63:02}:{bits & 63:02}.{microseconds:06}"
        text = "{:04}-{:02}-{:02} {:02}:{:02}:{:02}.{:06}".format(*datetime_parts(bits), microseconds)
        return text[:10] if kind == Type.DATE else text
    if kind == _VAR_STRING:
        return data.decode()
    return f"base64:type{kind}:{base64.encodebytes(data).decode().rstrip()}"


def _patch(document: Any, changes: Cursor, fraction: Fraction) -> Any:
    root = [document]
    while changes:
        operation, path = changes.take(1)[0], changes.string().decode()
        value = None if operation == _REMOVE else load(changes.string(), fraction)
        parent: Any = root
        step: Any = 0
        for quoted, bare, from_end, index in _STEP.findall(path):
            if quoted or bare:
                parent, step = parent[step], bare or json.loads(quoted)
            elif isinstance(parent[step], list):  # any other value counts as the only item of an array
                parent = parent[step]
                step = max(len(parent) - 1 - int(index or 0), 0) if from_end else int(index)
        if operation == _REMOVE:
            del parent[step]
        elif operation == _REPLACE:
            parent[step] = value
        elif isinstance(parent, list):
            parent.insert(step, value)
        else:  # the server keeps keys in the order of their lengths, and then of their bytes
            members = sorted((parent | {step: value}).items(), key=lambda each: (len(key := each[0].encode()), key))
            parent.clear()
            parent.update(members)
    return root[0]
