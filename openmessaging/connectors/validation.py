"""Faults in the definition of a pipeline, collected so that all of them are reported at once."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from pathlib import PurePath
from typing import Any, Literal, get_args, get_origin

import msgspec

from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.secrets import Keys, redact

_BOOLEANS = {"yes": True, "on": True, "no": False, "off": False}
_WORDS = {
    "str": "text",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "array": "a list",
    "object": "a mapping",
    "null": "nothing",
}


class Fault(msgspec.Struct):
    """One mistake in a pipeline's definition. `str(fault)` gives its place and its message on one line."""

    path: Keys
    """The keys and list indexes that lead to the mistake, such as `("transforms", 0, "type")`."""
    message: str
    """What is wrong. Secrets are removed from it."""
    file: str | None = None
    """The pipeline file, if the definition came from one."""
    line: int | None = None
    """The line in that file, if it is known."""

    def __post_init__(self) -> None:
        self.message = redact(self.message)

    def __str__(self) -> str:
        place = f"{self.file}:{self.line}" if self.line else self.file
        path = "".join(f"[{key}]" if isinstance(key, int) else f".{key}" for key in self.path).removeprefix(".")
        return ": ".join(filter(None, (place, path, self.message)))


class InvalidPipeline(ConnectException, ValueError):
    """A pipeline or connector that cannot run as it is defined. `faults` lists every mistake found."""

    def __init__(self, faults: Sequence[Fault]) -> None:
        super().__init__(faults)
        self.faults = list(faults)

    def __str__(self) -> str:
        return "\n".join(map(str, self.faults))


def unknown(what: str, name: object, known: Iterable[str]) -> str:
    """The message for a name that is not among the known ones, with the nearest or else all of them."""
    names = list(known)
    if near := get_close_matches(str(name).lower(), names, 1):
        return f"unknown {what} {name!r}. Did you mean {near[0]!r}?"
    return f"unknown {what} {name!r}. " + (f"Choose from {', '.join(names)}" if names else "There are none")


def typed(value: Any, annotation: Any) -> Any:
    """Convert a value from a file to a type; text may stand for a number or boolean, as in a variable.

    Raises ValueError with a message for the author of the file.
    """
    options = (annotation, *get_args(annotation))
    if isinstance(value, str) and bool in options and str not in options:
        value = _BOOLEANS.get(value.lower(), value)
    try:
        return msgspec.convert(value, annotation, strict=False, dec_hook=_custom)
    except TypeError:  # an annotation that msgspec cannot check, such as a union of two kinds of list
        return value
    except msgspec.ValidationError as cause:
        message = str(cause)
    choices = [str(each) for option in options if get_origin(option) is Literal for each in get_args(option)]
    if choices and message.startswith("Invalid enum") and " - at " not in message:
        raise ValueError(unknown("value", value, [*choices, *(["a number"] if int in options else [])]))
    hint = ""
    if re.match(r"Expected `str( \| null)?`, got `(int|float|bool)`", message):
        hint = ". Put it in quotes"
    elif re.match(r"Expected `array( \| null)?`, got `str`", message):
        hint = ". Put it in [brackets]"
    message = re.sub(r"(?<=Expected )`(.*?)`|(?<=got )`(.*?)`", _in_words, message).replace(" - at `$", " at `")
    raise ValueError(message[0].lower() + message[1:] + hint)


def _in_words(types: re.Match[str]) -> str:
    return " or ".join(_WORDS.get(name, name) for name in types[0].strip("`").removesuffix(" | null").split(" | "))


def _custom(annotation: Any, value: Any) -> Any:
    return annotation(value) if isinstance(annotation, type) and issubclass(annotation, PurePath) else value
