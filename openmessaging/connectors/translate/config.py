"""A connector's configuration, which keeps track of the keys that were carried over."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from openmessaging.connectors import secrets
from openmessaging.connectors.translate.java import properties

Settings = dict[str, Any]


def parse(text: str) -> dict[str, str]:
    """The keys of a properties file, or of JSON with or without `config` around them. Raises ValueError."""
    if not text.lstrip().startswith(("{", "[")):
        return properties(text)
    try:
        document = json.loads(text)
    except (ValueError, RecursionError) as cause:
        raise ValueError(f"the JSON is invalid: {cause}") from None
    if not isinstance(document, dict):
        raise ValueError("this is a list. Translate one connector at a time")
    if isinstance(document.get("config"), dict):
        outer = {key: value for key, value in document.items() if key not in ("config", "tasks", "type")}
        document = outer | document["config"]
    return {key: _text(value) for key, value in document.items() if value is not None}


def _text(value: Any) -> str:
    if isinstance(value, list):
        return ",".join(map(_text, value))
    return value if isinstance(value, str) else json.dumps(value)


def given(**settings: Any) -> Settings:
    """The settings that have a value."""
    return {name: value for name, value in settings.items() if value not in (None, "", [], {})}


@dataclass
class Config:
    """The keys under a prefix. Reading a key marks it as carried; of several names, the first present is read."""

    values: dict[str, str]
    prefix: str = ""
    used: set[str] = field(default_factory=set)
    reasons: dict[str, str] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)

    def under(self, prefix: str) -> Config:
        """The keys under a further prefix."""
        return replace(self, prefix=f"{self.prefix}{prefix}.")

    def has(self, name: str) -> bool:
        """Whether a key is there, even if empty."""
        return self.prefix + name in self.values

    def spelling(self, *names: str) -> str:
        """The name that this configuration uses for a key that vendors name differently."""
        return next(filter(self.has, names), names[0])

    def raw(self, *names: str) -> str:
        """A value as it is written; empty if it is missing."""
        key = self._key(names)
        self.used.add(key)
        return self.values.get(key, "").strip()

    def text(self, *names: str) -> str:
        """A value, with the references to Kafka's configuration providers replaced by ours."""

        def reference(found: re.Match[str]) -> str:
            if re.fullmatch(r"\$\{(?:env:)?[A-Z_][A-Z0-9_]*\}|\$\{env:\w+\}", found[0]):
                return found[0]
            return self.variable(found[1], found[0]) if found[1] else "$" + found[0]

        return re.sub(r"\$\{(?:[^{}]*:([^{}]+)\}|\w+\})?", reference, self.raw(*names))

    def required(self, *names: str) -> str:
        """A value. Raises ValueError if it is missing."""
        if not (value := self.text(*names)):
            raise ValueError(f"{self.prefix}{names[0]} is missing. Add it to the configuration")
        return value

    def secret(self, *names: str) -> str:
        """A reference in place of a value."""
        if re.fullmatch(r"(?:\$\{[^{}:]+:[^{}]+\}|\$\{[A-Z_]+\})?", self.raw(*names)):
            return self.text(*names)
        return self.variable(self._key(names))

    def url(self, *names: str) -> str:
        """A required URL, or a reference in its place if it has credentials."""
        url = self.required(*names)
        return self.variable(self._key(names)) if secrets.literals(url) else url

    def variable(self, name: str, origin: str | None = None) -> str:
        """A reference to a new environment variable."""
        variable = re.sub(r"[^A-Z0-9]+|^(?=\d)", "_", name.upper())
        while self.variables.setdefault(variable, origin or name) != (origin or name):
            variable += "_"
        return f"${{{variable}}}"

    def items(self, *names: str) -> list[str]:
        """A list with commas or semicolons."""
        return [item.strip() for item in re.split("[,;]", self.text(*names)) if item.strip()]

    def number(self, *names: str) -> int | None:
        """A whole number."""
        text = self.raw(*names)
        if re.fullmatch(r"-?\d{1,19}", text):
            return int(text)
        if text:
            self.reasons[self._key(names)] = "it is not a whole number"
        return None

    def positive(self, *names: str) -> int | None:
        """A limit, for which 0 and less mean none."""
        return max(self.number(*names) or 0, 0) or None

    def seconds(self, *names: str) -> float | None:
        """A positive number of milliseconds, in seconds."""
        return (self.positive(*names) or 0) / 1000 or None

    def choice[T](self, name: str, choices: Mapping[str, T], default: T) -> T:
        """The equivalent of a value, or of the last part of a class name. Any other is not carried over."""
        value = self.raw(name).rpartition(".")[2].lower()
        if value and value not in choices:
            self.refuse(name, f"it is treated as unset. These values are translated: {', '.join(choices)}")
        return choices.get(value, default)

    def flag(self, name: str, default: bool = False) -> bool:
        """True or false."""
        return self.choice(name, {"true": True, "false": False}, default)

    def refuse(self, name: str, reason: str) -> None:
        """Note why a key is not carried over, or only in part."""
        self.reasons[self.prefix + name] = reason

    @contextmanager
    def all_or_nothing(self) -> Iterator[None]:
        """On ValueError, go on with none of these keys carried over."""
        used = set(self.used)
        try:
            yield
        except ValueError as cause:
            self.used.intersection_update(used)
            self.reasons.update({key: str(cause) for key in self.values if key.startswith(self.prefix)})

    def _key(self, names: tuple[str, ...]) -> str:
        return self.prefix + self.spelling(*names)
