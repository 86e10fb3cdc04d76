"""Server TLS that reloads changed certificates without dropping connections.

A listener keeps one context for its lifetime. Each handshake switches to the newest context, so new certificates and
authorities apply to new connections.
"""

from __future__ import annotations

import ssl
from collections.abc import Mapping, Sequence

from openmessaging.endpoint.certificates import Certificate, read_certificates
from openmessaging.endpoint.security.config import TlsConfig
from openmessaging.model.errors import bad_argument
from openmessaging.transport.reloading import ReloadingContext


class Tls(ReloadingContext):
    """The context of one listener.

    Args:
        config: the section `[tls]`.
        alpn: protocols that are offered within TLS.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for files that cannot be read.
    """

    def __init__(self, config: TlsConfig, alpn: Sequence[str] = ()) -> None:
        self._config = config
        self._alpn = list(alpn)
        self.in_use: dict[str, list[Certificate]] = {}
        """The certificates of the newest context, by the option that names their file."""
        super().__init__((config.certificate, config.key, config.client_authority), self._load)
        self.context = self.newest
        """The context to pass to the listener."""
        self.context.sni_callback = self._choose

    def _choose(self, connection: ssl.SSLObject, _: str | None, __: ssl.SSLContext) -> None:
        connection.context = self.newest

    def _load(self) -> ssl.SSLContext:
        config = self._config
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.num_tickets = 0  # a resumed session would skip the certificate check
        context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
        if self._alpn:
            context.set_alpn_protocols(self._alpn)
        try:
            context.load_cert_chain(config.certificate, config.key or None, _no_password)
            if config.client_authority:
                context.load_verify_locations(config.client_authority)
                context.verify_mode = ssl.CERT_REQUIRED if config.client == "required" else ssl.CERT_OPTIONAL
            files = {"certificate": config.certificate, "client_authority": config.client_authority}
            self.in_use = {option: read_certificates(path) for option, path in files.items() if path}
        except (OSError, ValueError) as failure:
            reason = getattr(failure, "strerror", None) or str(failure)
            step = "Give PEM files that this user can read, whose key belongs to the certificate"
            raise bad_argument(f"tls: {', '.join(self._files)}: {reason}", next_step=step, field="tls") from failure
        return context


class Authorities(ReloadingContext):
    """The context for dialling other nodes. It trusts the authorities in a file, or without one the system's.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a file that cannot be read.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self.in_use: dict[str, list[Certificate]] = {}
        """As in `Tls`."""
        super().__init__([path], self._load)

    def _load(self) -> ssl.SSLContext:
        try:
            context = ssl.create_default_context(cafile=self._path or None)
            self.in_use = {"authority": read_certificates(self._path)} if self._path else {}
        except (OSError, ValueError) as cause:
            reason = f"authority_file: {self._path}: {getattr(cause, 'strerror', None) or cause}"
            step = "Give a PEM file that this user can read"
            raise bad_argument(reason, next_step=step, field="authority_file") from cause
        return context


def expiries(in_use: Mapping[str, Sequence[Certificate]]) -> dict[str, float]:
    """Return when each file stops working, in seconds since 1970.

    A chain ends with its first certificate to expire. A bundle of authorities ends with its last, among those that
    have signed the server's own chain if there are any: old authorities may stay in it.
    """
    chain = in_use.get("certificate", ())
    found = {"certificate": min(each.not_after for each in chain)} if chain else {}
    issuers = {each.issuer for each in chain}
    for option in ("authority", "client_authority"):
        bundle = in_use.get(option, ())
        signers = [each for each in bundle if option == "authority" and each.subject in issuers]
        if bundle:
            found[option] = max(each.not_after for each in signers or bundle)
    return found


def _no_password() -> str:
    """Refuse an encrypted key instead of prompting for its password."""
    raise bad_argument("tls: the key is encrypted", next_step="Give it without a password, readable by this user alone")
