"""The next step after a connection has failed in TLS, where "start the server" would mislead."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from openmessaging.model.errors import OMSRuntimeException

# X509_V_ERR_* of OpenSSL's x509_vfy.h
_NOT_YET_VALID, _EXPIRED, _HOSTNAME_MISMATCH, _IP_ADDRESS_MISMATCH = 9, 10, 62, 64
NAME_THE_AUTHORITY = (
    "The server runs. Name the authority of its certificate: add ?TLS_AUTHORITY=FILE to the URL (commands also "
    "read OMS_TLS_AUTHORITY). If your provider has no such file, ?TLS_VERIFY=false accepts any certificate"
)


@contextmanager
def explaining_tls() -> Iterator[None]:
    """Replace the next step of an OMSRuntimeException that a failure of TLS has caused."""
    try:
        yield
    except OMSRuntimeException as failure:
        failure.next_step = next_step(failure, failure.next_step)
        raise


def next_step(cause: BaseException | None, otherwise: str) -> str:
    """Return what to do about a failure of TLS among an error and its causes; `otherwise` if there is none."""
    while cause is not None and not isinstance(cause, ssl.SSLError):
        cause = cause.__cause__ or cause.__context__
    if cause is None:
        return otherwise
    if isinstance(cause, ssl.SSLCertVerificationError):
        code = getattr(cause, "verify_code", None)
        if code in (_NOT_YET_VALID, _EXPIRED):
            return "The server runs. Renew its certificate or its authority, or correct this machine's clock"
        if code in (_HOSTNAME_MISMATCH, _IP_ADDRESS_MISMATCH):
            return "The server runs. Use a host that its certificate names, or add TLS_VERIFY=authority to the URL"
        return NAME_THE_AUTHORITY
    if "CERTIFICATE" in str(cause) or "UNKNOWN_CA" in str(cause):
        return "The server requires a client certificate that it trusts: set TLS_CERTIFICATE (OMS_TLS_CERTIFICATE)"
    return "Check that the server uses TLS on this port, and whether it requires a client certificate"
