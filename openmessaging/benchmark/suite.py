"""Workloads on systems, in turns: the work of `oms bench run`."""

from __future__ import annotations

import asyncio
import math
import os
import shutil
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import Random
from typing import Annotated, Literal, NamedTuple, cast

from msgspec import Meta
from msgspec.structs import replace

from openmessaging.benchmark import files, machine
from openmessaging.benchmark.driver_file import DriverFile
from openmessaging.benchmark.load import bodies
from openmessaging.benchmark.load.coordinator import Status
from openmessaging.benchmark.load.measure import Run
from openmessaging.benchmark.load.worker import MAX_TOPICS, LocalWorker, Worker
from openmessaging.benchmark.results.result import Result
from openmessaging.benchmark.results.result_file import write_result
from openmessaging.benchmark.servers import BenchServer
from openmessaging.benchmark.systems import MIN_FREE_BYTES, Client, System, Target, systems_of
from openmessaging.benchmark.workload import FLAT_OUT, Workload, read_workloads
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.system.fine_clock import Clock
from openmessaging.testing.servers import Missing

Source = Workload | str | os.PathLike[str]
MAX_CLIENTS = 20_000
"""Producers and consumers of one worker."""
CEILING_SECONDS = 0.2
QUIET_SECONDS = 0.25
QUIET_CHECKS = 8


class Progress:
    """A receiver of the events of a running benchmark. Subclass it to display them."""

    def note(self, text: str) -> None:
        """Handle an event outside a run, such as the start of a server."""

    def begin(self, number: int, total: int, workload: Workload, system: str) -> None:
        """Handle the start of a run."""

    def status(self, status: Status) -> None:
        """Handle the start of a phase of the run, or the end of one of its periods."""

    def end(self, result: Result, file: Path | None) -> None:
        """Handle the end of a run. `file` is the result's file, if one was written."""


def run(
    workloads: Source | Sequence[Source] = "simple",
    on: Target | Sequence[Target] = "embedded",
    *,
    output: str | os.PathLike[str] | None = None,
    repeats: int = 1,
    time_scale: float = 1.0,
    client: Client = "native",
    sync: Literal["always", "later"] = "always",
    workers: int | Sequence[str] = 1,
    folder: str | os.PathLike[str] | None = None,
    progress: Progress | None = None,
) -> list[Result]:
    """Run each workload on each system.

    ```python
    for result in run("simple", on="embedded", time_scale=0.1):
        print(result.driver, result.publish_rate, result.failed)
    ```

    Args:
        workloads: `Workload` objects, workload files, or names of built-in workloads. Default: `"simple"`.
        on: The systems to measure: names of systems to start (such as `embedded`, `oms` or `kafka`), URLs, driver files
            or driver classes. Default: `"embedded"`.
        output: A directory in which each result is saved as soon as its run ends. By default, no files are written.
        repeats: The number of runs of each workload on each system. The systems alternate, and each round starts with a
            different system. Default: 1.
        time_scale: A factor for all durations and backlogs. Default: 1.0.
        client: Whether a named system or a URL is driven through its own Python client (`"native"`), through this
            library's API (`"api"`), or through both. Default: `"native"`.
        sync: Whether the systems that the benchmark starts sync to disk before each acknowledgement (`"always"`) or
            afterwards (`"later"`). Default: `"always"`.
        workers: The number of processes that generate the load, or the URLs of `oms bench worker` processes. Default:
            1.
        folder: The directory in which the systems that the benchmark starts keep their data. Default: the temporary
            directory.
        progress: A `Progress` object that receives the events of the benchmark.

    Returns:
        The results, in the order of the runs. Check `Result.failed` before you use the figures of a result.

    Raises:
        OMSRuntimeException: A workload or a system cannot be run (`ErrorKind.BAD_ARGUMENT`), which is checked before
            anything runs. Or a server does not start (`ErrorKind.UNAVAILABLE`).
    """
    files.checked("repeats", repeats, Annotated[int, Meta(ge=1)])
    files.checked("client", client, Client)
    files.checked("sync", sync, Literal["always", "later"])
    workers = files.checked(
        "workers", workers, Annotated[int, Meta(ge=1, le=256)] | Annotated[list[str], Meta(min_length=1)]
    )
    with suppress(RuntimeError):
        asyncio.get_running_loop()
        raise bad_argument("a benchmark needs an event loop of its own", next_step="Call it with asyncio.to_thread")
    progress = progress or Progress()
    sources: list[Source] = _list(workloads)
    chosen = [each.scaled(time_scale) for source in sources for each in _read(source)]
    if folder is not None and not os.path.isdir(folder):  # a mistyped one would be created on another disk
        raise bad_argument(f"{folder} is not a directory", next_step="Name one that exists on the disk to measure")
    destination = _directory(output)
    with tempfile.TemporaryDirectory(prefix="oms-bench-", dir=_directory(folder), ignore_cleanup_errors=True) as data:
        systems = systems_of(_list(on), client, sync == "always", Path(data).absolute(), progress.note)
        _check(chosen, systems, workers if isinstance(workers, int) else len(workers))
        if sync == "later" and not any(system.holds_data for system in systems):
            raise bad_argument(
                "sync applies only to systems that the benchmark starts", next_step="Set the durability on your server"
            )
        suite = _Suite(progress, destination)
        try:
            with asyncio.Runner(loop_factory=loop_factory()) as runner:
                runner.run(suite.run(chosen, systems, repeats, workers))
        except SystemExit as cause:  # whose code could be that of success
            raise error(
                Code.SERVER_ERROR, "a driver called sys.exit", next_step="Raise an exception instead"
            ) from cause
    if suite.interrupted:
        raise KeyboardInterrupt
    return suite.results


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    """uvloop where there is one, as every system's client gains from it."""
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop
    return uvloop.new_event_loop


def _list[T](given: T | Sequence[T]) -> list[T]:
    return list(given) if isinstance(given, list | tuple) else [cast("T", given)]


def _read(source: Source) -> list[Workload]:
    if not isinstance(source, Workload | str | os.PathLike):
        raise bad_argument(f"{source!r:.80} is not a workload", next_step="Give a Workload, a file or a built-in name")
    return [source] if isinstance(source, Workload) else read_workloads(source)


def _directory(path: str | os.PathLike[str] | None) -> Path | None:
    if path is None:
        return None
    try:
        Path(path).mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=path).close()
    except OSError as cause:
        raise bad_argument(f"{path}: {cause.strerror}", next_step="Name a directory that you can write to") from None
    return Path(path)


def _check(workloads: Sequence[Workload], systems: Sequence[System], workers: int) -> None:
    """Validate all workloads against all systems before the first run."""
    if not workloads or not systems:
        raise bad_argument("there is nothing to run", next_step="Give a workload and a system")
    for workload in workloads:
        place = workload.file or workload.name
        bodies.payloads(workload, Random(0))  # noqa: S311 - for load
        per_topic = workload.producers_per_topic + workload.subscriptions * workload.consumer_per_subscription
        if workload.topics > MAX_TOPICS:
            raise files.bad_value("topics", f"a run has at most {MAX_TOPICS:,}", "Lower it").located(place)
        if (clients := (len(workload.existing_topics) or workload.topics) * per_topic) > MAX_CLIENTS * workers:
            reason = f"{place}: it needs {clients:,} producers and consumers, and a worker has at most {MAX_CLIENTS:,}"
            raise bad_argument(reason, next_step="Add workers")
        stored = workload.consumer_backlog_size_gb * 2**30 / max(1, workload.subscriptions)
        for system in systems:
            if system.holds_data and workload.existing_topics:
                reason = f"{system.driver.name} is started for the run, and has no topics"
                raise files.bad_value("existingTopics", reason, "Give the URL of your system to --on").located(place)
            if system.holds_data and stored + MIN_FREE_BYTES > (free := shutil.disk_usage(system.folder).free):
                reason = (
                    f"{place}: it needs {(stored + MIN_FREE_BYTES) / 2**30:,.1f} GiB, and {free / 2**30:,.1f} are free"
                )
                raise bad_argument(reason, next_step="Shorten it with --time-scale, or name another disk with --folder")
            in_process = system.driver.driver_class == "null" or "memory:" in system.driver.settings.get("url", "")
            if in_process and workers > 1 and workload.subscriptions:
                raise bad_argument(f"{system.driver.name} lives in one process", next_step="Use one worker")


class _Shape(NamedTuple):
    """The keys of a workload on which the generator's cost depends most."""

    batch_size: int
    max_in_flight: int
    subscriptions_per_topic: int


def _shape(workload: Workload) -> _Shape:
    window = workload.max_in_flight
    return _Shape(min(workload.batch_size, window or workload.batch_size), window, min(1, workload.subscriptions))


async def _wait_until_idle() -> None:
    """Wait until the machine is idle, so that the last run's cleanup does not slow the next run."""
    for _ in range(QUIET_CHECKS):
        before = machine.read_cpu([])
        await asyncio.sleep(QUIET_SECONDS)
        if machine.read_cpu([]).busy - before.busy < QUIET_SECONDS / 5:
            return


class _Suite:
    def __init__(self, progress: Progress, output: Path | None) -> None:
        self._progress, self._output = progress, output
        self._clock = Clock()
        self.results: list[Result] = []
        self.interrupted = False

    async def run(
        self, workloads: Sequence[Workload], systems: Sequence[System], repeats: int, workers: int | Sequence[str]
    ) -> None:
        async with AsyncExitStack() as stack:
            team = await self._workers(workers, systems, stack)
            shapes = dict.fromkeys(map(_shape, workloads))
            ceilings = {shape: await self._ceiling(shape, systems[0].folder) for shape in shapes}
            for server, system in {each.server: each for each in reversed(systems) if each.server}.items():
                stack.callback(server.stop)
                await self._start(server, system)
            turns = [
                (workload, systems[(repeat + at) % len(systems)])
                for repeat in range(repeats)
                for workload in workloads
                for at in range(len(systems))
            ]
            for number, (workload, system) in enumerate(turns, 1):
                if system.server and (not system.server.all_processes or system.server_exit_code() is not None):
                    system.server.kill()
                    await self._start(system.server, system)
                if number > 1 and turns[number - 2][1].holds_data:
                    await _wait_until_idle()
                self._progress.begin(number, len(turns), workload, system.driver.name)
                each = Run(workload, system, team, self._clock, ceilings[_shape(workload)])
                self._keep(await each.measure(self._progress.status), workload)
                if each.interrupted and (workload.seconds < math.inf or each.result.failed):
                    self.interrupted = True
                if each.interrupted:
                    return
                if system.server and each.restarted_server:
                    await self._warm_up(system.server, system)

    async def _workers(
        self, workers: int | Sequence[str], systems: Sequence[System], stack: AsyncExitStack
    ) -> Sequence[Worker]:
        if workers == 1:
            return [LocalWorker(self._clock)]
        from openmessaging.benchmark.workers import connected

        return await stack.enter_async_context(connected(workers, systems))

    async def _ceiling(self, shape: _Shape, folder: Path) -> dict[int, float]:
        """Measure the generator on the null driver: messages per CPU second by size."""
        ceiling = {}
        for size in (100, 1024):
            result = await self._flat_out(
                System(DriverFile("null", "null"), folder), CEILING_SECONDS, message_size=size, **shape._asdict()
            )
            if result.details and result.details.cpu.client_per_million:
                ceiling[size] = 1e6 / result.details.cpu.client_per_million
        rates = " and ".join(f"{rate:,.0f} of {size:,} B" for size, rate in ceiling.items())
        how = f"{shape.batch_size:,} in a send" + f", {shape.max_in_flight:,} in flight" * bool(shape.max_in_flight)
        how += ", with a consumer" * shape.subscriptions_per_topic
        self._progress.note(f"the generator alone does {rates} in a CPU second, {how}")
        return ceiling

    async def _start(self, server: BenchServer, system: System) -> None:
        self._progress.note(f"starting {server.name}")
        try:
            server.start()
        except (Missing, OSError) as cause:
            reason = f"{server.name} did not start: {cause}"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="Give the URL of a server") from None
        await self._warm_up(server, system)

    async def _warm_up(self, server: BenchServer, system: System) -> None:
        if seconds := server.warm_up_seconds:
            self._progress.note(f"warming up {server.name} for {seconds:g} s")
            await self._flat_out(system, seconds / 2, batch_size=1, max_in_flight=4)
            await self._flat_out(system, seconds / 2, message_size=100)

    async def _flat_out(self, system: System, seconds: float, **keys: int) -> Result:
        workload = Workload(producer_rate=FLAT_OUT, test_duration_minutes=seconds / 60, warmup_duration_minutes=0)
        each = Run(replace(workload, **keys), system, [LocalWorker(self._clock)], self._clock, {})
        result = await each.measure(lambda _: None)
        if each.interrupted:
            raise asyncio.CancelledError
        return result

    def _keep(self, result: Result, workload: Workload) -> None:
        self.results.append(result)
        file = None
        if self._output is not None:
            try:
                file = write_result(result, self._output, Path(workload.file).stem or workload.name)
            except OSError as cause:
                reason = f"the result cannot be written to {self._output}: {cause.strerror}"
                raise error(
                    Code.STORAGE_SERVICE_ERROR, reason, next_step="Free some space, or name another directory"
                ) from None
        self._progress.end(result, file)
