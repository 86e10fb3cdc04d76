"""A worker's HTTP endpoints as the Java benchmark calls them, and their access checks."""

import asyncio
import base64
import io
import json
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, ClassVar

import aiohttp
import pytest

from openmessaging.benchmark import Deliveries, DriverFile
from openmessaging.benchmark.drivers.null import NullDriver
from openmessaging.benchmark.load.sample import Sample
from openmessaging.benchmark.load.worker import LocalWorker
from openmessaging.benchmark.results.histogram import HIGHEST_US, Histogram
from openmessaging.benchmark.workers import RemoteWorker
from openmessaging.benchmark.workers.server import serving
from openmessaging.benchmark.workers.statistics import Statistics
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.fine_clock import SECOND
from openmessaging.testing.servers.java import QUICK_START, JavaServer
from tests.waiting import until_async

TOKEN = "a-token-of-these-tests"
DRIVER = "# a comment\nname: Nothing\ndriverClass: {}\n"
# As Jackson's pretty printer writes them.
TOPICS = '{\n  "numberOfTopics" : 2,\n  "numberOfPartitionsPerTopic" : 16\n}'
CONSUMERS = '{\n  "topicsSubscriptions" : [ {\n    "topic" : "%s",\n    "subscription" : "sub-000-x_Y-z0A"\n  } ]\n}'
PRODUCERS = '[ "{0}", "{0}" ]'
LOAD = '{\n  "payloadData" : [ "%s" ],\n  "publishRate" : 1.0E3,\n  "keyDistributorType" : "KEY_ROUND_ROBIN"\n}'
LOAD %= base64.b64encode(b"\xfb\xff" * 50).decode()
LATENCIES = ("publishLatency", "publishDelayLatency", "endToEndLatency")


class Broken(NullDriver):
    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        async def deliveries() -> Deliveries:
            yield {}
            raise ValueError("no such group")

        return deliveries()

    async def create_producer(self, topic: str) -> Any:
        raise ConnectionError(f"{TOKEN} was refused")

    async def delete_topic(self, topic: str) -> None:
        raise ConnectionError


class Scripted(LocalWorker):
    """A worker whose samples and rates a test controls."""

    def __init__(self) -> None:
        super().__init__()
        self.next, self.rates = Sample(), list[float]()

    def happen(self, messages: int, seconds: int = 1) -> None:
        self.next = Sample(acknowledged=messages, bytes_acknowledged=100 * messages, failed=1, received=2 * messages)
        self.next.bytes_received = 200 * messages
        for timing in ("service", "delay", "end_to_end"):
            self.next.histogram(timing).record(seconds * SECOND, messages)

    async def sample(self) -> Sample:
        taken, self.next = self.next, Sample()
        return taken

    async def adjust_publish_rate(self, rate: float) -> None:
        self.rates.append(rate)


class Java:
    """A client that sends no headers of its own."""

    def __init__(self, session: aiohttp.ClientSession, url: str, log: list[str]) -> None:
        self._session, self.url, self.log = session, url, log

    async def send(self, method: str, path: str, body: Any = None, **headers: str) -> tuple[int, Any]:
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        async with self._session.request(method, self.url + path, data=body, headers=headers) as response:
            return response.status, json.loads(await response.read() or "null")

    async def post(self, path: str, body: str = "") -> Any:
        status, answer = await self.send("POST", path, body.encode())
        assert status == 200, answer
        return answer

    async def get(self, path: str) -> Any:
        """An answer, with counts in the place of its histograms."""
        status, answer = await self.send("GET", path)
        assert status == 200, answer
        return {name: Histogram.decode(value).count if name in LATENCIES else value for name, value in answer.items()}


@asynccontextmanager
async def worker(local: LocalWorker | None = None, token: str = "", **options: float) -> AsyncIterator[Java]:
    log: list[str] = []
    async with (
        serving(local or LocalWorker(), "127.0.0.1", 0, token, log.append, **options) as url,
        aiohttp.ClientSession(skip_auto_headers=["Content-Type"]) as session,
    ):
        yield Java(session, f"{url}/{token}".rstrip("/"), log)


async def test_a_whole_run_of_the_java_coordinator() -> None:
    async with worker(token=TOKEN) as java:
        for _ in range(2):
            assert await java.post("/stop-all") is None
            assert await java.get("/counters-stats") == {
                "messagesSent": 0,
                "messagesReceived": 0,
                "messageSendErrors": 0,
            }
            assert await java.post("/initialize-driver", DRIVER.format("'null'")) is None
            topic, other = await java.post("/create-topics", TOPICS)
            assert topic != other
            assert await java.post("/create-consumers", CONSUMERS % topic) is None
            assert await java.post("/create-producers", PRODUCERS.format(topic)) is None
            assert await java.post("/probe-producers") is None
            await until_async(lambda: java.get("/counters-stats"), lambda counts: counts["messagesReceived"] == 2)
            await java.get("/period-stats")
            for path, body in (("/pause-consumers", ""), ("/start-load", LOAD), ("/adjust-publish-rate", "500.5")):
                assert await java.post(path, body) is None
            paused = await until_async(lambda: java.get("/counters-stats"), lambda counts: counts["messagesSent"] > 9)
            assert paused["messagesReceived"] == 2
            assert await java.post("/reset-stats") is None
            assert await java.post("/resume-consumers") is None
            await until_async(lambda: java.get("/counters-stats"), lambda counts: counts["messagesReceived"] > 9)
            period = await java.get("/period-stats")
            assert period["bytesSent"] == 100 * period["messagesSent"] == 100 * (period["totalMessagesSent"] - 2)
            assert period["endToEndLatency"] == period["messagesReceived"] == period["totalMessagesReceived"] - 2
            assert (await java.get("/cumulative-latencies"))["endToEndLatency"] >= period["endToEndLatency"]


async def test_no_read_takes_the_figures_of_another() -> None:
    async with worker(local := Scripted()) as java:
        await java.post("/initialize-driver", DRIVER.format("'null'"))
        local.happen(5)
        await java.post("/reset-stats")
        local.happen(7)
        assert await java.get("/counters-stats") == {"messagesSent": 12, "messagesReceived": 24, "messageSendErrors": 2}
        assert await java.get("/cumulative-latencies") == dict.fromkeys(LATENCIES, 7)
        local.happen(1)
        totals = {"totalMessagesSent": 13, "totalMessageSendErrors": 3, "totalMessagesReceived": 26}
        period = {"messagesSent": 13, "messageSendErrors": 3, "bytesSent": 1300}
        period |= {"messagesReceived": 26, "bytesReceived": 2600, **dict.fromkeys(LATENCIES, 8)}
        assert await java.get("/period-stats") == period | totals
        assert await java.get("/period-stats") == dict.fromkeys(period, 0) | totals
        assert await java.get("/cumulative-latencies") == dict.fromkeys(LATENCIES, 1)
        for rate in ("0.0", "-3.5", "1.0E7"):
            await java.post("/adjust-publish-rate", rate)
        assert local.rates == [1, 1, 1e7]


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "reason"),
    [
        ("GET", "/stop-all", None, 405, "takes only POST"),
        ("POST", "/stop", None, 404, "no such endpoint"),
        ("POST", "/probe-producers", None, 409, "has no active run"),
        ("POST", "/initialize-driver", "a: [", 400, "the driver file: line 1"),
        ("POST", "/initialize-driver", DRIVER.format("x.PravegaBenchmarkDriver"), 400, "there is no driver"),
        ("POST", "/initialize-driver", b"#" * (1 << 20) + b"\n", 413, "more than 1 MiB"),
        ("POST", "/create-topics", '{"numberOfTopics": 1}', 400, "numberOfPartitionsPerTopic"),
        ("POST", "/create-producers", b'["\xff"]', 400, "not valid"),
        ("POST", "/start-load", '{"payloadData": [], "publishRate": 1}', 400, "payloadData"),
        ("POST", "/adjust-publish-rate", '"Infinity"', 400, "not valid"),
    ],
    ids=lambda value: str(value)[:20],
)
async def test_errors_have_a_status_a_reason_and_a_next_step(
    method: str, path: str, body: str | bytes | None, status: int, reason: str
) -> None:
    async with worker() as java:
        got, answer = await java.send(method, path, io.BytesIO(body) if isinstance(body, bytes) else body)
        assert got == status
        assert reason in answer["reason"]
        assert answer["next_step"]
        assert reason in java.log[-1]
        await java.post("/initialize-driver", DRIVER.format("'null'"))


async def test_a_failure_of_the_system_is_told_but_never_costs_a_finished_result() -> None:
    async with worker(token=TOKEN) as java:
        await java.post("/initialize-driver", DRIVER.format(f"{__name__}:Broken"))
        topic, _ = await java.post("/create-topics", TOPICS)
        status, answer = await java.send("POST", "/create-producers", PRODUCERS.format(topic))
        assert (status, answer["reason"]) == (
            502,
            "the driver could not create a producer: ConnectionError *** was refused",
        )
        await java.post("/create-consumers", CONSUMERS % topic)
        status, answer = await until_async(lambda: java.send("GET", "/period-stats"), lambda got: got[0] != 200)
        assert (status, answer["reason"]) == (502, "a consumer failed: ValueError no such group")
        await java.post("/stop-all")
        assert "topics may be left behind" in java.log[-2]
        assert TOKEN not in str(java.log)


@pytest.mark.parametrize(
    "sign_of_load", [("POST", "/start-load", LOAD), ("GET", "/period-stats")], ids=lambda at: at[1]
)
async def test_a_run_ends_when_its_coordinator_falls_silent(sign_of_load: Sequence[str]) -> None:
    async with worker(silence_seconds=0.01) as java:
        await java.post("/initialize-driver", DRIVER.format("'null'"))
        await java.post("/create-producers", PRODUCERS.format("topic"))
        await java.send(*sign_of_load)
        await until_async(lambda: java.log[-1], "the run has ended, as its coordinator was silent for 0.01 s".__eq__)
        status, answer = await java.send("GET", "/period-stats")
        assert (status, "was silent" in answer["reason"]) == (409, True)
        await java.post("/stop-all")
        await java.post("/initialize-driver", DRIVER.format("'null'"))


async def test_the_java_coordinator_cannot_end_or_read_the_run_of_another() -> None:
    async with worker() as java, RemoteWorker(java.url) as ours:
        await ours.initialize_driver(DriverFile("null", "null"))
        for method, path in (("POST", "/stop-all"), ("GET", "/period-stats"), ("POST", "/pause-consumers")):
            assert (await java.send(method, path))[0] == 409
        await ours.describe()


async def test_a_token_comes_as_a_header_or_in_the_path_and_is_never_repeated() -> None:
    async with worker(token=TOKEN) as java:
        java.url = java.url.removesuffix(f"/{TOKEN}")
        answers = [
            await java.send("GET", "/counters-stats", Authorization=f"Bearer {TOKEN}", Host="worker-1:8080"),
            await java.send("GET", f"/{TOKEN}/counters-stats"),
            await java.send("GET", "/counters-stats"),
            await java.send("GET", "/counters-stats", Authorization="Bearer ünknown"),
            await java.send("GET", f"/{TOKEN}x/counters-stats"),
            await java.send("GET", f"/{TOKEN[:-1]}/counters-stats"),
            await java.send("GET", f"/{TOKEN}/{TOKEN}"),
        ]
        assert [status for status, _ in answers] == [200, 200, 401, 401, 401, 401, 404]
        assert TOKEN[:-1] not in str((answers, java.log))


async def test_a_malformed_request_is_not_logged_with_its_token(caplog: pytest.LogCaptureFixture) -> None:
    async with worker(token=TOKEN) as java:
        reader, writer = await asyncio.open_connection("127.0.0.1", int(java.url.split(":")[2].partition("/")[0]))
        writer.write(f"GET /{TOKEN}/stop all HTTP/1.1\r\n\r\n".encode())
        assert b" 400 " in await reader.readline()
        writer.close()
        assert TOKEN not in caplog.text + str(java.log)


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Host": "localhost:8080"}, 200),
        ({"Host": "[::1]:8080"}, 200),
        ({"Origin": "null"}, 403),
        ({"Sec-Fetch-Site": "cross-site"}, 403),
        ({"Host": "pages.example:8080"}, 403),
        ({"Host": "127.0.0.1.pages.example"}, 403),
    ],
    ids=str,
)
async def test_a_worker_without_a_token_answers_no_web_page(headers: dict[str, str], status: int) -> None:
    async with worker() as java:
        assert (await java.send("POST", "/initialize-driver", DRIVER.format("'null'"), **headers))[0] == status


@pytest.mark.parametrize(
    ("host", "token", "reason"),
    [("0.0.0.0", "", "needs a token"), ("127.0.0.1", "short", "must be 16"), ("127.0.0.1", "a/" * 9, "must be 16")],
)
async def test_a_worker_does_not_start_unprotected(host: str, token: str, reason: str) -> None:
    with pytest.raises(OMSRuntimeException, match=reason):
        await serving(LocalWorker(), host, 0, token, print).__aenter__()


async def test_an_address_in_use_is_refused() -> None:
    async with worker() as java:
        with pytest.raises(OMSRuntimeException, match="the worker cannot listen on"):
            await serving(LocalWorker(), "127.0.0.1", int(java.url.rpartition(":")[2]), "", print).__aenter__()


async def extremes() -> list[Histogram]:
    """The three histograms for the Java coordinator, each with 1,003 latencies up to the longest."""
    local = Scripted()
    local.happen(2, HIGHEST_US // 1_000_000)
    for histogram in local.next.latency.values():
        histogram.record(0)
        for us in range(1, 1001):
            histogram.record(us * 1000)
    return list((await Statistics(local).cumulative_latencies()).values())


async def test_latencies_of_sends_end_at_the_range_of_javas_histograms() -> None:
    summaries = [(each.count, each.summary().p50, each.summary().max / 1000) for each in await extremes()]
    assert summaries == [(1003, 0.501, pytest.approx(seconds, 0.001)) for seconds in (60, 60, 12 * 3600)]


class Jars(JavaServer):
    name = "hdrhistogram"
    artifacts: ClassVar = ("org.hdrhistogram:HdrHistogram:2.1.12",)
    programs: ClassVar = {**JavaServer.programs, "javac": "apt-get install default-jdk-headless"}


@pytest.mark.system("java")
def test_histograms_go_through_javas_library_and_back_with_equal_counts() -> None:
    Jars.program("javac")
    ours = asyncio.run(extremes())
    lines = "".join(f"{seconds} {each.encode()}\n" for seconds, each in zip((60, 60, 12 * 3600), ours, strict=True))
    program = str(Path(__file__).with_name("Histograms.java"))
    command = [Jars.program("java"), *QUICK_START, "-cp", *Jars.class_path(), program]
    done = subprocess.run(command, input=lines, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    for histogram, line in zip(ours, done.stdout.splitlines(), strict=True):
        count, median, encoded = line.split()
        assert (int(count), int(median)) == (1004, 501)
        histogram.record(12_345_678_000)
        back = Histogram.decode(encoded)
        assert (back.count, back.quantiles()) == (1004, histogram.quantiles())
