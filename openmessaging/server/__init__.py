"""The broker on the network: the native protocol over TCP, TLS and Unix sockets, on any driver."""

from openmessaging.serving.native.server import Server
from openmessaging.serving.native.settings import Limits

__all__ = ["Limits", "Server"]
