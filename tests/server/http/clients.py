"""Patient HTTP clients that are cheap to make: httpx would load the system's certificates for each, in 25 ms."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import httpx

from openmessaging.server.http.app import Application
from tests.servers import Serving
from tests.waiting import ENDLESS, PATIENCE

_DEFAULTS = {"timeout": 2 * PATIENCE, "trust_env": False, "verify": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)}
CLIENT = httpx.Client(headers={"connection": "close"}, **_DEFAULTS)
"""For single requests, each on a connection of its own."""


def client_of(node: Serving, **options: Any) -> httpx.Client:
    """A client of a node that keeps its connections. `options` are those of `httpx.Client`."""
    return httpx.Client(base_url=node.http, **_DEFAULTS | options)


@contextmanager
def endless_polls() -> Iterator[list[float]]:
    """Let only a message end a long poll, which a server otherwise limits. Yields the seconds that each asked for."""
    fetch, waits = Application.fetch, []

    async def endless(app, subscription, max_messages, max_bytes, wait):
        waits.append(wait)
        return await fetch(app, subscription, max_messages, max_bytes, wait and ENDLESS)

    with mock.patch.object(Application, "fetch", endless):
        yield waits


def enforce_deadlines(node: Serving) -> None:
    """Make a node with `NO_DEADLINES` check them often, once it has read what clients have sent so far."""

    def begin() -> None:
        node.node.timing.sweep = 0.02
        node.node.http._sweeping.cancel()
        node.node.http._sweep()
        node.node.http._sweeping = node.loop.create_task(node.node.http._keep_sweeping())

    CLIENT.get(f"{node.http}/healthz")
    node.loop.call_soon_threadsafe(begin)


NO_DEADLINES = {"sweep": 1e6}
"""The timing of a node whose short limits do not hit a test's preparations."""
