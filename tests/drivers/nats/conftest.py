"""A real server with JetStream for each file of tests."""

import functools
import inspect
import secrets
from collections.abc import Iterator
from contextlib import AsyncExitStack

import nats
import pytest

import openmessaging as oms
from openmessaging.testing.servers import Nats
from openmessaging.testing.servers.plugin import serve

SYNCED = {"sync_always": True}
"""What the servers of the tests do."""


@pytest.fixture(scope="module")
def nats_server(request: pytest.FixtureRequest) -> Iterator[Nats]:
    yield from serve(request, "nats")


@pytest.fixture
def server(nats_server: Nats) -> Nats:
    return nats_server


@pytest.fixture
def queue() -> str:
    """A queue of the test's own."""
    return f"q-{secrets.token_hex(4)}"


def connected(test):
    """Give a test the arguments `mq`, an access point, and `js`, another team's client, if it has them."""
    names = list(inspect.signature(test).parameters)

    @functools.wraps(test)
    async def run(server, **arguments):
        async with AsyncExitStack() as stack:
            if "mq" in names:
                arguments["mq"] = await stack.enter_async_context(oms.connect(server.url, SYNCED))
            if "js" in names:
                client = await stack.enter_async_context(await nats.connect(f"nats://127.0.0.1:{server.port}"))
                arguments["js"] = client.jetstream(timeout=30)
            await test(**arguments, **({"server": server} if "server" in names else {}))

    fixtures = dict.fromkeys(name for name in ("server", *names) if name not in ("mq", "js"))
    run.__signature__ = inspect.Signature(inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY) for name in fixtures)
    return run


async def take(consumer: oms.PullConsumer, count: int) -> list[oms.ReceivedMessage]:
    """Receive and acknowledge a number of messages."""
    found: list[oms.ReceivedMessage] = []
    while len(found) < count:
        messages = await consumer.batch_receive(count - len(found), timeout=60)
        assert messages, found
        await consumer.ack(messages)
        found += messages
    await consumer.flush()
    return found
