"""Names of queues and namespaces: `<namespace>://<queue>`, or a bare queue name in the current namespace.

Source: specification 1.0.0, "namespace" and "queue"; the rules for single characters are this project's.
"""

from __future__ import annotations

from openmessaging.model.arguments.conversion import WRONG, as_str, with_article
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.headers import shown

DEFAULT_NAMESPACE = "default"
"""The namespace used when none is given."""

MAX_NAME_BYTES = 255
"""Longest name of a namespace, queue or consumer group, in bytes of UTF-8."""
DEAD_LETTER_SUFFIX = ".dead-letter"
_MAX_DEAD_LETTER_BYTES = 2 * MAX_NAME_BYTES + 1 + len(DEAD_LETTER_SUFFIX)
"""A dead-letter queue is named `<queue>.<group>.dead-letter`, and must be readable whatever their lengths."""
_BETWEEN = "://"


def full_name(text: str, namespace: str = DEFAULT_NAMESPACE) -> str:
    """The full name `<namespace>://<queue>` of a queue given by full or bare name; `namespace` is the current one.

    Raises `Code.BAD_PARAMETER` for an invalid name.
    """
    return _BETWEEN.join(split_name(text, namespace))


def split_name(text: str, namespace: str = DEFAULT_NAMESPACE) -> tuple[str, str]:
    """Namespace and queue of a full or bare queue name; `namespace` is the current one.

    Raises `Code.BAD_PARAMETER` for an invalid name.
    """
    if type(text) is not str:
        text = _plain(text, "queue")
    if _BETWEEN in text:
        namespace, _, text = text.partition(_BETWEEN)
    return check_namespace(namespace), check_name(text, "queue")


def check_namespace(text: str) -> str:
    """A namespace's name: like `check_name`, and without a colon, which ends it in a full name and follows the region
    in a URL.

    Raises `Code.BAD_PARAMETER`.
    """
    if type(text) is not str:
        text = _plain(text, "namespace")
    if ":" in text:
        raise _invalid("namespace", text, "it holds ':'")
    return check_name(text, "namespace")


def check_name(text: str, kind: str) -> str:
    """A name of a queue, namespace or consumer group (`kind` says which, for the error).

    Not empty, at most `MAX_NAME_BYTES` of UTF-8 (more for a dead-letter queue), printable, no blank at either end,
    neither `/` nor `\\`, not `.` or `..`: so no name can be taken for a path. Raises `Code.BAD_PARAMETER` with the
    kind as its field.
    """
    if type(text) is not str:
        text = _plain(text, kind)
    if why := why_invalid(text):
        if kind == "queue" and text.endswith(DEAD_LETTER_SUFFIX):
            why = why_invalid(text, _MAX_DEAD_LETTER_BYTES)
        if why:
            raise _invalid(kind, text, why)
    return text


def why_invalid(text: str, max_bytes: int = MAX_NAME_BYTES) -> str | None:
    """Why a name is invalid, or None."""
    if not text:
        return "it is empty"
    if not text.isprintable():
        return "it contains characters that are not printable"
    if "/" in text or "\\" in text or text in (".", ".."):
        return "it looks like a path"
    if text[0] == " " or text[-1] == " ":
        return "it begins or ends with a space"
    if len(text) * 4 > max_bytes and len(text.encode()) > max_bytes:
        return f"it has {len(text.encode()):,} bytes, the limit is {max_bytes}"
    return None


def _plain(given: object, kind: str) -> str:
    text: str = as_str(given)
    if text is WRONG:
        raise _invalid(kind, given, f"it is {with_article(type(given))}, not a string")
    return text


def _invalid(kind: str, text: object, why: str) -> OMSRuntimeException:
    return bad_argument(
        f"{kind} {shown(text)} is not a valid name: {why}", next_step="Use a name such as `orders`", field=kind
    )


def is_pattern(queue: str) -> bool:
    """Whether a name contains `*`, which matches any characters."""
    return "*" in queue
