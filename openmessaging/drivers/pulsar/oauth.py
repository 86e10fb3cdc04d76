"""The OAuth 2.0 client credentials flow. pulsar-client has its own, but does not expose the tokens, which the admin API
needs too."""

from __future__ import annotations

import json
import ssl
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.system.files import path_of
from openmessaging.transport.http import HttpClient

_NAMES = ("issuer_url", "private_key", "client_id", "client_secret", "audience", "scope", "type")
"""The parameters, named as in Pulsar's clients."""
_TIMEOUT = 10.0
_RETRY_AFTER = 5.0
"""Seconds between attempts to renew a token that is still valid."""


class Tokens:
    """A thread-safe function that returns a valid token. It blocks while renewing the token, at half of its lifetime.

    Raises `Code.BAD_PARAMETER` for wrong parameters. A call raises `Code.UNAUTHORIZED` if the issuer refuses,
    `Code.SERVICE_NOT_AVAILABLE` if it is unavailable.
    """

    def __init__(self, given: object, authority: str | None, clock: Callable[[], float] = time.monotonic) -> None:
        parameters = _parameters(given)
        self._issuer = parameters["issuer_url"].rstrip("/")
        self._form = {name: parameters[name] for name in _NAMES[2:6] if parameters.get(name)}
        tls = ssl.create_default_context()
        if authority:
            tls.load_verify_locations(authority)
        self._client = HttpClient(_TIMEOUT, tls, max_bytes=1 << 20)
        self._clock = clock
        self._lock = threading.Lock()
        self._token = ""
        self._renew_at = self._ends_at = float("-inf")

    def __call__(self) -> str:
        """Return the token."""
        with self._lock:
            now = self._clock()
            if now >= self._renew_at:
                try:
                    self._token, life = self._fetch()
                    self._renew_at, self._ends_at = now + life / 2, now + life
                except OMSRuntimeException:
                    if now >= self._ends_at:
                        raise
                    self._renew_at = min(now + _RETRY_AFTER, self._ends_at)
            return self._token

    def _fetch(self) -> tuple[str, float]:
        try:
            endpoint = self._ask(f"{self._issuer}/.well-known/openid-configuration", None)["token_endpoint"]
            answer = self._ask(endpoint, urlencode({"grant_type": "client_credentials", **self._form}).encode())
            return str(answer["access_token"]), float(answer.get("expires_in") or 600)
        except OMSRuntimeException:
            raise
        except (OSError, KeyError, TypeError, ValueError) as failure:
            reason = f"{self._issuer} gives no token: {type(failure).__name__}: {failure}"  # a repr may hold the secret
            step = "Check issuer_url in the attribute OAUTH2"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step) from failure

    def _ask(self, url: str, form: bytes | None) -> Any:
        parts = urlsplit(url)
        if parts.scheme != "https" and not (parts.scheme == "http" and is_loopback(parts.hostname or "")):
            raise bad_argument(f"OAUTH2: {url} is without TLS", next_step="Give an https:// URL", field="OAUTH2")
        method, kind = ("GET", "") if form is None else ("POST", "application/x-www-form-urlencoded")
        status, body, _ = self._client.request(method, url, form, content_type=kind)
        if status >= 300:
            reason = f"{self._issuer} gives no token: {status} {body[:200].decode(errors='replace')}"
            step = "Check the attribute OAUTH2"
            raise error(Code.UNAUTHORIZED if status < 500 else Code.SERVICE_NOT_AVAILABLE, reason, next_step=step)
        return json.loads(body)


def _parameters(given: object) -> dict[str, str]:
    """The parameters, with those of the key file that `private_key` names."""
    step = "Give a dict with issuer_url, and private_key or client_id and client_secret; audience and scope if needed"
    if not isinstance(given, Mapping):
        raise bad_argument("OAUTH2 is not a dict", next_step=step, field="OAUTH2")
    if unknown := [name for name in given if name not in _NAMES]:
        raise bad_argument(f"OAUTH2 has no parameter {unknown[0]!r}", next_step=step, field="OAUTH2")
    found = dict(given)
    if file := path_of(str(found.get("private_key", ""))):
        try:
            found = {**json.loads(Path(file).read_bytes()), **found}
        except (OSError, TypeError, ValueError) as failure:
            reason = f"OAUTH2: private_key is not a readable JSON file: {type(failure).__name__}"
            raise bad_argument(reason, next_step=step, field="OAUTH2") from None
    if missing := [name for name in ("issuer_url", "client_id", "client_secret") if not found.get(name)]:
        raise bad_argument(f"OAUTH2 lacks {missing[0]}", next_step=step, field="OAUTH2")
    return {name: str(value) for name, value in found.items() if value is not None}
