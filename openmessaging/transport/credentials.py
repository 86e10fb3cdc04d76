"""Client credentials and TLS settings, read from the access point's attributes.

| attribute | meaning |
|---|---|
| `ACCOUNT_KEY` | password, token or JWT; or a function without arguments that gives it, called for each connection |
| `TLS` | True for the system's authorities, or an `ssl.SSLContext` |
| `TLS_AUTHORITY` | a PEM file of the authorities that sign servers' certificates, in place of the system's |
| `TLS_CERTIFICATE`, `TLS_KEY` | the client's own certificate and key, PEM files |
| `TLS_VERIFY` | False: accept any certificate; `authority`: accept one that names another host |
| `ALLOW_CLEARTEXT` | whether a key may go to another machine without TLS; by default, only in a private network |
"""

from __future__ import annotations

import ipaddress
import logging
import ssl
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from typing import Any, Literal

from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.passwords import revealed
from openmessaging.transport.reloading import DelegatingContext, ReloadingContext

logger = logging.getLogger("openmessaging")

_FILES = ("TLS_AUTHORITY", "TLS_CERTIFICATE", "TLS_KEY")
ATTRIBUTES = ("ACCOUNT_KEY", "TLS", *_FILES, "TLS_VERIFY", "ALLOW_CLEARTEXT")
_NO = ("0", "false", "no", "off")
_PRIVATE_NETWORKS = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")
_PRIVATE_DOMAINS = (".internal", ".local", ".localhost", ".svc", ".home.arpa")


def key_of(attributes: Mapping[str, Any]) -> Callable[[], str]:
    """Return a function that gives the account's key, or an empty string. Call it for each connection.

    That raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`) if the function in ACCOUNT_KEY fails, and
    `Code.BAD_PARAMETER` if it is async.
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

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a token that no header can hold. HTTP libraries would print it
    in their error.
    """
    token = token.strip()
    if not (token.isascii() and token.isprintable()):
        step = "Check how it was copied: a token is one line of ASCII"
        raise bad_argument("the token has a character that HTTP does not allow", next_step=step, field="ACCOUNT_KEY")
    return token and f"Bearer {token}"


def wants_tls(attributes: Mapping[str, Any]) -> bool:
    """Whether the attributes enable TLS."""
    return str(attributes.get("TLS") or "no").lower() not in ("0", "false", "no") or any(map(attributes.get, _FILES))


def verification_of(attributes: Mapping[str, Any]) -> Literal["full", "authority", "none"]:
    """Return how much of a server's certificate TLS_VERIFY wants checked.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
    """
    given = attributes.get("TLS_VERIFY")
    word = str(given).lower()
    if given is None or word in ("1", "true", "yes", "on"):
        return "full"
    if word == "authority":
        return "authority"
    if word in _NO:
        return "none"
    raise bad_argument(f"TLS_VERIFY: {given!r}", next_step="Give true, false or authority", field="TLS_VERIFY")


def tls_of(attributes: Mapping[str, Any], *, always: bool = False) -> ssl.SSLContext | None:
    """Build the TLS context. Returns None if the attributes do not enable TLS and `always` is false.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for files that cannot be read.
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

    verification = verification_of(attributes)
    context.check_hostname = verification == "full"
    if verification == "none":
        context.verify_mode = ssl.CERT_NONE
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


def rotating_tls_of(attributes: Mapping[str, Any]) -> ssl.SSLContext | None:
    """Like `tls_of`, but the context reads changed files again. It is for libraries that keep one to reconnect with."""
    if isinstance(given := attributes.get("TLS"), ssl.SSLContext):
        return given

    source = tls_source(attributes)
    return DelegatingContext.of(source) if source else None


def check_cleartext(hosts: Iterable[str], tls: object, attributes: Mapping[str, Any], *, strict: bool = False) -> None:
    """Raise OMSRuntimeException (`Code.BAD_PARAMETER`) if the key would be sent unencrypted where `allows_cleartext`
    forbids that."""
    if tls or not attributes.get("ACCOUNT_KEY"):
        return
    for host in hosts:
        if not allows_cleartext(host, attributes, strict=strict):
            step = "Set TLS=true, in the URL's options or the attributes; or ALLOW_CLEARTEXT=true, to accept the risk"
            raise bad_argument(f"the account's key would go to {host} without TLS", next_step=step, field="TLS")
        if is_trusted_by_default(host, attributes):
            warn_of_cleartext(host)


def is_trusted_by_default(host: str, attributes: Mapping[str, Any]) -> bool:
    """Return whether a key may go to a host without TLS only because the host looks private."""
    return allows_cleartext(host, attributes) and not allows_cleartext(host, attributes, strict=True)


@cache
def warn_of_cleartext(host: str) -> None:
    """Log, once for each host, that nothing requires TLS for its key."""
    logger.warning("the key for %s may travel without TLS. Turn TLS on, or add ALLOW_CLEARTEXT=true to the URL", host)


def allows_cleartext(host: str, attributes: Mapping[str, Any], *, strict: bool = False) -> bool:
    """Return whether a key may go to a host without TLS.

    ALLOW_CLEARTEXT decides for other machines. Without it, a private host is allowed, because platforms run brokers
    there without TLS. `strict` drops that exception, as `spec/client.md` demands for our own servers.
    """
    if is_loopback(host):
        return True

    given = attributes.get("ALLOW_CLEARTEXT")
    if given not in (None, ""):
        return str(given).lower() not in _NO
    return not strict and _is_private(host)


def _is_private(host: str) -> bool:
    """Return whether a name or address belongs to a private network, judging by its text alone."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        is_service_name = "." not in host and host[:1].isalpha()  # A number may stand for any address.
        return is_service_name or host.lower().rstrip(".").endswith(_PRIVATE_DOMAINS)
    return any(address in ipaddress.ip_network(network) for network in _PRIVATE_NETWORKS)
