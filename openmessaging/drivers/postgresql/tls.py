"""The encryption of connections, from libpq's options and the TLS attributes."""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import msgspec

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.transport.credentials import allows_cleartext, is_trusted_by_default, verification_of, wants_tls
from openmessaging.transport.reloading import ReloadingContext

_OPTIONAL = ("disable", "allow", "prefer")
_MODES = {"full": "verify-full", "authority": "verify-ca", "none": "require"}
_VERSIONS = {
    "TLSv1": ssl.TLSVersion.TLSv1,
    "TLSv1.1": ssl.TLSVersion.TLSv1_1,
    "TLSv1.2": ssl.TLSVersion.TLSv1_2,
    "TLSv1.3": ssl.TLSVersion.TLSv1_3,
}
_CHOICES = {
    "ssl_min_protocol_version": tuple(_VERSIONS),
    "ssl_max_protocol_version": tuple(_VERSIONS),
    "sslmode": (*_OPTIONAL, "require", "verify-ca", "verify-full"),
    "channel_binding": ("disable", "prefer", "require"),
    "sslaccept": ("strict", "accept_invalid_certs"),
    "gssencmode": ("disable", "prefer"),
    "require_auth": (),
}
_SYNONYMS = {"True": "require", "1": "require", "no-verify": "require", "False": "disable", "0": "disable"}
_FILES = (
    ("TLS_AUTHORITY", "sslrootcert", "root.crt"),
    ("TLS_CERTIFICATE", "sslcert", "postgresql.crt"),
    ("TLS_KEY", "sslkey", "postgresql.key"),
    ("sslcrl", "sslcrl", "root.crl"),
)


class Tls(msgspec.Struct, frozen=True):
    """The encryption of the connections to one host."""

    argument: Callable[[], ssl.SSLContext | str]
    """Returns asyncpg's argument `ssl` for a new connection."""
    is_optional: bool = False
    """Whether to do without the context if the server has no TLS."""
    warns_if_absent: bool = False
    """Whether to log a connection without TLS, because it has a password and nobody has chosen that."""


class _NamedContext(ssl.SSLContext):
    """A context that asks for the host's name and checks it, also if the connection goes to a `hostaddr`."""

    name: str

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *_: Any, **__: Any) -> ssl.SSLObject:
        return super().wrap_bio(incoming, outgoing, server_hostname=self.name)


def tls_for(host: str, name: str, options: Mapping[str, str], attributes: Mapping[str, Any], has_password: bool) -> Tls:
    """Choose the encryption for a host, whose certificate has `name`.

    Raises `Code.BAD_PARAMETER` for options that cannot be met.
    """
    files = _tls_files(options, attributes)
    mode = _mode(options, files[0])

    if host.startswith("/"):
        if options["channel_binding"] == "require":
            raise _refusal("channel_binding=require needs TLS, which a Unix socket does not have", "Leave it out")
        return Tls(lambda: "disable")

    if wants_tls(attributes) and mode == "disable":
        raise _refusal("sslmode=disable contradicts the TLS attributes", "Leave out one of them")

    given = attributes.get("TLS")
    if isinstance(given, ssl.SSLContext):
        _check_context(given, mode, options["ssl_min_protocol_version"])
        return Tls(lambda: given)

    if wants_tls(attributes) and not mode.startswith("verify"):
        mode = _MODES[verification_of(attributes)]

    has_files = bool(options["sslrootcert"] or options["sslcert"])
    has_versions = bool(options["ssl_min_protocol_version"] or options["ssl_max_protocol_version"])
    warns_if_absent = False
    if not mode:
        warns_if_absent = has_password and is_trusted_by_default(host, attributes)
        # Certificates in the home directory show that TLS is expected, also in a private network.
        is_exposed = has_password and not allows_cleartext(host, attributes, strict=any(files))
        mode = "require" if is_exposed or has_files else "prefer"

    is_optional = mode in _OPTIONAL
    needs_context = not is_optional or has_files or has_versions
    if mode == "disable" or not needs_context:
        return Tls(lambda: mode, warns_if_absent=warns_if_absent)
    return Tls(ReloadingContext(files, partial(_context, name, mode, files, options)), is_optional, warns_if_absent)


def _tls_files(options: Mapping[str, str], attributes: Mapping[str, Any]) -> list[str]:
    """Return the paths of the authority, certificate, key and revocation list. A missing one is an empty string.

    Each comes from the TLS attributes, else from libpq's options, else from `~/.postgresql`.
    """
    return [str(attributes.get(ours) or options[theirs] or _in_home(file)) for ours, theirs, file in _FILES]


def _check_context(given: ssl.SSLContext, mode: str, oldest: str) -> None:
    if {"verify-full": not given.check_hostname, "verify-ca": given.verify_mode == ssl.CERT_NONE}.get(mode):
        raise _refusal(
            f"the options need {mode}, but the SSLContext in the attribute TLS verifies less",
            "Give a context that verifies the server's certificate",
        )
    if oldest and given.minimum_version < _VERSIONS[oldest]:
        raise _refusal(
            f"the options need {oldest}, but the SSLContext in the attribute TLS allows older versions",
            "Set its minimum_version",
        )


def _mode(options: Mapping[str, str], authority: str) -> str:
    """The sslmode that the options amount to; empty if they name none."""
    mode = _SYNONYMS.get(options["sslmode"], options["sslmode"])
    for name, choices in _CHOICES.items():
        if (mode if name == "sslmode" else options[name]) not in ("", *choices):
            step = f"Use one of {', '.join(choices)}" if choices else "Use sslmode=verify-full instead"
            raise bad_argument(f"{name}={options[name]} is not supported", next_step=step, field=name)
    # asyncpg has no channel binding. A verified certificate and host keep out a machine in the middle too.
    for name, value in (("channel_binding", "require"), ("sslrootcert", "system"), ("sslaccept", "strict")):
        if options[name] == value:
            if mode == "disable":
                raise _refusal(f"sslmode=disable contradicts {name}={value}", "Leave out one of them")
            return "verify-full"
    # Anybody can get a certificate from the system's authorities, so it proves nothing without the host.
    return "verify-full" if mode == "verify-ca" and not authority else mode


def _context(name: str, mode: str, files: list[str], options: Mapping[str, str]) -> ssl.SSLContext:
    authority, certificate, key, revoked = files
    context = _NamedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.name = name
    context.check_hostname = mode == "verify-full"

    if oldest := options["ssl_min_protocol_version"]:
        context.minimum_version = max(_VERSIONS[oldest], context.minimum_version)
    if newest := options["ssl_max_protocol_version"]:
        if _VERSIONS[newest] < context.minimum_version:
            raise _refusal(f"ssl_max_protocol_version={newest} is below the oldest version allowed", "Raise it")
        context.maximum_version = _VERSIONS[newest]

    try:
        if authority not in ("", "system"):
            context.load_verify_locations(authority)
        elif not mode.startswith("verify"):
            context.verify_mode = ssl.CERT_NONE
        else:
            context.load_default_certs()
        if revoked:
            context.load_verify_locations(revoked)
            context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN
        if certificate:
            context.load_cert_chain(certificate, key or None, lambda: options["sslpassword"])
    except OSError as cause:
        raise _refusal(f"TLS: {', '.join(filter(None, files))}: {cause}", "Give PEM files") from cause
    return context


def _in_home(name: str) -> str:
    path = os.path.expanduser(f"~/.postgresql/{name}")
    return path if os.path.exists(path) else ""


def _refusal(reason: str, step: str) -> OMSRuntimeException:
    return bad_argument(reason, next_step=step, field="TLS")
