"""A window job in one process: it takes over, works or stands by, and tries again after a failure.

The process that started last is the active one. The others watch the checkpoints, and take over when they end.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from typing import Any

import duckdb
from msgspec.structs import asdict, replace

from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument
from openmessaging.model.formats.window_checkpoint import HEARTBEAT, PATIENCE, Checkpoint, PartitionState
from openmessaging.model.spi import Capability, GroupConfig, QueueInfo, SubscriptionSpec
from openmessaging.runtime.failures import text_of
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.runtime.threads.admin.replay import resolve
from openmessaging.streaming.bodies import Values, registry_of
from openmessaging.streaming.capture.waiting import CopyPending
from openmessaging.streaming.chunks import driver_of
from openmessaging.streaming.queries.database import open_database
from openmessaging.streaming.windows import inference
from openmessaging.streaming.windows.captured.reading import Reading
from openmessaging.streaming.windows.definition import Definition
from openmessaging.streaming.windows.lookups import Lookups
from openmessaging.streaming.windows.parsing import Parser
from openmessaging.streaming.windows.processor import Processor
from openmessaging.streaming.windows.shapes import shape_of
from openmessaging.streaming.windows.source import Source
from openmessaging.streaming.windows.work import FunctionWork, QueryWork, Work, also_reading
from openmessaging.streaming.windows.writer import NoLongerActive, Writer
from openmessaging.system.supervisor import SupervisedThread

logger = logging.getLogger("openmessaging.app")
POLL = 0.1
"""Seconds between polls of the queues."""
_WATCH, _LONGEST_PAUSE = 0.5, 30.0
_LONGEST_STEP = 900.0
"""Seconds after which a step counts as hanging."""
_READERS = 8


class Job:
    """A window job on a connection of its own, which it closes.

    Args:
        mq: the connection.
        definition: the job.
        registry: the URL of the schema registry; None: the store's own.
        finish: as for `FunctionWork`.
    """

    def __init__(
        self, mq: AccessPoint, definition: Definition, registry: str | None, finish: Callable[[Any], Any]
    ) -> None:
        self.definition = definition
        self.failure: BaseException | None = None
        """Why the last attempt to work or to watch has failed."""
        self.caught_up_at = 0.0
        """The monotonic time at which the last step began that left no work for this process."""
        self.counts_pause = False
        """Whether the time between runs is idle time. Otherwise it may be an outage, which holds up senders too."""
        self._mq, self._registry, self._finish = mq, registry, finish
        self._restart = (
            f"To start again without its open windows, stop the job and delete the queue {definition.checkpoint_queue}"
            ", or give it another name="
        )
        self._stack = ExitStack()
        self._stopping = threading.Event()
        self._thread: SupervisedThread | None = None
        self._claimed: Checkpoint | None = None
        self._processor: Processor | None = None
        self._busy_since: float | None = None
        self._held_back: dict[str, list[int]] = {}
        """The offsets of the job's group, for each queue whose retention waits for it."""
        self._last_seen: tuple[object, float] = (None, 0.0)

    def open(self) -> None:
        """Check the job and take it over. Raises OMSRuntimeException."""
        definition, mq = self.definition, self._mq
        with ExitStack() as stack:
            self._driver = driver_of(stack.enter_context(mq))
            # With one thread, floats are summed in the same order each time.
            self._database = stack.enter_context(open_database(threads=1))
            self._set_zone()
            self._readers = stack.enter_context(ThreadPoolExecutor(_READERS, "openmessaging-window"))
            registry = registry_of(mq, self._registry)
            self._values = {
                each: stack.enter_context(closing(Values(mq.full(each), registry))) for each in definition.queues
            }
            self._work = self._made_work()
            self._lookups = Lookups(mq, definition, self._registry, self._work.uses)
            self._writer = Writer(mq, definition.checkpoint_queue, self._restart)
            self._layout = definition.layout(mq.full)
            self._check_queues()
            self._hold_back(self._writer.provide())
            self._check_layout(self._writer.newest())  # before a process that works is displaced
            with suppress(CopyPending):  # the first window checks them too
                self._check_columns()
            with suppress(NoLongerActive):
                self._take_over()
            self._stack = stack.pop_all()

    def start(self) -> None:
        """Work in the background until `close`. A test kit calls `step` instead."""
        if not self.results and self._mq.system != "memory":
            self._lookups.expect_pipelines(time.monotonic())
        self._thread = SupervisedThread("window-job", self._run)
        self._thread.start()
        SupervisedThread("window-heartbeat", self._beat).start()

    def step(self, now: float) -> bool:
        """Read messages, close the windows that are due, and return whether more is waiting. `now` is monotonic."""
        try:
            if self._processor is None:
                checkpoint, self._claimed = self._claimed or self._take_over(), None
                self._processor = Processor(
                    self._mq, self.definition, checkpoint, self._sources(checkpoint),
                    self._work, self._lookups, self._writer, self._readers, round(now * 1000),
                )  # fmt: skip
                return True  # that may have taken long, which must not count as silence
            return self._processor.step(round(now * 1000), counts_pause=self.counts_pause)
        except BaseException:
            self._processor = self._claimed = None
            raise

    def silence_needed(self, now: float) -> float | None:
        """The seconds after which a window may close if nothing arrives; None if none would."""
        found = None if self._processor is None else self._processor.silence_needed(round(now * 1000))
        return None if found is None else found / 1000

    @property
    def results(self) -> int | None:
        """The number of results so far; None while this process stands by."""
        held = self._writer.held
        return None if held is None else held.counts.results

    def problems(self, *, outages: bool) -> list[str]:
        """Why the job makes no progress. Without `outages`, only what a restart may mend."""
        since = self._busy_since
        if since is not None and time.monotonic() - since > _LONGEST_STEP:
            return [f"one step has lasted for more than {_LONGEST_STEP:g} s"]
        failure, processor = self.failure, self._processor
        problem = text_of(failure) if failure is not None else processor.problem if processor else None
        return [problem] if outages and problem is not None else []

    def check_has_counted(self) -> None:
        """Raise OMSRuntimeException (`Code.BAD_PARAMETER`) if this process has found only late or invalid messages, or
        a stalled copy.
        """
        if (processor := self._processor) and (pending := processor.pending) and pending.is_stalled:
            text = f"window {self.definition.name} waits for {pending}, which makes no progress"
            raise bad_argument(text, next_step=pending.cure)
        if (processor := self._processor) and (found := processor.streaks.in_vain()):
            raise bad_argument(f"window {self.definition.name} has counted nothing: {found[0]}", next_step=found[1])

    def progress(self) -> tuple[Checkpoint, dict[str, list[tuple[int, int]]]] | None:
        """The newest checkpoint and the offsets of the job's queues. Raises OMSRuntimeException."""
        found = self._writer.held or self._writer.newest()
        offsets = {queue: self._driver.describe_queue(queue).offsets for queue in self._layout.times}
        return None if found is None else (found, offsets)

    def close(self, grace: float) -> None:
        """Finish the current step within `grace` seconds, and leave the job to a process that stands by."""
        self._stopping.set()
        if self._thread is not None:
            self._thread.stop_restarting()
            self._thread.join(grace)
        if self._thread is not None and self._thread.is_alive():
            logger.warning("window %s stops in the middle of a step, which will be repeated", self.definition.name)
            self._database.interrupt()
            self._mq.close()  # so that the step cannot commit
            return
        with self._stack, suppress(NoLongerActive, OMSRuntimeException):  # a successor needs only the last checkpoint
            if self._processor is not None:
                self._writer.commit(self._processor.checkpoint(), ())
            self._move_groups()
            self._writer.repeat(owner="")

    def _run(self) -> None:
        pause = _WATCH
        while not self._stopping.is_set():
            began = time.monotonic()
            try:
                is_active = bool(self._processor or self._claimed) or self._is_vacant(began)
                self._busy_since, only_loads = began, is_active and self._processor is None
                has_more = is_active and self.step(began)
            except BaseException as failure:  # also a function's SystemExit, which would end this thread silently
                pause = self._note(failure, pause)
                self._stopping.wait(pause)
                continue
            finally:
                self._busy_since = None
            if only_loads and has_more:  # the step that failed is yet to come
                continue
            if self.failure is not None:
                logger.info("window %s works again", self.definition.name)
            self.failure, pause = None, _WATCH
            if not has_more:
                self._rest(began, is_active)

    def _rest(self, began: float, is_active: bool) -> None:
        """Pause after a step that has left nothing to do for now."""
        pending = self._processor.pending if self._processor else None
        if pending is None or pending.is_stalled:
            self.caught_up_at = began
        self._stopping.wait(POLL if is_active and pending is None else _WATCH)

    def _note(self, failure: BaseException, pause: float) -> float:
        """Report a failure, and return the pause before the next attempt."""
        name, is_ours = self.definition.name, isinstance(failure, OMSRuntimeException)
        if isinstance(failure, NoLongerActive) or getattr(failure, "code", None) == Code.PRODUCER_ID_ALREADY_EXISTS:
            logger.info("window %s stands by", name)
            return _WATCH
        if self._stopping.is_set():
            return 0.0
        if self.failure is None or text_of(self.failure) != text_of(failure):
            logger.error(
                "window %s failed, trying again: %s", name, text_of(failure), exc_info=None if is_ours else failure
            )
        self.failure = failure
        with suppress(NoLongerActive, OMSRuntimeException):
            self._writer.repeat(problem=text_of(failure)[:2_000])
        return min(2 * pause, _LONGEST_PAUSE)

    def _beat(self) -> None:
        """Send heartbeats to the standby processes, also during a long step."""
        has_failed = False
        while not self._stopping.wait(HEARTBEAT / 2):
            with suppress(NoLongerActive, OMSRuntimeException):  # the next commit reports it
                if time.monotonic() - self._writer.written_at > 1.25 * HEARTBEAT and not self.problems(outages=False):
                    self._writer.repeat()
            try:
                self._move_groups()
                has_failed = False
            except OMSRuntimeException as failure:
                if not has_failed and not self._stopping.is_set():
                    logger.warning(
                        "window %s cannot release the messages it has used: %s", self.definition.name, failure
                    )
                has_failed = True

    def _is_vacant(self, now: float) -> bool:
        """Whether no other process is making progress."""
        found = self._writer.newest()
        if found is None or found.owner in ("", self._writer.owner):
            return True
        self._check_layout(found)
        sign = (found.owner, found.problem is None and found.written_ms)
        if sign != self._last_seen[0]:
            self._last_seen = sign, now
        return now - self._last_seen[1] >= PATIENCE

    def _take_over(self) -> Checkpoint:
        found = self._writer.claim()
        self._check_layout(found)
        sends_to = self._mq.full(self.definition.sends_to)
        if found is None:
            infos = [self._driver.describe_queue(queue) for queue in self._layout.times]
            starts = {each.name: resolve(self._driver, each, self.definition.start) for each in infos}
            partitions = {
                each.name: [
                    PartitionState(at, at, read_to=end if at == end else None)
                    for at, (_, end) in zip(starts[each.name], each.offsets, strict=True)
                ]
                for each in infos
            }
            found = Checkpoint(layout=self._layout, sends_to=sends_to, partitions=partitions)
        elif found.owner not in ("", self._writer.owner):
            logger.info("window %s takes over from %s", self.definition.name, found.owner)
        try:
            self._claimed = self._writer.hold(replace(found, sends_to=sends_to))
        except OMSRuntimeException as failure:
            if failure.code == Code.PRODUCER_ID_ALREADY_EXISTS:  # by a process that started at the same moment
                raise NoLongerActive from None
            raise
        return self._claimed

    def _set_zone(self) -> None:
        """Make the job's zone that of its query, and of times that name none."""
        try:
            self._database.execute("set TimeZone = ?", [self.definition.timezone])
        except duckdb.Error:
            text = f"timezone: DuckDB does not know {self.definition.timezone!r}"
            raise bad_argument(text, next_step="Give a name of pg_timezone_names()", field="timezone") from None

    def _made_work(self) -> Work:
        definition = self.definition
        if definition.sql is not None:
            return QueryWork(definition, definition.sql, self._database)
        if definition.function is None:
            step = "Give it sql=, or write @app.window(…) above a function"
            raise bad_argument(f"window {definition.name} has nothing to compute", next_step=step, field="sql")
        return FunctionWork(definition, definition.function, self._finish)

    def _sources(self, checkpoint: Checkpoint | None) -> list[Source]:
        definition, found = self.definition, []
        for name, time_text in definition.times.items():
            queue, key = self._mq.full(name), definition.session_key
            stored = checkpoint.columns.get(queue) if checkpoint else None
            kind = definition.schemas.get(name) or (inference.from_text(stored) if stored else inference.NO_COLUMNS)
            is_used = also_reading(self._work.uses, f"{time_text} {key or ''}")
            parser = Parser(
                queue, self._values[name], kind, time_text, key, is_used, self._database, operation=definition.changes
            )
            states = checkpoint.partitions[queue] if checkpoint else []
            reading = Reading(definition, name, shape_of(self._layout), self._values[name], is_used)
            found.append(Source(self._mq, queue, parser, states, self._restart, reading))
        return found

    def _check_queues(self) -> None:
        mq, definition = self._mq, self.definition
        for queue in (*definition.queues, *definition.tables, definition.sends_to):
            self._driver.partition_count(mq.full(queue))  # creates it, where that is allowed
        for queue in self._layout.times:
            info = self._driver.describe_queue(queue)
            if info.config.get("compact"):
                text = f"{queue} is compacted, so it does not keep the messages of open windows"
                raise bad_argument(text, next_step="Look values up in it with tables=", field="queue")
            self._hold_back(info)

    def _check_layout(self, found: Checkpoint | None) -> None:
        if found is not None and found.layout != self._layout:
            old, new = asdict(found.layout), asdict(self._layout)
            changes = "; ".join(f"{name} was {old[name]}, is {new[name]}" for name in old if old[name] != new[name])
            text = (
                f"window {self.definition.name} has open windows of another kind ({changes}; the unit is {new['unit']})"
            )
            raise bad_argument(text, next_step=self._restart, field="name")

    def _check_columns(self) -> None:
        """Try the time, the key and the query on declared columns."""
        sources, definition = self._sources(None), self.definition
        for source in sources:
            source.parser.check()
        if all(definition.schemas.get(each) for each in (*definition.queues, *definition.tables)):
            closed = shape_of(self._layout).close([each.rows() for each in sources], None, 0)
            tables = self._lookups.current()
            if isinstance(self._work, QueryWork):  # a function is only called for real windows
                self._work.results(closed, tables)

    def _hold_back(self, info: QueueInfo) -> None:
        """Create a group that never receives, if the queue keeps messages for its groups."""
        retention = info.config.get("retention", "consumed" if self._mq.is_own else None)
        keeps = retention == "consumed" or self._driver.traits.retention == "groups"
        if keeps and Capability.SEEK in self._driver.capabilities:
            group = self.definition.checkpoint_queue
            if group not in info.groups:
                self._driver.subscribe(SubscriptionSpec(info.name, group, GroupConfig())).close()
            self._held_back[info.name] = []

    def _move_groups(self) -> None:
        """Let the system delete what the last checkpoint does not need."""
        offset, checkpoint = self._writer.needed_from, self._writer.held
        if checkpoint is None:
            return
        for queue, before in self._held_back.items():
            if queue == self._writer.queue:
                starts = [offset - offset % 100]
            else:
                states = checkpoint.partitions[queue]
                starts = [it.start if it.start < it.position else max(it.start, it.read_to or 0) for it in states]
            if self._driver.traits.offsets == "shared":
                starts = [min(starts)] * len(starts)
            if starts != before:
                self._driver.seek_group(queue, self.definition.checkpoint_queue, starts)
                self._held_back[queue] = starts
