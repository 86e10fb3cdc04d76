"""A worker in another process, reached over HTTP."""

from __future__ import annotations

import asyncio
import io
import math
import os
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Self, cast
from urllib.parse import urlsplit

import aiohttp

from openmessaging.benchmark.driver_file import DriverFile
from openmessaging.benchmark.load.generator import Traffic
from openmessaging.benchmark.load.sample import Sample
from openmessaging.benchmark.load.worker import ClockReading, Description
from openmessaging.benchmark.workers import protocol
from openmessaging.benchmark.workers.lease import busy
from openmessaging.benchmark.workload import Workload
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error

SILENCE_SECONDS = 30.0
SLOW_SECONDS = 3600.0
"""The timeout for calls that wait for the broker, such as creating clients, while heartbeats succeed."""
_CHECK = "Check that `oms bench worker` runs there"


class RemoteWorker:
    """A `Worker` behind a URL, as an async context manager. Its errors name it.

    Args:
        url: `http://HOST:PORT`. A path, which may be a token, is used and never shown.
        token: empty for none.
        last_words: tells how its process has ended, if that is known.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a URL that is not valid.
    """

    def __init__(self, url: str, token: str = "", last_words: Callable[[], str] = str) -> None:
        self.name, self._url = _parsed(url)
        self.silence_seconds = SILENCE_SECONDS
        """The time without an answer after which it counts as frozen."""
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._last_words = last_words
        self._clock_base = 0
        self._is_old = False
        self._run = ""
        self._watch: asyncio.Task[OMSRuntimeException] | None = None

    async def __aenter__(self) -> Self:
        self._session = aiohttp.ClientSession(headers=self._headers)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._leave_run()
        await self._session.close()

    async def greet(self) -> str:
        """Check that it is a free worker of this version, and return the id of its process."""
        hello = await self._ask("GET", "oms/hello", protocol.Hello)
        if hello.protocol != protocol.VERSION:
            reason = f"it speaks version {hello.protocol} of the protocol, and this coordinator {protocol.VERSION}"
            raise self._named(bad_argument(reason, next_step="Install the same release of openmessaging on both"))
        if hello.coordinator:
            raise self._named(busy(hello.coordinator))
        self._is_old = not hello.reads_workloads
        return hello.worker

    async def check_driver(self, driver: DriverFile) -> None:
        """Check that it can make a driver."""
        await self._call("POST", "oms/check-driver", _keys(driver))

    async def read_clock(self) -> ClockReading:
        return await self._ask("GET", "oms/clock", ClockReading)

    async def set_clock(self, base: int) -> None:
        self._clock_base = base

    async def initialize_driver(self, driver: DriverFile, workload: Workload | None = None) -> None:
        if self._is_old and workload and _needs_new_worker(workload):
            reason = "its release does not support existingTopics, topicPrefix or messageSizeDistribution"
            raise self._named(bad_argument(reason, next_step="Install the same release of openmessaging on both"))
        beginning = protocol.Beginning(_keys(driver), self._clock_base, workload)
        await self._leave_run()
        self._run = secrets.token_hex(8)
        self._watch = asyncio.create_task(self._heartbeat())
        await self._call("POST", "oms/begin", beginning, slow=True)

    async def use_existing_topics(self) -> list[int]:
        return await self._ask("POST", "oms/use-topics", list[int], slow=True)

    async def create_topics(self, count: int, partitions: int) -> list[str]:
        return await self._ask("POST", "create-topics", list[str], protocol.Topics(count, partitions), slow=True)

    async def create_producers(self, topics: Sequence[str]) -> None:
        await self._call("POST", "create-producers", topics, slow=True)

    async def create_consumers(self, subscriptions: Sequence[tuple[str, str]]) -> None:
        consumers = protocol.Consumers([protocol.Subscription(*pair) for pair in subscriptions])
        await self._call("POST", "create-consumers", consumers, slow=True)

    async def describe(self) -> Description:
        return await self._ask("GET", "oms/description", Description)

    async def probe_producers(self) -> None:
        await self._call("POST", "probe-producers")

    async def start_load(self, traffic: Traffic, rate: float) -> None:
        await self._call("POST", "oms/start-load", protocol.Load(traffic, rate), slow=True)

    async def adjust_publish_rate(self, rate: float, seconds: float = math.inf) -> None:
        if seconds == math.inf or self._is_old:
            await self._call("POST", "oms/rate", rate)
        else:
            await self._call("POST", "oms/schedule", protocol.Schedule(rate, seconds))

    async def pause_consumers(self) -> None:
        await self._call("POST", "pause-consumers", slow=True)

    async def resume_consumers(self) -> None:
        await self._call("POST", "resume-consumers", slow=True)

    async def give_up(self) -> None:
        await self._call("POST", "oms/give-up", slow=True)

    async def sample(self) -> Sample:
        return (await self._ask("POST", "oms/sample", protocol.PackedSample)).unpacked()

    async def stop_all(self) -> None:
        try:
            if self._run:
                await self._call("POST", "stop-all", slow=True)
        finally:
            await self._leave_run()

    async def _heartbeat(self) -> OMSRuntimeException:
        """Exchange heartbeats with the worker until one fails, and return its error."""
        try:
            while True:
                await self._request("POST", "oms/watch", None, self.silence_seconds)
        except OMSRuntimeException as failure:
            return failure

    async def _leave_run(self) -> None:
        watch, self._watch, self._run = self._watch, None, ""
        if watch is not None:
            watch.cancel()
            await asyncio.wait([watch])

    async def _ask[T](self, method: str, path: str, kind: type[T], body: object = None, *, slow: bool = False) -> T:
        answer = await self._call(method, path, body, slow=slow)
        try:
            return cast("T", protocol.decode(answer, kind))
        except ValueError:
            raise self._not_a_worker(200) from None

    async def _call(self, method: str, path: str, body: object = None, *, slow: bool = False) -> bytes:
        """Make a request. During a run it also fails as soon as a heartbeat does."""
        seconds, watch = SLOW_SECONDS if slow else self.silence_seconds, self._watch
        if watch is None:
            return await self._request(method, path, body, seconds)
        if watch.done():
            raise watch.result()
        request = asyncio.create_task(self._request(method, path, body, seconds))
        try:
            await asyncio.wait([request, watch], return_when=asyncio.FIRST_COMPLETED)
            if not request.done():
                raise watch.result()
            return request.result()
        finally:
            request.cancel()

    async def _request(self, method: str, path: str, body: object, seconds: float) -> bytes:
        try:
            async with self._session.request(
                method,
                f"{self._url}/{path}",
                data=None if body is None else _payload(body),
                headers={protocol.RUN_HEADER: self._run} if self._run else None,
                timeout=aiohttp.ClientTimeout(seconds),
                allow_redirects=False,
            ) as response:
                status, answer = response.status, await response.read()
        except TimeoutError:
            raise self._named(
                error(Code.FLUSH_TO_DISK_TIMED_OUT, f"it did not answer for {seconds:g} s", next_step=_CHECK)
            ) from None
        except (aiohttp.ClientError, OSError, ValueError) as cause:
            reason = self._last_words() or f"it cannot be reached: {_without_url(cause)}"
            raise self._named(error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=_CHECK)) from None
        if status == 200:
            return answer
        try:
            failure = protocol.decode(answer, protocol.Failure)
        except ValueError:
            raise self._not_a_worker(status) from None
        raise self._named(error(failure.code, failure.reason, next_step=failure.next_step))

    def _not_a_worker(self, status: int) -> OMSRuntimeException:
        reason = f"its answer (HTTP {status}) is not that of an `oms bench worker`"
        return self._named(
            bad_argument(reason, next_step="Start one there; a worker of the Java benchmark cannot serve")
        )

    def _named(self, failure: OMSRuntimeException) -> OMSRuntimeException:
        return failure.located(f"worker {self.name}")


def _needs_new_worker(workload: Workload) -> bool:
    has_prefix = workload.topic_prefix != Workload().topic_prefix
    return bool(has_prefix or workload.existing_topics or workload.message_size_distribution)


def _parsed(url: str) -> tuple[str, str]:
    """A worker's name, and the start of its endpoints' URLs."""
    with suppress(ValueError):
        parts = urlsplit(url.strip() if "://" in url else f"http://{url.strip()}")
        is_plain = not (parts.query or parts.fragment or "@" in parts.netloc)
        if parts.scheme in ("http", "https") and parts.hostname and (parts.port or "://" in url) and is_plain:
            name = f"{parts.scheme}://{parts.netloc}"
            return name, name + parts.path.rstrip("/")
    step = f"Give a number of processes or http://HOST:PORT, and a token in {protocol.TOKEN_VARIABLE}"
    raise bad_argument("workers: one of the URLs is not valid", next_step=step)


def _keys(driver: DriverFile) -> protocol.DriverKeys:
    """A driver file for another process.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if it makes sense only in this one.
    """
    keys: dict[str, Any] = driver.document()
    module, _, name = keys["driverClass"].partition(":")
    if module == "__main__" or "." in name:
        reason = f"{driver.name}: other processes cannot import {keys['driverClass']}"
        raise bad_argument(reason, next_step="Move the class to the top level of a module, or use one worker")
    try:
        protocol.encode(keys)
    except TypeError as cause:
        reason = f"{driver.name}: its settings cannot be sent to a worker, as {cause}"
        raise bad_argument(reason, next_step="Give only strings, numbers, lists and dicts, or use one worker") from None
    return protocol.DriverKeys(keys, driver.file)


def _payload(body: object) -> aiohttp.Payload:
    """A body as a stream, as aiohttp warns of large ones in one piece."""
    return aiohttp.BytesIOPayload(io.BytesIO(protocol.encode(body)), content_type="application/json", disposition=None)


def _without_url(cause: Exception) -> str:
    """The reason of a failed request. aiohttp's own text may have the path, and with it a token."""
    if isinstance(cause, aiohttp.ClientSSLError):
        return "TLS failed"
    if isinstance(cause, OSError) and cause.errno:
        return os.strerror(cause.errno) if cause.errno > 0 else "its name is unknown"
    return "the connection was closed" if isinstance(cause, aiohttp.ClientConnectionError) else type(cause).__name__
