"""The configuration that an OMCI class receives."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from openmessaging.connectors.omci.errors import ConnectException
from openmessaging.model.key_value import KeyValue
from openmessaging.records.typed_json import as_text


class Config(KeyValue):
    """Settings as text, which the typed getters parse as Java's do: `port: 80` and `port: ${PORT}` read alike."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        super().__init__({name: as_text(value) for name, value in settings.items() if value is not None})

    def get_boolean(self, name: str, default: bool = False) -> bool:
        """Get true or false."""
        return self._parsed(name, bool, default)

    def get_long(self, name: str, default: int = 0) -> int:
        """Get an integer."""
        return self._parsed(name, int, default)

    def get_double(self, name: str, default: float = 0.0) -> float:
        """Get a number."""
        return self._parsed(name, float, default)

    get_short = get_int = get_long
    get_float = get_double

    def _parsed[T](self, name: str, kind: type[T], default: T) -> T:
        try:
            return msgspec.convert(self[name], kind, strict=False) if name in self else default
        except msgspec.ValidationError:
            raise ConnectException(f"the setting {name} is not a valid {kind.__name__}") from None
