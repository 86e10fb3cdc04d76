"""HMAC-SHA256 signatures of HTTP callbacks (webhooks).

The signature covers `content-type` and every header starting with `x-oms-` or `ce-`, except the signature itself: one
line `name:value` each, sorted by lower-case name, then an empty line and the body. This includes `x-oms-timestamp`,
which limits replays. A server signs with all its keys, and a receiver accepts any key it knows. To rotate keys without
downtime, add the new one to the server, then to the receivers, then remove the old one from both.

Source: this project's; `spec/http-binding.md`.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable, Mapping

from openmessaging.model.errors import Code, OMSRuntimeException, error

SIGNATURE = "x-oms-signature"
TIMESTAMP = "x-oms-timestamp"
WINDOW = 300.0
"""Maximum difference in seconds between a request's timestamp and the receiver's clock."""


def signed_bytes(fields: Iterable[tuple[str, str]], body: bytes) -> bytes:
    """The bytes that a signature covers."""
    head = "".join(f"{name}:{value}\n" for name, value in sorted(_signed(fields)))
    return head.encode("latin-1") + b"\n" + body


def _signed(fields: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    lowered = ((name.lower(), value.strip()) for name, value in fields)
    return [
        (name, value)
        for name, value in lowered
        if (name.startswith(("x-oms-", "ce-")) or name == "content-type") and name != SIGNATURE
    ]


def sign(keys: Mapping[str, str], fields: Iterable[tuple[str, str]], body: bytes) -> str:
    """The value of `x-oms-signature`: `ID=HEX` for each key (id and secret), with commas between."""
    data = signed_bytes(fields, body)
    return ", ".join(f"{name}={_digest(secret, data)}" for name, secret in keys.items())


def verify_callback(
    fields: Iterable[tuple[str, str]], body: bytes, keys: Mapping[str, str], now: float, window: float = WINDOW
) -> None:
    """Verify the signature and the timestamp of an HTTP callback (a webhook).

    Args:
        fields: The headers of the request, as (name, value) pairs.
        body: The raw body of the request.
        keys: The secrets by key id, as in the server's `[callbacks]` section.
        now: The current time, from `time.time()`.
        window: How many seconds the timestamp may differ from `now`. A replay within this window passes, so deduplicate
            by message id if that matters. Default: 300.

    Raises:
        OMSSecurityException: The signature or the timestamp is not valid (`ErrorKind.UNAUTHORIZED`).
    """
    pairs = list(fields)
    given = {name.lower(): value.strip() for name, value in pairs}
    signed = _signed(pairs)
    if len(dict(signed)) != len(signed):
        raise _refused("a field is given twice")
    timestamp = given.get(TIMESTAMP, "")
    if not timestamp.isascii() or not timestamp.isdigit() or len(timestamp) > 12:
        raise _refused(f"{TIMESTAMP} is missing or is not a timestamp")
    if abs(now - int(timestamp)) > window:
        raise _refused(f"it is {now - int(timestamp):.0f} s old, the limit is {window:.0f} s")
    data = signed_bytes(pairs, body)
    for part in given.get(SIGNATURE, "").split(","):
        name, _, found = part.strip().partition("=")
        if name in keys and hmac.compare_digest(found.encode("latin-1"), _digest(keys[name], data).encode()):
            return
    raise _refused("it is not signed with a known key")


def _digest(secret: str, data: bytes) -> str:
    return hmac.new(secret.encode(), data, hashlib.sha256).hexdigest()


def _refused(reason: str) -> OMSRuntimeException:
    return error(Code.UNAUTHORIZED, f"callback: {reason}", next_step="Answer 401 and do nothing", field=SIGNATURE)
