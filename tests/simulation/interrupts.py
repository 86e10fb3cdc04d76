"""Simulation of Ctrl-C at any instruction of a call.

Like `broker.py`, but without disk faults; every third store is in memory. KeyboardInterrupt is raised where Python runs
signal handlers: after a call, on function entry and at a loop's back edge. Afterwards the next call must work, nothing
may hang, and the state must match the log. At the end every stored message must arrive.
"""

from __future__ import annotations

import dis
import random
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack
from functools import cache
from types import CodeType, FrameType
from typing import Any, Self

from openmessaging.broker.atomic.transactor import Transactor
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import decode
from openmessaging.broker.store import open_memory
from openmessaging.model.spi import OutgoingBatch
from openmessaging.simulation.seeds import main
from tests.garbage import collector_paused
from tests.simulation.broker import BrokerRun
from tests.simulation.model import Consumers

HANG_TIMEOUT = 30.0
"""Seconds after which a run counts as hung."""
_POINTS = 500
"""Approximate number of interrupt points in a long call."""
_OTHERS = ("simulation", "logging")
"""Code with these path fragments is never interrupted."""


class Interrupter:
    """Raises KeyboardInterrupt in this thread at the n-th point where a signal handler could run."""

    def __init__(self) -> None:
        self.passed = 0
        """Points that were passed in the latest block."""
        self._at = 0
        self._paused = ExitStack()

    def at(self, point: int) -> Self:
        """Return a context manager that raises KeyboardInterrupt at the n-th place where Python checks for signals."""
        self.passed = 0
        self._at = point
        return self

    def __enter__(self) -> None:
        self._paused.enter_context(collector_paused())
        sys.settrace(self._enter)

    def __exit__(self, *_: object) -> None:
        sys.settrace(None)
        self._paused.close()

    def _enter(self, frame: FrameType, event: str, argument: Any) -> Callable[..., Any] | None:
        del event, argument
        if any(name in frame.f_code.co_filename for name in _OTHERS):
            return None
        frame.f_trace = self._step  # newer Pythons turn on opcode events only for a frame that has its tracer
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        return self._step

    def _step(self, frame: FrameType, event: str, argument: Any) -> Callable[..., Any]:
        del argument
        if event == "opcode" and frame.f_lasti in points(frame.f_code):
            self.passed += 1
            if self.passed == self._at:
                raise KeyboardInterrupt
        return self._step


@cache
def points(code: CodeType) -> frozenset[int]:
    """Return the instruction offsets at which the interpreter checks for signals."""
    found = set()
    after = False
    for instruction in dis.get_instructions(code):
        if after:
            found.add(instruction.offset)
        after = instruction.opname.startswith(("CALL", "RESUME"))
        if instruction.opname.startswith("JUMP_BACKWARD") and isinstance(instruction.argval, int):
            found.add(instruction.argval)
    return frozenset(found)


class InterruptsRun(BrokerRun):
    """One run of the interrupt simulation."""

    def __init__(self, seed: int, hang_timeout: float = HANG_TIMEOUT) -> None:
        self._hang_timeout = hang_timeout
        self._interrupter = Interrupter()
        self._kind = ""
        """Name of the interruptible action; empty outside of one."""
        self._in_memory = seed % 3 == 2
        super().__init__(seed)

    def _open(self) -> None:
        if not self._in_memory:
            return super()._open()
        self.store = open_memory(self.options, clock=self.clock, chance=self.random, background=False)
        self.consumers = Consumers(self.store, self.clock, self.model, self.configs)
        return None

    def run(self, steps: int = 60) -> str:
        """Run in a separate thread, so that a hang can be reported with its stack."""
        outcome: Future[str] = Future()

        def work() -> None:
            try:
                outcome.set_result(super(InterruptsRun, self).run(steps))
            except BaseException as cause:
                outcome.set_exception(cause)

        thread = threading.Thread(target=work, daemon=True)
        thread.start()
        try:
            return outcome.result(3 * self._hang_timeout)
        except TimeoutError:
            frame = sys._current_frames().get(thread.ident or 0)
            raise AssertionError(f"it hangs:\n{''.join(traceback.format_stack(frame))}") from None

    def _actions(self) -> list[Callable[[], None]]:
        return (
            [self._interrupted(self._send)] * 30 + [self._interrupted(self._receive)] * 30
            + [self._interrupted(self._settle)] * 30 + [self._interrupted(self._flush)] * 5
            + [self._interrupted(self._submit)] * 10 + [self._interrupted(self._commit)] * 5
            + [self._wait] * 8 + [self._maintain] * 8
        )  # fmt: skip

    def _interrupted(self, action: Callable[[], None]) -> Callable[[], None]:
        def act() -> None:
            self._kind = action.__name__
            try:
                action()
            finally:
                self._kind = ""

        return act

    def _settle(self) -> None:
        name = self.random.choice(list(self.configs))
        held = self.model.pick(name, self.random)
        if held is None:
            return
        group, runner, offsets = self.consumers.groups[name], self.store.runner, [held.offset]
        if held.deadline_ms > self.clock.now_ms() and self._try(lambda: runner.ack(group.id, held.lease_id, offsets)):
            self.model.settling(name, held)
        else:  # either settled or redelivered
            self.model.lapsed(name, held)

    def _submit(self) -> None:
        """Submit messages asynchronously and wait for their confirmation."""
        runner = self.store.runner
        answers: list[threading.Event] = []

        def submit(batches: list[OutgoingBatch]) -> None:
            answered = threading.Event()
            runner.submit_soon(lambda: bool(runner.stage_send_locked(batches)), lambda _: answered.set(), inline=False)
            answers.append(answered)

        self._send_by(submit)
        for answered in answers:
            assert answered.wait(self._hang_timeout), "a submitted send was never confirmed"

    def _commit(self) -> None:
        self._send_by(lambda batches: Transactor(self.store.runner).commit(batches, []))

    def _try(self, call: Callable[[], object]) -> bool:
        """Make a call, and sometimes interrupt it. No other error is allowed."""
        kind = self._kind
        if not kind or self.random.random() < 0.5:
            call()
            return True
        try:
            with self._interrupter.at(self.random.randrange(1, _POINTS)):
                call()
        except KeyboardInterrupt:
            self.faults.append(f"{kind} at {self._interrupter.passed}")
        else:
            return True
        self._check()
        return False

    def _check(self) -> None:
        """Check that a started commit finishes by itself and that the state matches the log."""
        runner = self.store.runner
        end = time.monotonic() + self._hang_timeout
        while runner.current_flush is not None:
            assert time.monotonic() < end, "the writer never finishes"
            time.sleep(0)
        with runner.lock:
            found = self.store.maintenance.snapshots.newest()
            again = Engine(runner.contents, random.Random(0), runner.engine.limits)
            if found is not None:
                again.restore(found[1])
            for stored in runner.storage.entries(0 if found is None else found[0] + 1):
                again.apply(decode(stored.body)[0], stored.index)
            assert again.snapshot() == runner.engine.snapshot(), "the state does not match the log"

    def _heal_and_drain(self) -> None:
        """Drain the store, then again after a restart unless it is in memory."""
        self.clock.advance(60)  # expires the leases of interrupted calls
        self.model.expired(self.clock.now_ms())
        self._maintain()
        self.store.runner.flush()
        for name in self.configs:
            self.consumers.drain(name)
        if not self._in_memory:
            super()._heal_and_drain()


if __name__ == "__main__":
    sys.exit(main(InterruptsRun))
