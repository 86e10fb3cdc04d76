"""The value that ADD COLUMN gives to the existing rows, in the form that a snapshot would read.

Only a literal that the server stores as it is written counts as known. One that it may round or convert does not.
"""

from __future__ import annotations

import json
import re
from datetime import date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

from openmessaging.connectors.builtin.mysql.declarations import BLOBS, INTEGER_BITS, TEXTS, Column, Declaration
from openmessaging.connectors.builtin.mysql.tokens import Token

_NUMBERS = (*INTEGER_BITS, "DECIMAL", "DOUBLE", "FLOAT")
_NUMBER = r"[-+]?\d+(\.\d+)?([eE][-+]?\d{1,2})?"
_DATE = r"\d{4}-\d\d-\d\d"
_TIME = r"\d\d:\d\d:\d\d"
_IMPLICIT = dict.fromkeys((*_NUMBERS, "BIT"), "0") | dict.fromkeys((*TEXTS, *BLOBS, "SET"), "") | {"TIME": "00:00:00"}
"""The value of a NOT NULL column without a default, by type."""
_BOOLEANS = {"FALSE": "0", "TRUE": "1"}
_BITS = {"B'0'": "0", "B'1'": "1"}


def existing_value(declaration: Declaration) -> Any:
    """Return the value of a new column in the rows that the table has. Raises ValueError if that is not certain."""
    _, column, default = declaration
    if column.is_opaque or column.is_auto_increment:
        raise ValueError("the server computes it")

    if [token.word for token in default] not in ([], ["NULL"]):
        return _stored(_literal(default, column), column)
    if column.is_required is False:
        return None
    if column.type == "ENUM":
        return _stored(column.labels[0], column)
    if column.type not in _IMPLICIT:
        raise ValueError("it has no plain implicit default")
    return _stored(_IMPLICIT[column.type], column)


def _literal(tokens: list[Token], column: Column) -> str:
    while len(tokens) > 2 and tokens[0].word == "(" and tokens[-1].word == ")":
        tokens = tokens[1:-1]
    if len(tokens) == 1 and tokens[0].string is not None and column.type != "BIT":
        return tokens[0].string

    if column.type not in (*_NUMBERS, "BIT") or not all(token.word for token in tokens):
        raise ValueError("it is not a literal of the column's type")
    text = "".join(token.word for token in tokens)
    return (_BOOLEANS | _BITS).get(text, text)


def _stored(text: str, column: Column) -> Any:
    if column.type in _NUMBERS:
        return _number(_matching(_NUMBER, text), column)
    if column.encoding:
        return _text(text, column, column.encoding.charset)

    match column.type:
        case "BIT" if column.sizes == [1]:
            return int(_matching("[01]", text))
        case "DATE":
            return date.fromisoformat(_matching(_DATE, text))
        case "DATETIME":
            return datetime.fromisoformat(_matching(rf"{_DATE}( {_TIME}(\.\d{{0,{column.sizes[0]}}})?)?", text))
        case "TIME":
            return _matching(_TIME, text)
        case "UUID":
            return UUID(text)
        case "JSON" if text in ("{}", "[]"):
            return json.loads(text)
        case kind if kind in BLOBS and not text:
            return b""
    raise ValueError("the server converts it")


def _number(text: str, column: Column) -> int | float | Decimal:
    number = Decimal(text)
    if column.type in ("DOUBLE", "FLOAT"):
        is_small_integer = number == int(number) and abs(number) < 10**6
        if is_small_integer or (column.type == "DOUBLE" and not column.sizes):
            return float(number)
        raise ValueError("the server rounds it")

    stored = Decimal(f"{number:z.{column.decimal_places or 0}f}")
    if stored != number or "E" in text.upper():
        raise ValueError("the server rounds it")
    return int(stored) if column.decimal_places is None else stored


def _text(text: str, column: Column, charset: str) -> str:
    # Table definitions are kept in utf8mb3, which has no characters beyond U+FFFF.
    _matching(r"[\x00-\uffff]*" if charset.startswith("utf8") else r"[\x00-\x7f]*", text)
    is_too_long = bool(column.sizes) and len(text) > column.sizes[0]
    is_no_label = bool(column.labels) and text not in ("", *column.labels)
    if charset == "binary" or is_too_long or is_no_label or column.type not in (*TEXTS, "ENUM", "SET"):
        raise ValueError("the server converts it")
    return text.rstrip(" ") if column.type == "CHAR" else text


def _matching(pattern: str, text: str) -> str:
    if not re.fullmatch(pattern, text, re.ASCII):
        raise ValueError("it is not in the plain form of its type")
    return text
