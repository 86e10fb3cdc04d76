"""Authentication with JWTs from an OpenID Connect provider.

Signature, issuer, audience and expiry are verified, and claims are mapped to a user and roles. The provider's public
keys come from a file or URL. They are cached, and refreshed when stale or when a token names an unknown key (key
rotation), at most once every few seconds.
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
import urllib.parse
from collections.abc import Callable
from typing import Any

from openmessaging.endpoint.security.config import SecurityConfig
from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error

logger = logging.getLogger("openmessaging.server")
ALGORITHMS = {
    "RSA": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "EC": ("ES256", "ES384", "ES512"),
    "OKP": ("EdDSA",),
}
"""Accepted algorithms by key type. Symmetric ones are excluded, so a public key cannot act as a shared secret."""
LEEWAY = 30
"""Seconds by which the provider's clock may differ."""
LIFETIME = 300.0
"""Seconds for which keys are cached."""
PAUSE = 10.0
"""Minimum seconds between refreshes."""
_MAX_TOKEN = 16 << 10
_MAX_ANSWER = 1 << 20


class Issuer:
    """Verifies the tokens of one issuer.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if PyJWT is not installed or a remote URL is not https.
    """

    def __init__(self, config: SecurityConfig, clock: Callable[[], float] = time.monotonic) -> None:
        try:
            import jwt
        except ImportError as cause:
            step = 'Install it: pip install "openmessaging[jwt]"'
            raise bad_argument("jwt_issuer is set, and PyJWT is not installed", next_step=step) from cause
        self._jwt = jwt
        self._config = config
        self._clock = clock
        self._keys: dict[str, dict[str, Any]] = {}
        self._fetched_at = float("-inf")
        self._lock = asyncio.Lock()
        for url in (config.jwt_keys, "" if config.jwt_keys else config.jwt_issuer):
            _check_url(url)

    def looks_like(self, key: str) -> bool:
        """Whether a key looks like a JWT rather than a password."""
        try:
            return key.count(".") == 2 and "alg" in self._jwt.get_unverified_header(key)
        except self._jwt.PyJWTError:
            return False

    async def claims(self, token: str) -> dict[str, Any]:
        """Verify a token and return its claims.

        Raises OMSSecurityException (`Code.UNAUTHORIZED`) if it is not valid.
        """
        if len(token) > _MAX_TOKEN:
            raise error(Code.UNAUTHORIZED, "the JWT is too long")
        jwt, config = self._jwt, self._config
        header = jwt.get_unverified_header(token)
        key = await self._key(str(header.get("kid", "")))
        algorithm = str(header.get("alg"))
        if algorithm not in ALGORITHMS.get(str(key.get("kty")), ()) or key.get("alg", algorithm) != algorithm:
            raise error(Code.UNAUTHORIZED, f"the JWT's algorithm {algorithm} is not accepted for its key")
        try:
            found: dict[str, Any] = jwt.decode(
                token,
                jwt.PyJWK(key, algorithm),
                [algorithm],
                issuer=config.jwt_issuer,
                audience=config.jwt_audience,
                leeway=LEEWAY,
                options={"require": ["exp", "iss", "aud", config.jwt_user]},
            )
        except jwt.PyJWTError as cause:
            raise error(Code.UNAUTHORIZED, f"invalid JWT: {cause}") from cause
        return found

    def user_of(self, claims: dict[str, Any]) -> str:
        """Return the user name in the claims.

        Raises OMSSecurityException (`Code.UNAUTHORIZED`) if it is not a valid name.
        """
        name = claims[self._config.jwt_user]
        if not isinstance(name, str) or not name.isprintable() or not 0 < len(name) <= 255:
            raise error(Code.UNAUTHORIZED, f"the JWT's claim {self._config.jwt_user} is not a valid name")
        return name

    def roles_of(self, claims: dict[str, Any]) -> list[str]:
        """Map claims to role names."""
        found: Any = claims
        for part in self._config.jwt_roles.split("."):
            found = found.get(part) if isinstance(found, dict) else None
        names = found.split() if isinstance(found, str) else found if isinstance(found, list) else []
        known = self._config.jwt_role_names
        return sorted({known[name] for name in names if isinstance(name, str) and name in known})

    async def _key(self, kid: str) -> dict[str, Any]:
        async with self._lock:
            age = self._clock() - self._fetched_at
            if age > LIFETIME or (self._find(kid) is None and age > PAUSE):
                self._fetched_at = self._clock()
                try:
                    self._keys = await asyncio.to_thread(self._read)
                except (OSError, ValueError, KeyError, TypeError, AttributeError, OMSRuntimeException) as failure:
                    logger.error("the keys of %s cannot be read: %r", self._config.jwt_issuer, failure)
            found = self._find(kid)
        if found is None:
            raise error(Code.UNAUTHORIZED, f"the JWT names the key {kid!r}, which the issuer does not have")
        return found

    def _find(self, kid: str) -> dict[str, Any] | None:
        """Find a key by id. An empty id matches if there is only one key."""
        return next(iter(self._keys.values())) if not kid and len(self._keys) == 1 else self._keys.get(kid)

    def _read(self) -> dict[str, dict[str, Any]]:
        where = self._config.jwt_keys
        if not where:
            base = self._config.jwt_issuer.rstrip("/")
            where = json.loads(_get(f"{base}/.well-known/openid-configuration"))["jwks_uri"]
        if where.startswith(("https://", "http://")):
            data = _get(where)
        else:
            with open(where, "rb") as file:
                data = file.read(_MAX_ANSWER)
        keys = json.loads(data)["keys"]
        return {str(each.get("kid", "")): each for each in keys if each.get("use", "sig") == "sig"}


def _get(url: str) -> bytes:
    from openmessaging.transport.http import HttpClient  # importing urllib.request would slow every node's start

    _check_url(url)
    client = HttpClient(timeout=5.0, max_bytes=_MAX_ANSWER, max_redirects=0)  # keys come only from the stated URL
    status, body, _ = client.request("GET", url)
    if status >= 300:
        raise OSError(f"{url} answers {status}")
    return body


def _check_url(url: str) -> None:
    """Raise OMSRuntimeException (`Code.BAD_PARAMETER`) for plain HTTP to another machine, where keys could be replaced
    in transit."""
    parts = urllib.parse.urlsplit(url)
    if parts.scheme == "http" and not is_loopback(parts.hostname or ""):
        raise bad_argument(f"{url}: keys are fetched only over https", next_step="Write https, or name a file")
