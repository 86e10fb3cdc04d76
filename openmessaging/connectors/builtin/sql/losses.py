"""Values that a record cannot hold exactly: what stands for them, and the warning that says so."""

from __future__ import annotations

import json
import math
from decimal import Decimal
from typing import Any

from openmessaging.system.logs import get_logger

log = get_logger(__name__)

_EXACT_DIGITS = 15
"""A float gives back every number that has at most this many digits."""


class Losses:
    """The losses of one column. Each kind is reported once, with the first value that it concerns."""

    def __init__(self, column: str) -> None:
        self._column = column
        self._reported: set[str] = set()
        self._json = json.JSONDecoder(parse_float=self.fraction).decode

    def report(self, value: object, outcome: str) -> None:
        """Warn that a value, and others like it, are read as `outcome` says."""
        if outcome not in self._reported:
            self._reported.add(outcome)
            log.warning("%s has %.60s. Such values %s", self._column, value, outcome)

    def date(self, value: Any) -> Any:
        """A date of MySQL's. One that no calendar has, such as 0000-00-00 or 2024-02-30, comes as text and is None."""
        if isinstance(value, str):
            self.report(value, "are not dates, and are read as NULL")
            return None
        return value

    def fraction(self, text: str) -> float:
        """A number with a fraction or an exponent in a JSON document."""
        number = float(text)
        if (len(text) > _EXACT_DIGITS or "e" in text or "E" in text) and Decimal(repr(number)) != Decimal(text):
            if math.isinf(number):
                raise ValueError(f"the number {text:.30} is too large for a float")
            self.report(f"the number {text} in JSON", "are rounded to 64-bit floats")
        return number

    def document(self, value: Any) -> Any:
        """A parsed JSON document."""
        if value is None:
            self.report("the JSON document null", "are read as NULL")
        return value

    def json(self, text: Any) -> Any:
        """The JSON document in a text. SQLite gives a number as it is."""
        if isinstance(text, bytes):
            text = text.decode()
        try:
            return self.document(self._json(text)) if isinstance(text, str) else text
        except RecursionError:
            raise ValueError("it is nested too deeply") from None
