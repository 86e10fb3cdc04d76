"""The types of a pipeline's columns: chosen once from what the cells are like, and kept with the offsets.

What cells are like is a set of traits. Each has a kind, which is a type, `code` or `missing`. A number may also be:

    odd          written as codes are: -0500, 008.45, 12E3, (1), 2-, +49, 192.168.100.200
    grouped 11   whole, with dots or spaces between its digits, and of that length; else `ungrouped`
    long         whole, and too large for a float
    scale 2      with that many digits after the decimal mark; `scale e` has an exponent
    padded       with zeros at the end of its fraction
    money        in a column with a name such as `price`
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Set
from decimal import Decimal
from typing import Any, NamedTuple

import google_crc32c

from openmessaging.connectors.builtin.files.settings import TableSettings
from openmessaging.connectors.interface import Checkpoint, Context
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

NUMBERS = ("int32", "int64", "float64", "decimal")
_KINDS = frozenset({*NUMBERS, "string", "code", "boolean", "date", "time", "datetime", "timestamp"})
_ODD = re.compile(
    r"[-+(\u2212\u2013]?(?:0\d.*|\d+[eE]\d+|\d\d+[eE].*)|\+\d+|\(\d+\)|\d+-|[-\u2212\u2013]0|.*(?![0-9])\d.*"
    r"|(?:(?:1\d\d|2[0-4]\d|25[0-5]|\d\d?)(?:\.|$)){4}"
)
_FRACTION = re.compile(r"[.,](\d+)\D?$")
_PARTITION = re.compile(r"columns( \d+)?")


class Settled(NamedTuple):
    """The type of a column that `columns` does not name."""

    type: str
    scale: int | None = None
    """For `float64`, the digits after the decimal mark, if all cells had the same number of them."""
    lenient: bool = False
    """Whether a release chose it that took codes such as -0500 for numbers, so that they remain numbers."""
    padded: bool = False
    """For `float64`, whether the numbers keep the zeros at their end, as those of prices do."""


def traits_of(value: int | Decimal, text: str) -> list[str]:
    """The traits of a number, beside its kind."""
    traits = ["odd"] if _ODD.fullmatch(text) else []
    if isinstance(value, int):
        if abs(value) > 1 << 53:
            traits.append("long")
        if re.search(r"[.\s]", text):
            traits.append(f"grouped {len(text)}")
    elif found := _FRACTION.search(text):
        digits = found[1]
        traits.append(f"scale {len(digits)}")
        if digits.endswith("0") and digits != "0":
            traits.append("padded")
    else:
        traits.append("scale e")
        if not math.isfinite(number := float(value)) or (value and not number):
            traits.append("odd")
    return traits


def common_kind(traits: Set[str]) -> str:
    """The type that holds the values of all cells, however they are written."""
    kinds = traits & _KINDS
    if kinds and kinds <= set(NUMBERS):
        return next((kind for kind in ("decimal", "float64") if kind in kinds), "int64")
    if kinds == {"date", "datetime"}:
        return "datetime"
    return next(iter(kinds)) if len(kinds) == 1 and "code" not in kinds else "string"


def lossless(traits: Set[str]) -> Settled | None:
    """The type in which no cell loses anything; None if there are no cells."""
    if not traits:
        return None
    kind = common_kind(traits)
    if kind not in NUMBERS:
        return Settled(kind)
    scales = [trait.removeprefix("scale ") for trait in traits if trait.startswith("scale ")]
    scale = int(scales[0]) if len(scales) == 1 and scales != ["e"] else None
    all_alike = "ungrouped" not in traits and sum(trait.startswith("grouped ") for trait in traits) == 1
    is_version = "padded" in traits and scale is None and "money" not in traits  # 1.10 beside 1.9
    if "odd" in traits or all_alike or is_version:
        return Settled("string")
    if kind != "float64":
        return Settled(kind)
    return Settled("decimal") if "long" in traits else Settled(kind, scale, padded="padded" in traits)


class ColumnTypes:
    """The settled types by the columns' names. Each task stores its own, and starts from those of all."""

    def __init__(self, context: Context, settings: TableSettings) -> None:
        self._context = context
        self._partition = f"columns {context.task}" if context.task else "columns"
        self.settled: dict[str, Settled] = {}
        self.stored = False
        """Whether an earlier run has stored types."""
        reading = (settings.decimal, settings.date_format, settings.null_values, settings.header, settings.footer)
        self._settings = google_crc32c.value(ascii(reading).encode())
        for partition in sorted(filter(_PARTITION.fullmatch, context.offsets)):
            if isinstance(offset := context.offsets[partition], dict) and "types" in offset:
                self._load(offset, settings)

    def _load(self, offset: Mapping[str, Any], settings: TableSettings) -> None:
        inferred = set() if settings.all_text else offset["types"].keys() - settings.columns.keys()
        if inferred and not self.stored and offset.get("settings", self._settings) != self._settings:
            _log.warning(
                "The columns keep the types that were inferred under the earlier settings. "
                "To change one, name it in `columns`; to infer all again, reset the offsets"
            )
        self.stored = True
        lenient, padded = set(offset.get("lenient", ())), set(offset.get("padded", ()))
        for name, kind in offset["types"].items():
            own = Settled(kind, offset.get("scales", {}).get(name), name in lenient, name in padded)
            first = self.settled.setdefault(name, own)
            if first.type != kind and name in inferred:
                _log.warning(
                    "Tasks have read the column %s as %s and as %s. It is %s from now on; name it in `columns`",
                    *(name, first.type, kind, first.type),
                )

    def checkpoint(self) -> Checkpoint | None:
        """The checkpoint that stores the column types; None if they are stored."""
        offset = {
            "types": {name: each.type for name, each in self.settled.items()},
            "scales": {name: each.scale for name, each in self.settled.items() if each.scale},
            "lenient": sorted(name for name, each in self.settled.items() if each.lenient),
            "settings": self._settings,
        }
        if padded := sorted(name for name, each in self.settled.items() if each.padded):
            offset["padded"] = padded
        return None if self._context.offsets.get(self._partition) == offset else Checkpoint(self._partition, offset)
