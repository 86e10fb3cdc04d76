"""The webhook source, with the test in the place of the worker."""

import asyncio
import hmac
import socket
from base64 import b64encode
from contextlib import asynccontextmanager
from functools import partial

import httpx
import pytest

from openmessaging.connectors.builtin import webhook
from openmessaging.connectors.interface import Context, RetriableException
from openmessaging.connectors.lint import lint
from openmessaging.connectors.worker import Source
from openmessaging.testing.servers.server import free_port, listens
from tests.waiting import until_async

DIGEST = hmac.digest(b"key", b"1", "sha256")


@asynccontextmanager
async def listening(context, **settings):
    port = free_port()
    async with (
        httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", timeout=120, verify=False) as client,
        Source(partial(webhook.listen, port=port, **settings), context) as source,
    ):
        await until_async(lambda: listens(port))
        yield client, source


@pytest.mark.parametrize(
    ("settings", "headers", "body", "data"),
    [
        ({}, {}, b'{"a": 1}', [{"a": 1}]),
        ({}, {"expect": "100-continue"}, b"[1, [2]]", [1, [2]]),
        ({"format": "lines"}, {}, b"1\r\n\n[2]", [1, [2]]),
        ({"format": "text"}, {}, "é".encode(), ["é"]),
        ({"format": "bytes"}, {}, b"\xff", [b"\xff"]),
        ({"token": "key"}, {"authorization": "Bearer key"}, b"1", [1]),
        ({"secret": "key"}, {"x-hub-signature-256": f"sha256={DIGEST.hex()}"}, b"1", [1]),
        ({"secret": "key", "signature_header": "X-Mac"}, {"x-mac": b64encode(DIGEST)}, b"1", [1]),
    ],
)
async def test_the_answer_follows_the_commit(settings, headers, body, data):
    context = Context()
    async with listening(context, keep_headers=("X-Event",), **settings) as (client, source):
        sent = asyncio.create_task(client.post("/", content=body, headers={"x-event": "push", **headers}))
        *records, checkpoint = await anext(source)
        assert [(each.data, each.extensions) for each in records] == [(each, {"x-event": "push"}) for each in data]
        assert (await client.get("/")).status_code == 405
        assert not sent.done()
        context.commit({checkpoint.partition: checkpoint.offset})
        assert (await sent).status_code == 204


@pytest.mark.parametrize(
    ("settings", "headers", "status"),
    [
        ({}, {}, 400),
        ({"path": "/hook"}, {}, 404),
        ({"max_bytes": 4}, {}, 413),
        ({}, {"content-encoding": "gzip"}, 415),
        ({}, {"origin": "null"}, 403),
        ({"token": "key"}, {}, 401),
        ({"token": "key"}, {"authorization": b"Bearer \xff"}, 401),
        ({"secret": "key"}, {}, 401),
        ({"secret": "key"}, {"x-hub-signature-256": DIGEST.hex()}, 401),
    ],
)
async def test_requests_that_are_refused(settings, headers, status):
    async with listening(Context(), **settings) as (client, _):
        assert (await client.post("/", content=b"not JSON", headers=headers)).status_code == status


async def test_senders_must_retry_when_it_is_full_or_stops(monkeypatch):
    monkeypatch.setattr(webhook, "MAX_REQUESTS", 1)
    async with listening(Context()) as (client, source):
        sent = asyncio.create_task(client.post("/", json=1))
        await anext(source)
        assert (await client.post("/", json=2)).status_code == 503
        await source.__aexit__()
        assert (await sent).status_code == 503


async def test_a_dry_run_confirms_nothing():
    async with listening(Context(dry_run=True)) as (client, source):
        answer, items = await asyncio.gather(client.post("/", json=1), anext(source))
        assert (answer.status_code, items[0].data) == (503, 1)


async def test_a_port_in_use_is_waited_for():
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(RetriableException, match="in use"):
        await anext(webhook.listen(Context(), port=taken.getsockname()[1]))


@pytest.mark.parametrize("settings", [{"host": "0.0.0.0"}, {"host": ""}, {"token": ""}])
def test_it_is_not_left_open_by_mistake(settings):
    (fault,) = lint({"name": "hook", "source": {"type": "webhook", "port": 8080, **settings}})
    assert "`token` or `secret`" in fault.message
