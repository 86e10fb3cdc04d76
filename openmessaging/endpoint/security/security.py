"""Authenticates clients and gives them drivers that enforce their permissions.

Without users, every client on this machine is `local` and has full, unchecked access. Once a server has seen a users
file it never returns to that mode.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import os
import secrets
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any
from weakref import WeakSet

from openmessaging.endpoint.security.audit import Audit
from openmessaging.endpoint.security.config import SecurityConfig, TlsConfig
from openmessaging.endpoint.security.grants import Action, Grant, allowed
from openmessaging.endpoint.security.guard import Guard, OpenResources, forbidden
from openmessaging.endpoint.security.identity import Credentials, Disconnect, Identity
from openmessaging.endpoint.security.issuer import LEEWAY, Issuer
from openmessaging.endpoint.security.passwords import SignInThrottle, matches, token_id
from openmessaging.endpoint.security.quotas import Usage
from openmessaging.endpoint.security.tls import Authorities, Tls, expiries
from openmessaging.endpoint.security.users import User, Users, read_users
from openmessaging.model.access_point import is_loopback
from openmessaging.model.driver.backup import USERS_FILE
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.queue_content import Content, content_of
from openmessaging.transport.reloading import stamp

logger = logging.getLogger("openmessaging.server")
_CACHE_SIZE = 10_000
"""Maximum number of cached credentials."""
_HASHING = 2
"""Maximum concurrent password checks. Each takes 32 MiB and a core."""
WATCH_SECONDS = 1.0
"""Interval between checks for changed files and expired identities."""


class Security:
    """A server's authentication and authorization state. Use it from one event loop.

    Args:
        path: the users file; None if there cannot be one.
        config: the section `[security]`.
        now_ms: the wall clock, in ms.
    """

    def __init__(
        self,
        path: str | None = None,
        config: SecurityConfig | None = None,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        self.config = config or SecurityConfig()
        self.path = self.config.users or path
        self._now_ms = now_ms
        self.audit = Audit(self.config.audit or None, now_ms)
        self._open_resources = OpenResources()
        self._identities: WeakSet[Identity] = WeakSet()
        self._known: dict[bytes, Identity] = {}
        self.stored_bytes: Callable[[Callable[[str], bool]], int] | None = None
        """Returns the bytes stored in queues whose names match. If None, storage quotas cannot be enforced."""
        self._usages: dict[str, Usage] = {}
        self._throttle = SignInThrottle(time.monotonic)
        self._secret = secrets.token_bytes(32)
        self._hashing = asyncio.Semaphore(_HASHING)
        self._tls: list[Tls | Authorities] = []
        self._measuring = asyncio.Lock()
        self._issuer = Issuer(self.config) if self.config.jwt_issuer else None
        self._seen = stamp(self.path) if self.path is not None else None
        self._users = read_users(self.path) if self.path is not None else None

    @classmethod
    def of_store(cls, directory: str | None, config: SecurityConfig | None = None) -> Security:
        """Create an instance for the store in `directory`, or for an in-memory store if that is None."""
        return cls(os.path.join(directory, USERS_FILE) if directory is not None else None, config)

    # ---- configuration -----------------------------------------------------------------------------------------------

    @property
    def active(self) -> bool:
        """Whether clients must authenticate, because there are users or a JWT issuer."""
        return self._users is not None or bool(self.config.jwt_issuer)

    @property
    def users(self) -> Users:
        """The current users and roles. Do not modify them."""
        return self._users or Users()

    @property
    def usages(self) -> Mapping[str, Usage]:
        """The quotas, their use and their refusals, for each user who has signed in since the server started."""
        return self._usages

    def check_listen(self, host: str, tls: TlsConfig | None = None) -> None:
        """Check that the server may listen on `host`. A non-loopback address requires users and TLS.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) with the next step.
        """
        if is_loopback(host):
            return
        if not self.active:
            where = f" --users {self.path}" if self.path else ""
            step = f"Make one first: oms user add NAME --role admin{where}; or listen on 127.0.0.1"
            raise bad_argument(f"{host} can be reached from other machines, and there are no users", next_step=step)
        if (tls is None or not tls.certificate) and not self.config.allow_cleartext:
            step = "Set certificate and key in [tls]; or allow_cleartext in [security], where a proxy has TLS"
            raise bad_argument(f"{host} can be reached from other machines, and there is no TLS", next_step=step)

    def tls(self, config: TlsConfig, alpn: Sequence[str] = ()) -> ssl.SSLContext | None:
        """Return a listener's TLS context, which reloads changed certificates, or None without a certificate.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for files that cannot be read.
        """
        if not config.certificate:
            return None
        tls = Tls(config, alpn)
        self._tls.append(tls)
        return tls.context

    def authorities(self, path: str) -> Callable[[], ssl.SSLContext]:
        """Return what gives the context for each dial of another node. Raises as `Authorities`."""
        found = Authorities(path)
        self._tls.append(found)
        return lambda: found.newest

    def expiries(self) -> dict[str, float]:
        """Return when the `certificate`, `authority` and `client_authority` in use expire, in seconds since 1970."""
        return expiries({option: found for tls in self._tls for option, found in tls.in_use.items()})

    # ---- authentication ----------------------------------------------------------------------------------------------

    async def authenticate(self, credentials: Credentials) -> Identity:
        """Verify credentials and return the client's identity.

        Raises OMSSecurityException (`Code.UNAUTHORIZED`), with the same text whatever was wrong, or
        `Code.SERVICE_NOT_AVAILABLE` while the client's address is throttled.
        """
        identity = self._recognise(credentials)
        if identity is None:
            try:
                identity = await self._checked(credentials)
            except OMSRuntimeException as failure:
                raise self._reject(credentials, failure) from None
            self._remember(credentials, identity)
        await self.measure_first(identity)
        return identity

    def recognise(self, credentials: Credentials) -> Identity | None:
        """Authenticate without waiting. Returns None if that takes `authenticate`: for a password or JWT that is not
        cached yet, or a user whose stored bytes have yet to be measured."""
        identity = self._recognise(credentials)
        return None if identity is None or self._is_unmeasured(identity.usage) else identity

    def _recognise(self, credentials: Credentials) -> Identity | None:
        if not self.active:
            if credentials.local:
                return Identity("local", "local", peer=credentials.peer, everything=True)
            raise self._reject(credentials, error(Code.UNAUTHORIZED, "there are no users yet"))
        known = self._known.get(self._digest(credentials))
        if known is not None and known.ended is None and not self._expired(known):
            return known
        try:
            identity = self._authenticate_fast(credentials)
        except OMSRuntimeException as failure:
            raise self._reject(credentials, failure) from None
        if identity is not None:
            self._remember(credentials, identity)
        return identity

    def _authenticate_fast(self, credentials: Credentials) -> Identity | None:
        key = credentials.key
        if not key:
            if credentials.subject:
                name, user = self.users.by_subject(credentials.subject, credentials.account)
                return self._identity(name, user, "certificate", credentials, proof=credentials.subject)
            if not credentials.peer:  # a private Unix socket: the client could read the store directly anyway
                return Identity("local", "local", everything=True)
            raise error(Code.UNAUTHORIZED, "no account and key")
        if not (credentials.secure or credentials.local or self.config.allow_cleartext):
            raise error(
                Code.UNAUTHORIZED,
                "a key was sent without TLS",
                next_step="Use TLS, and rotate that key, because others may have read it",
            )
        number = token_id(key)
        if number is None:
            return None
        name, user, token = self.users.by_token(number, key, credentials.account)
        scope = token.scope()
        return self._identity(name, user, "token", credentials, scope=scope, token=number, ends=token.expires_ms)

    async def _checked(self, credentials: Credentials) -> Identity:
        if self._issuer is not None and self._issuer.looks_like(credentials.key):
            return await self._by_claims(self._issuer, credentials)
        self._throttle.check(credentials.peer, credentials.account)
        user = self.users.users.get(credentials.account)
        async with self._hashing:
            good = await asyncio.to_thread(matches, credentials.key, user.password if user is not None else "")
        if user is None or not good:
            self._throttle.failed(credentials.peer, credentials.account)
            raise error(Code.UNAUTHORIZED, "wrong account or password")
        return self._identity(credentials.account, user, "password", credentials, proof=user.password)

    async def _by_claims(self, issuer: Issuer, credentials: Credentials) -> Identity:
        claims = await issuer.claims(credentials.key)
        named = issuer.user_of(claims)
        ends = int((claims["exp"] + LEEWAY) * 1000)
        name, user = self.users.of_claim(named)
        identity = self._identity(name, user, "jwt", credentials, proof=named, ends=ends)
        identity.claimed = tuple(issuer.roles_of(claims))
        identity.regrant(self._claimed_grants(identity, user), identity.claimed, None)
        return identity

    def _claimed_grants(self, identity: Identity, user: User) -> list[Grant]:
        return self.users.grants_of(user, [*user.roles, *identity.claimed])

    def _identity(
        self, name: str, user: User, how: str, credentials: Credentials, *, ends: int | None = None, **rest: Any
    ) -> Identity:
        if user.disabled:
            raise error(Code.UNAUTHORIZED, "disabled")
        if ends is not None and ends <= self._now_ms():
            raise error(Code.UNAUTHORIZED, "expired")
        usage = self._usages.get(name)
        if usage is None:
            usage = self._usages[name] = Usage(name, user.quota, time.monotonic)
        grants = self.users.grants_of(user)
        return Identity(
            name, how, grants, roles=user.roles, peer=credentials.peer, expires_ms=ends, usage=usage, **rest
        )

    def _reject(self, credentials: Credentials, failure: OMSRuntimeException) -> OMSRuntimeException:
        """Audit a failed sign-in and return an error that does not reveal what was wrong."""
        self.audit.sign_in_failed(credentials, failure.reason)
        if failure.code != Code.UNAUTHORIZED:
            return failure
        step = failure.next_step or "Check account, key and that neither has expired or been revoked"
        return error(Code.UNAUTHORIZED, "the server does not know this account and key", next_step=step)

    def _remember(self, credentials: Credentials, identity: Identity) -> None:
        self.audit.signed_in(identity)
        self._identities.add(identity)
        if len(self._known) >= _CACHE_SIZE:
            self._known.clear()
        self._known[self._digest(credentials)] = identity

    def _digest(self, credentials: Credentials) -> bytes:
        parts = (credentials.account, credentials.key, credentials.subject, credentials.peer, str(credentials.secure))
        text = "".join(f"{len(part)}:{part}" for part in parts)
        return hashlib.blake2b(text.encode(), key=self._secret, digest_size=32).digest()

    def on_behalf(self, name: str) -> Identity:
        """Return an identity for background work on behalf of a user. It follows the user's current permissions.

        Raises OMSSecurityException (`Code.UNAUTHORIZED`) if the user does not exist.
        """
        if not self.active:
            return Identity(name, "local", everything=True)
        user = self.users.users.get(name)
        if user is None:
            step = "The server acts only on behalf of users in its own users file"
            raise error(Code.UNAUTHORIZED, f"there is no user {name!r} here", next_step=step)
        identity = self._identity(name, user, "callback", Credentials())
        self._identities.add(identity)
        return identity

    # ---- authorization -----------------------------------------------------------------------------------------------

    def guard(self, driver: Any, identity: Identity) -> Any:
        """Wrap a driver with an identity's permission checks, unless the identity has full access."""
        if identity.everything:
            return driver
        guard = identity.guards.get(driver)
        if guard is None:
            guard = identity.guards[driver] = Guard(driver, identity, self._open_resources, self.audit)
        return guard

    def drop_guards(self) -> None:
        """Forget the guards, mailboxes, views and stored bytes of a driver that is no longer served."""
        for usage in self._usages.values():
            usage.measured = False
        self._open_resources = OpenResources()
        for identity in self._identities:
            identity.guards.clear()

    def require(self, identity: Identity, action: Action, resource: str = "", *, operation: str = "") -> None:
        """Authorize an action outside the driver interface. An empty resource means the server.

        Raises OMSSecurityException (`Code.FORBIDDEN`), or the error that ended the identity.
        """
        if not identity.mask(resource) & action:
            self.audit.denied(identity, operation, action, resource)
            raise forbidden(identity, action, resource)
        self.audit.allowed(identity, operation, action, resource)

    def enter(self, identity: Identity, disconnect: Disconnect, *, administers: bool = False) -> None:
        """Register a connection; `disconnect` is called if the identity ends.

        A connection that only `administers` may exceed the quota of an admin.

        Raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`) if the connection quota is reached.
        """
        if identity.usage is not None:
            identity.usage.enter(may_exceed=administers and identity.is_named_admin)
        identity.open.add(disconnect)
        if self.active:
            self.audit.connected(identity)

    def leave(self, identity: Identity, disconnect: Disconnect) -> None:
        """Unregister a connection. Idempotent."""
        if disconnect in identity.open:
            identity.open.discard(disconnect)
            if identity.usage is not None:
                identity.usage.leave()

    # ---- changes -----------------------------------------------------------------------------------------------------

    def reload(self) -> None:
        """Reload the users file and certificates.

        Permissions change at once, and removed users are disconnected. An unreadable file is logged and changes
        nothing.
        """
        self._reload_certificates()
        if self.path is None:
            return
        self._seen = stamp(self.path)
        try:
            read = read_users(self.path)
        except OMSRuntimeException as failure:
            logger.error("could not reload the users, keeping the previous ones: %s", failure)
            self.audit.server_event("users-unreadable", reason=failure.reason)
            return
        if read is None and self._users is None:
            return
        self._users = read or Users()
        self._known.clear()
        for identity in list(self._identities):
            self._renew(identity)
        self.audit.server_event("users-read", users=len(self._users.users))

    def _renew(self, identity: Identity) -> None:
        if identity.how == "jwt":
            name, claimed = self.users.of_claim(identity.proof)
            if name != identity.name or claimed.disabled:
                self._end(identity, "the user of this JWT has changed")
            else:
                identity.regrant(self._claimed_grants(identity, claimed), identity.claimed, None)
            return
        user = self.users.users.get(identity.name)
        token = user.tokens.get(identity.token) if user is not None and identity.token else None
        if user is None or user.disabled or not self._still_proven(identity, user):
            self._end(identity, "the user, the token or the password has been removed")
            return
        if token is not None:
            identity.expires_ms = token.expires_ms
        identity.regrant(self.users.grants_of(user), user.roles, token.scope() if token is not None else None)
        if identity.usage is not None:
            identity.usage.change(user.quota)

    @staticmethod
    def _still_proven(identity: Identity, user: User) -> bool:
        if identity.how == "callback":
            return True
        if identity.how == "password":
            return identity.proof == user.password
        if identity.how == "certificate":
            return user.has_subject(identity.name, identity.proof)
        return not identity.token or identity.token in user.tokens

    def _expired(self, identity: Identity) -> bool:
        return identity.expires_ms is not None and identity.expires_ms <= self._now_ms()

    def _end(self, identity: Identity, reason: str) -> None:
        self._identities.discard(identity)
        self.audit.server_event("cut-off", of=identity.name, reason=reason)
        identity.end(error(Code.UNAUTHORIZED, reason, next_step="Sign in with a valid key"))

    def refresh(self) -> None:
        """End expired identities and reload changed files."""
        for identity in list(self._identities):
            if self._expired(identity):
                self._end(identity, "the token has expired")
        if self.path is not None and stamp(self.path) != self._seen:
            self.reload()
        self._reload_certificates()

    def _reload_certificates(self) -> None:
        for tls in self._tls:
            try:
                if tls.reload():
                    self.audit.server_event("certificates-read")
            except OMSRuntimeException as failure:
                logger.error("could not reload the certificates, keeping the previous ones: %s", failure)
                self.audit.server_event("certificates-unreadable", reason=failure.reason)

    async def watch(self, seconds: float = WATCH_SECONDS) -> None:
        """Check expiry, files and storage quotas at this interval until cancelled."""
        while True:
            await asyncio.sleep(seconds)
            with contextlib.suppress(OSError):
                self.refresh()
            with contextlib.suppress(OMSRuntimeException):  # the store has lost its leadership meanwhile
                await self.measure()

    async def measure(self) -> None:
        """Measure the stored bytes of users who have a storage quota."""
        async with self._measuring:
            for name, usage in list(self._usages.items()):
                await self._measure(name, usage)

    async def measure_first(self, identity: Identity) -> None:
        """Measure a user's stored bytes unless they are known, so that its quota holds from its first send on."""
        if identity.usage is not None and self._is_unmeasured(identity.usage):
            with contextlib.suppress(OMSRuntimeException):  # a follower has no store, and takes no sends
                async with self._measuring:
                    if self._is_unmeasured(identity.usage):
                        await self._measure(identity.name, identity.usage)

    def _is_unmeasured(self, usage: Usage | None) -> bool:
        if usage is None or usage.measured:
            return False
        return usage.quota.stored_bytes is not None and self.stored_bytes is not None

    async def _measure(self, name: str, usage: Usage) -> None:
        user, stored_bytes = self.users.users.get(name), self.stored_bytes
        if user is None or user.quota.stored_bytes is None or stored_bytes is None:
            return

        grants = self.users.grants_of(user)
        is_worker = any(grant.actions & Action.RECEIVE for grant in grants)
        contents = [Content.WORK] if is_worker else list(Content)

        def measure() -> dict[Content, int]:
            return {content: stored_bytes(partial(_counts_as, content, grants)) for content in contents}

        sizes = await asyncio.to_thread(measure)
        usage.stored = sizes.pop(Content.WORK)
        usage.records = sizes
        usage.measured = stored_bytes is self.stored_bytes

    def close(self) -> None:
        """Close the audit log."""
        self.audit.close()


def _counts_as(content: Content, grants: Sequence[Grant], queue: str) -> bool:
    return content_of(queue) is content and bool(allowed(grants, queue) & Action.SEND)
