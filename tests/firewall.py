"""A firewall without WebSockets."""

from contextlib import contextmanager

from openmessaging.chaos.proxy import Proxy


@contextmanager
def without_websockets(port):
    with Proxy("127.0.0.1", port, websockets=False) as firewall:
        yield firewall.port
        assert firewall.websockets_refused
