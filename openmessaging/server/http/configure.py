"""Checks the HTTP settings of a node, and prepares its HTTP listener.

The HTTP server is imported only if it is enabled, because it needs the `http` extra.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from openmessaging.endpoint.listener import Listener
from openmessaging.endpoint.security import Security
from openmessaging.model.errors import bad_argument
from openmessaging.server.config import Config, listen_address
from openmessaging.server.host import Host


def forwards(config: Config) -> bool:
    """Return whether this is a cluster node that forwards requests to its leader."""
    return bool(config.cluster.file) and config.http.follower == "forward"


def checks_certificates(config: Config) -> bool:
    """Return whether the client certificate is checked for each request instead of in the TLS handshake.

    The handshake cannot require a certificate when followers forward requests, because followers present none.
    """
    tls = config.tls
    return forwards(config) and bool(tls.certificate and tls.client_authority) and tls.client == "required"


def configure(config: Config, security: Security) -> Callable[[Host], Listener] | None:
    """Check `[http]` and `[callbacks]`, and return a factory for the listener, or None if HTTP is disabled.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if a setting is invalid or the `http` extra is not installed.
    """
    if not config.http.listen:
        return None

    host, port = listen_address(config, security, config.http.listen, "http.listen")
    section = replace(config.tls, client="optional") if checks_certificates(config) else config.tls
    tls = security.tls(section, ("h2", "http/1.1"))

    try:
        from openmessaging.server.http.app import create
        from openmessaging.server.http.listener import HttpListener

        if forwards(config):
            import openmessaging.server.http.forwarding.relay  # noqa: F401 - reports a missing library at startup
    except ImportError as cause:
        step = 'Install it: pip install "openmessaging[http]"'
        raise bad_argument(f"HTTP is not installed here ({cause})", next_step=step, field="http.listen") from cause

    if config.callbacks.hosts:
        from openmessaging.server.http.callbacks.manager import rules_of  # it imports an HTTP client

        rules_of(config.callbacks)  # raises if the section is invalid

    return lambda node: HttpListener(create(node), host, port, tls)
