"""Access to a cluster through the Pulsar client and the HTTP admin API."""

from __future__ import annotations

import asyncio
import atexit
import json
import logging
import os
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import msgspec
import pulsar

from openmessaging.drivers.pulsar.failures import CHECK_SETTINGS, MOVING, TRANSIENT, refused, translate_error
from openmessaging.drivers.retries import Outage, Retries
from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.system.attempts import Attempts
from openmessaging.system.fork import at_fork
from openmessaging.system.threads import in_thread, start, submit
from openmessaging.transport.credentials import bearer
from openmessaging.transport.http import HttpClient, RequestFailed

logger = logging.getLogger("openmessaging")

CONNECT_TIMEOUT = 10.0
REPLY_TIMEOUT = 10.0
"""The timeout of admin requests and client operations, in seconds."""
FAILOVER_TIMEOUT = 45.0
"""Seconds for which a call waits for a topic's new owner. By default, a dead broker keeps its topics for 30."""
_MAX_CONCURRENT = 8
"""The limit of concurrent blocking calls of each kind."""
_LONGEST_CALL = CONNECT_TIMEOUT + REPLY_TIMEOUT
"""Seconds to wait for running client calls at shutdown or exit. They cannot be cancelled."""


class Address(msgspec.Struct, frozen=True):
    """A cluster's addresses and the credentials."""

    brokers: str
    """Hosts with ports, separated by commas."""
    admin: str
    """URLs without a slash at the end, separated by commas."""
    tenant: str
    key: Callable[[], str]
    tls: ssl.SSLContext | None = None
    authority: str | None = None
    certificate: str | None = None
    private_key: str | None = None
    allows_cleartext: bool = False
    verification: str = "full"

    def token(self) -> str:
        """The current token, without the line end that one from a file has.

        Raises `Code.BAD_PARAMETER` if a header cannot hold it.
        """
        token = self.key().strip()
        if not (token.isascii() and token.isprintable()):
            reason = "the token has a line break, or another character that is not printable ASCII"
            raise bad_argument(reason, next_step="Give the token alone, on one line", field="ACCOUNT_KEY")
        return token


class Typed(msgspec.Struct, frozen=True):
    """The JSON body of a request, with a content type of its own."""

    content_type: str
    body: Any


class _NotNow(Exception):
    """A transient failure of an admin request. `failure` is the error to raise if the retries run out."""

    def __init__(self, failure: OMSRuntimeException) -> None:
        super().__init__(failure)
        self.failure = failure


class Connection:
    """A Pulsar client whose blocking calls run in threads. `arguments` override those of `pulsar.Client`."""

    def __init__(self, address: Address, arguments: Mapping[str, Any] | None = None) -> None:
        self.address = address
        self.retries: Retries | None = None
        """How long a call is retried while a broker is unavailable. With None, as while connecting, it is not."""
        self._calls, self._requests = asyncio.Semaphore(_MAX_CONCURRENT), asyncio.Semaphore(_MAX_CONCURRENT)
        self._closed = False
        authentication = None
        if address.token():
            authentication = pulsar.AuthenticationToken(partial(_token, address.token))
        elif address.certificate:
            authentication = pulsar.AuthenticationTLS(address.certificate, address.private_key)
        own = {
            "authentication": authentication,
            "operation_timeout_seconds": int(REPLY_TIMEOUT),
            "connection_timeout_ms": int(CONNECT_TIMEOUT * 1000),
            "tls_trust_certs_file_path": address.authority,
            "tls_certificate_file_path": address.certificate,
            "tls_private_key_file_path": address.private_key,
            "tls_validate_hostname": address.verification == "full",
            "tls_allow_insecure_connection": address.verification == "none",
            "logger": pulsar.FileLogger(pulsar.LoggerLevel.Error, os.devnull),
        }
        try:
            url = f"pulsar{'+ssl' if address.tls else ''}://{address.brokers}"
            self.client = pulsar.Client(url, **{**own, **(arguments or {})})
        except (TypeError, ValueError) as failure:
            raise bad_argument(f"pulsar-client: {failure}", next_step=CHECK_SETTINGS) from failure

    async def call[T](self, function: Callable[..., T], *arguments: Any, **options: Any) -> T:
        """Run an idempotent client call in a thread. It is repeated while its topic has no owner, and after a seek,
        when the broker does not know the consumer until it reconnects. Raises OMSRuntimeException."""
        outage = self._begin_retries()
        seeking = Attempts(REPLY_TIMEOUT)
        while True:
            try:
                async with self._calls:
                    return await in_thread(self._counted, partial(function, *arguments, **options))
            except (TypeError, ValueError) as failure:
                raise bad_argument(f"pulsar-client: {failure}", next_step=CHECK_SETTINGS) from failure
            except pulsar.PulsarException as failure:
                name = type(failure).__name__
                is_seeking = name == "BrokerMetadataError" and seeking.left > 0
                if self._closed or not (is_seeking or name in MOVING):
                    raise translate_error(failure) from failure
                await outage.wait(translate_error(failure))

    def _begin_retries(self) -> Outage:
        return Retries("pulsar").begin(0.0) if self.retries is None else self.retries.begin()

    async def release(self, handle: Any) -> None:
        """Close a producer, consumer or reader, whether or not its broker answers."""
        with suppress(pulsar.PulsarException):
            await in_thread(self._counted, handle.close)
        with suppress(ValueError):  # the client would keep it for ever
            getattr(self.client, "_consumers", []).remove(handle)

    async def admin(self, method: str, path: str, body: Any = None) -> Any:
        """Call the admin API and return its JSON, or None for an empty response.

        Raises `Code.DESTINATION_NOT_FOUND` for "not found", `Code.DESTINATION_ALREADY_EXISTS` for "already exists".
        """
        outage = self._begin_retries()
        failed = 0
        while True:
            asked = self.address
            try:
                async with self._requests:
                    return await in_thread(self._admin, method, path, body)
            except _NotNow as busy:
                if self._closed:
                    raise busy.failure from None
                await outage.wait(busy.failure)
            except OMSRuntimeException as failure:
                first, *others = asked.admin.split(",")
                # A broker that takes over many topics at once answers late.
                slow = isinstance(failure.__cause__, TimeoutError) and outage.left and not self._closed
                if failure.code != Code.SERVICE_NOT_AVAILABLE or (failed >= len(others) and not slow):
                    raise
                failed += 1
                if self.address is asked:
                    self.address = msgspec.structs.replace(asked, admin=",".join([*others, first]))
                if outage.left:  # Each address is tried once even after the deadline.
                    await outage.wait(failure)

    async def find(self, path: str, *absent: Code) -> Any:
        """GET a path of the admin API; None if it is not found, or the error has one of the codes `absent`."""
        try:
            return await self.admin("GET", path)
        except OMSRuntimeException as failure:
            if failure.code not in (Code.DESTINATION_NOT_FOUND, *absent):
                raise
            return None

    def _admin(self, method: str, path: str, body: Any) -> Any:
        """Send a request, and follow it to the topic's owner."""
        address = self.address
        url, key = f"{address.admin.partition(',')[0]}/admin/v2/{path}", address.token()
        data, kind = None, ""
        if body is not None:
            typed = body if isinstance(body, Typed) else Typed("application/json", body)
            data, kind = json.dumps(typed.body).encode(), typed.content_type
        brokers = partial(check_redirect, may_leave=address.allows_cleartext or not key)
        client = HttpClient(REPLY_TIMEOUT, address.tls, trusts=brokers)
        step = "Check the attribute admin, and that the admin API of every broker can be reached"
        try:
            status, text, location = client.request(method, url, data, content_type=kind, authorization=bearer(key))
        except RequestFailed as cause:
            failure = error(
                Code.SERVICE_NOT_AVAILABLE, f"{cause.url.partition('/admin/v2/')[0]}: {cause}", next_step=step
            )
            if cause.url == url:
                raise failure from cause.__cause__
            raise _NotNow(failure) from None
        if location:
            step = "Check the brokers' log"
            raise _NotNow(error(Code.SERVICE_NOT_AVAILABLE, f"no broker owns {path}", next_step=step))
        if status >= 300:
            failure = refused(status, text.decode(errors="replace"))
            if status in (502, 503, 504) or TRANSIENT.search(text):
                raise _NotNow(failure) from None
            raise failure
        try:
            return json.loads(text) if text else None
        except ValueError as cause:
            reason = f"{url.partition('/admin/v2/')[0]}: {cause}"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step) from cause

    async def close(self) -> None:
        """Disconnect, once the running calls have returned. During an outage, that goes on in the background."""
        self._closed = True
        await asyncio.wait([submit(start, self._shut_down)], timeout=1.0)

    def _shut_down(self) -> None:
        _wait_while(lambda: self in _running)  # a call that the shutdown overtakes never returns
        self.client.shutdown()

    def _counted[T](self, call: Callable[[], T]) -> T:
        _running.append(self)
        try:
            if self._closed:
                raise pulsar.AlreadyClosed
            return call()
        finally:
            _running.remove(self)


def _wait_while(condition: Callable[[], object]) -> None:
    attempts = Attempts(_LONGEST_CALL, first=0.001, longest=0.01)
    while condition() and attempts.pause_thread():
        pass


_running: list[Connection] = []
"""One entry per running client call. A call that is still running when Python exits aborts the process."""
atexit.register(_wait_while, lambda: _running)
at_fork(after_in_child=_running.clear)


def _token(key: Callable[[], str]) -> str:
    """Return the token to the client's own thread, which cannot handle an exception. On failure return an empty one,
    which the broker refuses."""
    try:
        return key()
    except Exception as failure:
        logger.warning("no token for Pulsar: %s", failure)
        return ""


def check_redirect(url: str, location: str, *, may_leave: bool) -> None:
    """Check that an admin request and its token may follow a redirect. `may_leave`: whether the request may leave
    this machine without TLS.

    Any host may be a broker: most accounts cannot list them. Raises `Code.BAD_PARAMETER` for a target that is not an
    admin API, such as a login page, or that is less protected than `url`.
    """
    origin, target = urlsplit(url), urlsplit(location)
    step = "Give every broker a webServicePortTls, or name a Pulsar proxy in the attribute admin"
    if target.scheme not in ("http", "https") or "/admin/v2/" not in target.path:
        why, step = "which is not a broker's admin API", "Name the brokers or a Pulsar proxy in the attribute admin"
    elif target.scheme == "http" and origin.scheme == "https":
        why = "which is without TLS"
    elif (
        target.scheme == "http"
        and not may_leave
        and is_loopback(origin.hostname or "")
        and not is_loopback(target.hostname or "")
    ):
        why, step = "where the token would go without TLS", "Use TLS; or set ALLOW_CLEARTEXT, if the network is trusted"
    else:
        return
    raise bad_argument(f"the admin API redirects to {target.scheme}://{target.hostname}, {why}", next_step=step)
