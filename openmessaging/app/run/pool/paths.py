"""`Paths`: which instructions of a function can run, and which it cannot return without."""

from __future__ import annotations

import dis
from collections.abc import Container, Iterator
from types import CodeType
from typing import Any

_RETURNS = ("RETURN_VALUE", "RETURN_CONST")
_NEVER_CONTINUE = (*_RETURNS, "RAISE_VARARGS", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT")


class Paths:
    """The ways through some code, as a graph whose nodes are the indexes of its instructions.

    `known_true` has the global variables that are neither None nor false. Of a test such as `if db is None:`, only
    one branch is then taken.
    """

    def __init__(self, code: CodeType, known_true: Container[str]) -> None:
        bytecode: Any = dis.Bytecode(code)
        self._instructions: list[dis.Instruction] = list(bytecode)
        self._index_at = {each.offset: index for index, each in enumerate(self._instructions)}
        self._handlers = bytecode.exception_entries
        self._may_suppress = "suppress" in code.co_names
        self._known_true = known_true

        self._end = len(self._instructions)
        """The node that follows every return."""
        self._passed_before = {0: 0}
        """For each node that can be reached, a bit for each instruction that has succeeded on every path to it."""
        self._follow_all()

    def possible(self) -> list[dis.Instruction]:
        """Return the instructions that can run."""
        return [each for index, each in enumerate(self._instructions) if index in self._passed_before]

    def unavoidable(self) -> list[dis.Instruction]:
        """Return the instructions that have succeeded whenever the code returns, unlike those in a branch or a loop."""
        passed = self._passed_before.get(self._end, 0)
        return [each for index, each in enumerate(self._instructions) if passed >> index & 1]

    def _follow_all(self) -> None:
        changed = [0]
        while changed:
            index = changed.pop()
            if index == self._end:
                continue

            before = self._passed_before[index]
            steps = [(each, before | 1 << index) for each in self._after_success(index)]
            steps += [(each, before) for each in self._after_exception(index)]

            for following, passed in steps:
                known = self._passed_before.get(following)
                on_every_path = passed if known is None else passed & known
                if on_every_path != known:
                    self._passed_before[following] = on_every_path
                    changed.append(following)

    def _after_success(self, index: int) -> Iterator[int]:
        instruction = self._instructions[index]
        name = instruction.opname
        if name == "WITH_EXCEPT_START" and not self._may_suppress:  # Nearly all context managers let an error pass.
            return

        if name.startswith("POP_JUMP") and self._tests_known_variable(index):
            jumps = name.endswith(("_TRUE", "_NOT_NONE"))
            yield self._index_at[instruction.argval] if jumps else index + 1
            return

        if name in _RETURNS:
            yield self._end
        if name not in _NEVER_CONTINUE:
            yield index + 1
        if instruction.opcode in dis.hasjrel:
            yield self._index_at[instruction.argval]

    def _after_exception(self, index: int) -> Iterator[int]:
        offset = self._instructions[index].offset
        for handler in self._handlers:
            if handler.start <= offset < handler.end:
                yield self._index_at[handler.target]

    def _tests_known_variable(self, jump: int) -> bool:
        tested = self._instructions[jump - 1]
        if tested.opname == "TO_BOOL":
            tested = self._instructions[jump - 2]
        return tested.opname == "LOAD_GLOBAL" and tested.argval in self._known_true
