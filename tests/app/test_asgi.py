"""Pages over HTTP: under an ASGI server, mounted, and by the own server."""

import asyncio
import json
import threading
from typing import Any

import httpx
import pytest

import openmessaging as oms
from openmessaging.app.asgi import Endpoints, answer, served
from openmessaging.endpoint.exposition import CONTENT_TYPE
from tests.app.program import app as documented
from tests.endpoint.test_window_metrics import samples
from tests.servers import memory
from tests.waiting import PATIENCE, until_async


def application() -> oms.App:
    app = oms.App("oms:memory:test-asgi")

    @app.listener("jobs")
    async def work(job: str) -> None: ...

    return app


async def get(app: Any, path: str, method: str = "GET", **scope: Any) -> tuple[int, bytes]:
    sent: list[dict[str, Any]] = []

    async def send(event: dict[str, Any]) -> None:
        sent.append(event)

    await app({"type": "http", "method": method, "path": path, **scope}, None, send)
    return sent[0]["status"], sent[1]["body"]


async def ask(port: int, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    found = await reader.read()
    writer.close()
    return found


async def test_an_asgi_server_starts_and_stops_it() -> None:
    app = application()
    serve = app.asgi()
    inbox: asyncio.Queue[dict[str, str]] = asyncio.Queue()
    outbox: asyncio.Queue[dict[str, str]] = asyncio.Queue()
    life = asyncio.ensure_future(serve({"type": "lifespan"}, inbox.get, outbox.put))
    assert (await get(serve, "/health/ready"))[0] == 503
    await inbox.put({"type": "lifespan.startup"})
    assert (await outbox.get())["type"] == "lifespan.startup.complete"
    assert (await get(serve, "/health/ready"))[0] == 200
    assert (await get(serve, "/inner/health/live", root_path="/inner"))[0] == 200
    assert (await get(serve, "/health/live", "HEAD"))[1] == b""
    assert (await get(serve, "/health/live", "POST"))[0] == 405
    assert (await get(serve, "/nothing"))[0] == 404
    await inbox.put({"type": "lifespan.shutdown"})
    assert (await outbox.get())["type"] == "lifespan.shutdown.complete"
    await life


async def test_a_failed_start_is_told_to_the_server() -> None:
    app = oms.App("oms:kafka://nowhere:1/")
    outbox: asyncio.Queue[dict[str, str]] = asyncio.Queue()

    async def receive() -> dict[str, str]:
        return {"type": "lifespan.startup"}

    with pytest.raises(oms.OMSRuntimeException):
        await app.asgi()({"type": "lifespan"}, receive, outbox.put)
    assert (await outbox.get())["type"] == "lifespan.startup.failed"


def test_documents() -> None:
    status, kind, body = answer(documented, "/asyncapi.json")
    assert (status, kind, json.loads(body)["asyncapi"]) == (200, "application/json", "3.0.0")
    assert b"<html" in answer(documented, "/docs")[2]


async def test_the_own_server_answers() -> None:
    app = application()
    async with app, served(Endpoints(app).get, "127.0.0.1", 0) as port:
        ready = await ask(port, b"GET /health/ready?x=1 HTTP/1.1\r\nhost: x\r\n\r\n")
        assert ready.startswith(b"HTTP/1.1 200 OK\r\n")
        refusal = await ask(port, b"POST / HTTP/1.1\r\n\r\n")
        assert b" 405 " in refusal
        assert b"\r\nallow: GET, HEAD\r\n" in refusal
        assert await ask(port, b"nonsense\r\n\r\n") == b""
        assert await ask(port, b"x" * 100_000 + b"\r\n\r\n") == b""
        assert b" 200 " in await ask(port, b"GET /health/live HTTP/1.1\r\n\r\n")


@pytest.mark.parametrize("path", ["/health/ready", "/health/live", "/metrics", "/asyncapi.json", "/nowhere"])
async def test_both_servers_answer_head_as_get_without_a_body(path: str) -> None:
    app = application()
    async with app, served(Endpoints(app).get, "127.0.0.1", 0) as port:
        status, _ = await get(app.asgi(), path)
        assert await get(app.asgi(), path, "HEAD") == (status, b"")

        whole, _, body = (await ask(port, f"GET {path} HTTP/1.1\r\n\r\n".encode())).partition(b"\r\n\r\n")
        assert whole.startswith(f"HTTP/1.1 {status} ".encode())
        assert f"content-length: {len(body)}\r\n".encode() in whole
        assert await ask(port, f"HEAD {path} HTTP/1.1\r\n\r\n".encode()) == whole + b"\r\n\r\n"


async def test_a_health_port_that_is_taken_is_refused_with_advice() -> None:
    get = Endpoints(application()).get
    async with served(get, "127.0.0.1", 0) as port:
        with pytest.raises(oms.OMSRuntimeException, match=rf"cannot listen.*{port}.*--health"):
            await served(get, "127.0.0.1", port).__aenter__()


def counting(url: str) -> oms.App:
    app = oms.App(url)
    app.window("clicks", sends_to="totals", size=10, time="at", idle=None, sql="select count(*) as n from clicks")
    return app


async def test_both_servers_have_the_metrics_of_windows() -> None:
    app, job = counting(memory()), "default://totals"
    serve = app.asgi()

    async def scrape() -> dict[tuple[str, ...], float]:
        return samples((await get(serve, "/metrics"))[1].decode())

    assert await get(serve, "/metrics") == (200, b"")
    async with app, served(Endpoints(app).get, "127.0.0.1", 0) as port, httpx.AsyncClient(trust_env=False) as client:
        for at in (1_000, 2_000, 11_000):
            await app.send("clicks", {"at": at})
        found = await until_async(scrape, lambda found: found["results_total", job] == 1)
        assert (found["state", job, "running"], found["lag", job], found["watermark_seconds", job]) == (1, 0, 11)
        own = await client.get(f"http://127.0.0.1:{port}/metrics")
        assert (own.headers["content-type"], samples(own.text)) == (CONTENT_TYPE, found)
        await app.access_point.resource_manager().delete_queue("clicks")
        await until_async(scrape, lambda found: found["state", job, "failing"])


async def test_scrapes_share_a_read_that_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    released, calls = threading.Event(), []

    def hang() -> None:
        calls.append(None)
        released.wait(PATIENCE)

    async with counting(memory()) as app:
        monkeypatch.setattr(app.running.windows[0], "progress", hang)
        endpoints = Endpoints(app, patience=0.01)
        for _ in range(3):
            found = samples((await endpoints.get("/metrics"))[2].decode())
            assert [key for key, value in found.items() if value] == [("state", "default://totals", "failing")]
        assert len(await until_async(lambda: calls)) == 1
        released.set()
