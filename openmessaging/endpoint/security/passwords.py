"""Hashing of passwords and tokens, and throttling of failed sign-ins.

Passwords can be guessed, so they get a slow hash (scrypt, 32 MiB) and repeated failures are throttled. Tokens have 256
random bits, so a fast hash is enough and they need no throttling.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
from collections.abc import Callable

from openmessaging.model.errors import Code, ErrorKind, error

COST = 15
"""Logarithm of scrypt's n; with r = 8 and p = 3 a try takes about a quarter of a second and 32 MiB."""
_R, _P = 8, 3
_MARK = "oms"
MIN_PASSWORD = 8
"""Minimum password length in characters."""
FREE = 10
"""Failures allowed per account and address before throttling starts."""
FREE_PER_ADDRESS = 100
"""Failures allowed per address over all accounts; the address may be a proxy's."""
SECONDS = 3.0
"""Seconds after which one failure is forgotten."""
_ADDRESSES = 10_000


def hash_password(password: str, cost: int = COST) -> str:
    """A salted hash that `matches` understands."""
    salt = secrets.token_bytes(16)
    return f"scrypt${cost}${_R}${_P}${_text(salt)}${_text(_scrypt(password, salt, cost, _R, _P))}"


def matches(password: str, kept: str) -> bool:
    """Verify a password against a hash. A malformed hash takes just as long."""
    try:
        kind, cost, r, p, salt, expected = kept.split("$")
        if kind != "scrypt":
            raise ValueError(kind)
        found = _scrypt(password, base64.b64decode(salt), int(cost), int(r), int(p))
        return hmac.compare_digest(found, base64.b64decode(expected))
    except ValueError:
        _scrypt(password, b"\0" * 16, COST, _R, _P)
        return False


def generate_token() -> tuple[str, str, str]:
    """Generate a token; return its id, the token itself (shown once) and its hash."""
    number, secret = secrets.token_hex(4), secrets.token_urlsafe(32)
    token = f"{_MARK}_{number}_{secret}"
    return number, token, hash_token(token)


def hash_token(token: str) -> str:
    """Return the hash that is stored for a token."""
    return hashlib.sha256(token.encode()).hexdigest()


def token_id(key: str) -> str | None:
    """Return a token's id, or None if the key is not a token."""
    parts = key.split("_", 2)
    return parts[1] if len(parts) == 3 and parts[0] == _MARK and len(parts[1]) == 8 else None


def _scrypt(password: str, salt: bytes, cost: int, r: int, p: int) -> bytes:
    if not 10 <= cost <= 20 or not 1 <= r <= 32 or not 1 <= p <= 16:
        raise ValueError("parameters of scrypt")
    memory = 128 * (1 << cost) * r + (1 << 20) * p
    return hashlib.scrypt(password.encode(), salt=salt, n=1 << cost, r=r, p=p, maxmem=2 * memory, dklen=32)


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()


class SignInThrottle:
    """Throttles failed sign-ins. Failures expire over time; `clock` gives monotonic seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._until: dict[tuple[str, str | None], float] = {}
        """Per address and account, and per address, when all failures are forgotten."""

    def failed(self, address: str, account: str) -> None:
        """Record a failure."""
        now = self._clock()
        for key in ((address, account), (address, None)):
            self._until[key] = max(now, self._until.pop(key, now)) + SECONDS
        while len(self._until) > _ADDRESSES:
            del self._until[next(iter(self._until))]

    def check(self, address: str, account: str) -> None:
        """Raise OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`) after too many failures."""
        now = self._clock()
        of_account = self._until.get((address, account), 0.0) - FREE * SECONDS
        of_address = self._until.get((address, None), 0.0) - FREE_PER_ADDRESS * SECONDS
        wait = max(of_account, of_address) - now
        if wait > 0:
            step = f"Try again in {wait:.0f} s with a valid key"
            reason = "too many sign-ins from this address have failed"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step, kind=ErrorKind.LIMIT_REACHED)
