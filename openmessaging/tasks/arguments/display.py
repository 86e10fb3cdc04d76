"""Writes a job's arguments as text for a list, with masks for their secrets."""

from __future__ import annotations

import msgspec

from openmessaging.model.jobs.call import SecretPaths, read_call
from openmessaging.tasks.arguments import values
from openmessaging.tasks.arguments.masking import read_masked

_LONGEST_ARGUMENT = 80
_LONGEST_LINE = 200


def argument_texts(body: bytes) -> list[str] | None:
    """Return each argument of a call as JSON, after `name=` if it has one. Returns None if it cannot be read."""
    try:
        call = read_call(body)
        positional = [_text(data, call.secret_args.get(index)) for index, data in enumerate(call.args)]
        named = [f"{name}={_text(data, call.secret_kwargs.get(name))}" for name, data in call.kwargs.items()]
    except ValueError, RecursionError:
        return None
    return positional + named


def short_arguments(body: bytes) -> str | None:
    """Return the arguments of a call in one short line, or None if it cannot be read."""
    texts = argument_texts(body)
    if texts is None:
        return None

    line = ", ".join(shortened(text, _LONGEST_ARGUMENT) for text in texts)
    return shortened(line, _LONGEST_LINE)


def shortened(text: str, length: int) -> str:
    """Cut a text to a length, with an ellipsis if something is left out."""
    return text if len(text) <= length else text[: length - 1] + "…"


def _text(data: msgspec.Raw, secrets: SecretPaths | None) -> str:
    if secrets:
        return values.write(read_masked(data, secrets)).decode()
    return bytes(data).decode()
