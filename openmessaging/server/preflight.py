"""What `oms serve --check` finds out beyond what a start needs: whether others would accept the certificate."""

from __future__ import annotations

import contextlib
import ssl
from datetime import UTC, datetime

from msgspec.structs import replace

from openmessaging.endpoint.certificates import read_certificates
from openmessaging.endpoint.security.tls import Authorities, Tls
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.server.config import address
from openmessaging.server.node import Node

_WRONG_NAME = (62, 64)
"""OpenSSL's X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH."""


def check_certificate(node: Node, now: float) -> None:
    """Raise OMSRuntimeException (`Code.BAD_PARAMETER`) for a certificate that is not valid at `now`, in seconds since
    1970; in a cluster also for one that is not for the node's hosts, or that the other nodes would not trust. Call
    `node.check` first."""
    config = node.config
    path = config.tls.certificate
    if not path:
        return
    own = read_certificates(path)[0]
    if now > own.not_after:
        raise _refused(f"{path} expired on {_date(own.not_after)}", "Renew it")
    if now < own.not_before:
        raise _refused(f"{path} is not valid before {_date(own.not_before)}", "Check this machine's clock")
    if node.cluster is None:
        return
    file = node.cluster.file
    accepting = Tls(replace(config.tls, client_authority="")).context
    dialling = Authorities(file.authority_file).newest
    if len(file.nodes) == 1 and not file.authority_file:  # nobody dials it, and clients bring their own authority
        dialling.load_verify_locations(path)
        dialling.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    addresses = file.addresses_of(config.cluster.node)
    for kind, where in {"peer": addresses.peer, **addresses.details}.items():
        if not where:
            continue
        host = address(where)[0]
        try:
            _shake_hands(dialling, accepting, host)
        except ssl.SSLCertVerificationError as cause:
            if cause.verify_code in _WRONG_NAME:
                reason = f"{path} is not valid for {host}, the host of nodes.{config.cluster.node}.{kind}"
                raise _refused(reason, "Name each host of this node in the certificate's subjectAltName") from cause
            reason = f"the other nodes would refuse {path}: {cause.verify_message}"
            trusted = file.authority_file or "a file that authority_file names"
            step = f"Put its authority into {trusted}, and intermediate certificates after it in its own file"
            raise _refused(reason, step) from cause


def _shake_hands(dialling: ssl.SSLContext, accepting: ssl.SSLContext, host: str) -> None:
    """Run a handshake in memory, so that the verdict is the one of a real connection. Raises ssl.SSLError."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = dialling.wrap_bio(down, up, server_hostname=host)
    server = accepting.wrap_bio(up, down, server_side=True)
    for side in (client, server) * 3:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()


def _date(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"


def _refused(reason: str, step: str) -> OMSRuntimeException:
    return bad_argument(f"tls.certificate: {reason}", next_step=step, field="tls.certificate")
