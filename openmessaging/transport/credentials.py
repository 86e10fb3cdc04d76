"""Client credentials and TLS settings, read from the access point's attributes.

| attribute | meaning |
|---|---|
| `ACCOUNT_KEY` | password, token or JWT; or a function without arguments that gives it, called for each connection |
| `TLS` | True for the system's authorities, or an `ssl.SSLContext` |
| `TLS_AUTHORITY` | a PEM file of the authorities that sign servers' certificates, in place of the system's |
| `TLS_CERTIFICATE`, `TLS_KEY` | the client's own certificate and key, PEM files |
| `ALLOW_CLEARTEXT` | True: a key may go to another machine without TLS |
"""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.passwords import revealed
from openmessaging.transport.reloading import ReloadingContext

_FILES = ("TLS_AUTHORITY", "TLS_CERTIFICATE", "TLS_KEY")
ATTRIBUTES = ("ACCOUNT_KEY", "TLS", *_FILES, "ALLOW_CLEARTEXT")


def key_of(attributes: Mapping[str, Any]) -> Callable[[], str]:
    """Return a function that gives the account's key, or an empty string. Call it for each connection.

    That raises OMSRuntimeException 1503 if the function in ACCOUNT_KEY fails, and 1418 if it is async.
    """
    given = attributes.get("ACCOUNT_KEY") or ""

    def key() -> str:
        with _translating_failures():
            value = given() if callable(given) else given
        if not isinstance(value, Awaitable):
            return _as_text(value)

        if isinstance(value, Coroutine):
            value.close()
        step = "Give a plain function that returns the key"
        raise bad_argument("this driver cannot await the function in ACCOUNT_KEY", next_step=step, field="ACCOUNT_KEY")

    return key


def async_key_of(attributes: Mapping[str, Any]) -> Callable[[], Awaitable[str]]:
    """Return a function like that of `key_of` for a driver that can await it, so that ACCOUNT_KEY may be async."""
    given = attributes.get("ACCOUNT_KEY") or ""

    async def key() -> str:
        with _translating_failures():
            value = given() if callable(given) else given
            if isinstance(value, Awaitable):
                value = await value
        return _as_text(value)

    return key


@contextmanager
def _translating_failures() -> Iterator[None]:
    """Turn an exception of the user's function into a retryable error, so that drivers treat it as an outage."""
    try:
        yield
    except OMSRuntimeException:
        raise
    except Exception as cause:
        reason = f"the function in ACCOUNT_KEY raised {type(cause).__name__}"  # Its text may hold a secret.
        raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="Check the service that issues the token") from cause


def _as_text(key: object) -> str:
    value = revealed(key)
    return value.decode() if isinstance(value, bytes) else str(value)


def bearer(token: str) -> str:
    """Return the Authorization header for a token, without the line end that a file leaves; empty for no token.

    Raises OMSRuntimeException 1418 for a token that no header can hold. HTTP libraries would print it in their error.
    """
    token = token.strip()
    if not (token.isascii() and token.isprintable()):
        step = "Check how it was copied: a token is one line of ASCII"
        raise bad_argument("the token has a character that HTTP does not allow", next_step=step, field="ACCOUNT_KEY")
    return token and f"Bearer {token}"


def wants_tls(attributes: Mapping[str, Any]) -> bool:
    """Whether the attributes enable TLS."""
    return str(attributes.get("TLS") or "no").lower() not in ("0", "false", "no") or any(map(attributes.get, _FILES))


def tls_of(attributes: Mapping[str, Any], *, always: bool = False) -> ssl.SSLContext | None:
    """Build the TLS context. Returns None if the attributes do not enable TLS and `always` is false.

    Raises OMSRuntimeException 1418 for files that cannot be read.
    """
    given = attributes.get("TLS")
    if isinstance(given, ssl.SSLContext):
        return given
    files = [str(attributes.get(name) or "") for name in _FILES]
    if not (always or wants_tls(attributes)):
        return None
    authority, certificate, key = files
    try:
        context = ssl.create_default_context(cafile=authority or None)
        if certificate:
            context.load_cert_chain(certificate, key or None)
    except (OSError, ssl.SSLError) as failure:
        reason = getattr(failure, "strerror", None) or str(failure)
        text = f"TLS: {', '.join(filter(None, files))}: {reason}"
        raise bad_argument(text, next_step="Give PEM files", field="TLS") from failure
    return context


def tls_source(attributes: Mapping[str, Any], *, always: bool = False) -> Callable[[], ssl.SSLContext] | None:
    """Like `tls_of`, but return a function to call for each connection, which reads changed files again."""
    if not (always or wants_tls(attributes)):
        return None

    def read() -> ssl.SSLContext:
        context = tls_of(attributes, always=True)
        assert context is not None
        return context

    return ReloadingContext([str(attributes.get(name) or "") for name in _FILES], read)


def check_cleartext(hosts: Iterable[str], tls: object, attributes: Mapping[str, Any]) -> None:
    """Raise OMSRuntimeException 1418 if the key would be sent to another machine unencrypted."""
    if tls or not attributes.get("ACCOUNT_KEY") or attributes.get("ALLOW_CLEARTEXT"):
        return
    for host in hosts:
        if not is_loopback(host):
            step = "Set the attribute TLS (and TLS_AUTHORITY); or ALLOW_CLEARTEXT, if the network is trusted"
            raise bad_argument(f"the account's key would go to {host} without TLS", next_step=step, field="TLS")
