"""The HTTP server of `oms bench worker`: who may call it, how much, and its answers for errors."""

from __future__ import annotations

import hmac
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from aiohttp import web

from openmessaging.benchmark.load.sample import described
from openmessaging.benchmark.load.worker import LocalWorker, Worker
from openmessaging.benchmark.workers import protocol
from openmessaging.benchmark.workers.endpoints import Endpoint, Endpoints
from openmessaging.benchmark.workers.lease import Caller
from openmessaging.connectors.secrets import redact
from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.system.signals import StopSignals

SILENCE_SECONDS = 60.0
LISTENING = "the worker listens on "
_STATUS = {1409: 409, 1418: 400, 10001: 400}
"""Any other error is one of the system under test, which is 502."""


async def serve(host: str, port: int, token: str, log: Callable[[str], None], listening: Callable[[str], None]) -> None:
    """Be a worker until SIGINT or SIGTERM. `listening` gets its URL.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if it cannot or must not listen there.
    """
    with StopSignals() as signals:
        async with serving(LocalWorker(), host, port, token, log) as url:
            listening(url)
            await signals.came.wait()


@asynccontextmanager
async def serving(
    worker: Worker,
    host: str,
    port: int,
    token: str,
    log: Callable[[str], None],
    *,
    silence_seconds: float = SILENCE_SECONDS,
) -> AsyncIterator[str]:
    """Serve a worker, and yield its URL. Port 0 is any free one. At the end, it ends the run that it is in."""
    protocol.check_token(token)
    if not token and not is_loopback(host):
        reason = f"a worker on {host} needs a token, as whoever reaches it can make it run code"
        raise bad_argument(reason, next_step=f"Set {protocol.TOKEN_VARIABLE} to the output of `openssl rand -hex 16`")

    def log_safely(line: str) -> None:
        log(redact(line))

    endpoints = Endpoints(worker, log_safely, silence_seconds)
    silent = logging.getLogger(__name__)
    silent.disabled = True  # aiohttp would log malformed requests, with the token in their paths
    handler = _Handler(endpoints, token, log_safely)
    server = web.Server(handler.answer, handler_cancellation=True, access_log=None, logger=silent)
    runner = web.ServerRunner(server, shutdown_timeout=2)
    await runner.setup()
    try:
        try:
            await web.TCPSite(runner, host, port).start()
        except (OSError, UnicodeError) as cause:
            reason = f"the worker cannot listen on {host}:{port}: {getattr(cause, 'strerror', cause)}"
            raise bad_argument(reason, next_step="Give another address with --listen") from None
        host, port = runner.addresses[0][:2]
        yield f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"
    finally:
        await endpoints.close()  # first, so that calls in progress get the reason
        await runner.cleanup()
        await endpoints.close()


class _Refused(Exception):
    def __init__(self, status: int, code: int, reason: str, next_step: str) -> None:
        self.status, self.failure = status, error(code, reason, next_step=next_step)


class _Handler:
    """Answers requests. No answer or line of the log repeats a path, which may hold a token."""

    def __init__(self, endpoints: Endpoints, token: str, log: Callable[[str], None]) -> None:
        self._endpoints, self._token, self._log = endpoints, token, log

    async def answer(self, request: web.BaseRequest) -> web.Response:
        caller = Caller(request.remote or "", request.headers.get(protocol.RUN_HEADER, ""))
        try:
            endpoint = self._endpoint(request)
            answer = await endpoint.answer(caller, await _body(request, endpoint))
            return web.Response() if answer is None else _json(200, answer)
        except _Refused as refused:
            status, failure = refused.status, refused.failure
        except OMSRuntimeException as cause:
            status, failure = _STATUS.get(cause.code, 502), cause
        except Exception as cause:
            step = "Check the driver's code, and that the request is complete"
            status, failure = 500, error(Code.SERVER_ERROR, f"unexpected {described(cause)}", next_step=step)
        self._log(f"{status} for {caller.address}: {failure}")  # the Java coordinator shows only the status
        return _json(status, protocol.Failure(failure.code, redact(failure.reason), redact(failure.next_step)))

    def _endpoint(self, request: web.BaseRequest) -> Endpoint:
        parts = [part for part in request.path.split("/") if part]
        if not self._token:
            _refuse_browsers(request)
        elif parts and self._is_token(parts[0]):
            del parts[0]
        elif not self._is_token(request.headers.get("Authorization", "").removeprefix("Bearer ")):
            step = f"Set {protocol.TOKEN_VARIABLE} as on the worker; give the Java coordinator http://HOST:PORT/TOKEN"
            raise _Refused(401, 1401, "the token is missing or wrong", step)
        if (endpoint := self._endpoints.by_path.get("/".join(parts))) is None:
            step = "Check the path; it begins with a token only if the worker has one"
            raise _Refused(404, 1404, "there is no such endpoint", step)
        if request.method != endpoint.method:
            raise _Refused(405, 1400, f"this endpoint takes only {endpoint.method}", f"Use {endpoint.method}")
        return endpoint

    def _is_token(self, text: str) -> bool:
        return hmac.compare_digest(text.encode(errors="replace"), self._token.encode())


def _refuse_browsers(request: web.BaseRequest) -> None:
    """Refuse what a web page can send to loopback: directly, or under its own name after that points here."""
    host = request.headers.get("Host", "").lower()
    name = host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0]
    if "Origin" in request.headers or request.headers.get("Sec-Fetch-Site", "none") != "none" or not is_loopback(name):
        reason = "a worker without a token answers no web page, and no name but localhost or a loopback address"
        raise _Refused(403, 1403, reason, "Call it as 127.0.0.1, or give it a token")


async def _body(request: web.BaseRequest, endpoint: Endpoint) -> object:
    if endpoint.body is None:
        return None
    body = bytearray()
    while max(len(body), request.content_length or 0) <= endpoint.max_bytes:
        if not (chunk := await request.content.readany()):
            try:
                return bytes(body) if endpoint.body is bytes else protocol.decode(body, endpoint.body)
            except ValueError as cause:
                raise _Refused(400, 1400, f"the body is not valid: {cause}", "Correct it") from None
        body += chunk
    raise _Refused(413, 1413, f"the body has more than {endpoint.max_bytes >> 20} MiB", "Send less")


def _json(status: int, value: object) -> web.Response:
    return web.Response(status=status, body=protocol.encode(value), content_type="application/json")
