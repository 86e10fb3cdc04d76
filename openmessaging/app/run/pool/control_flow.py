"""`ControlFlow`: which instructions of a function can run, and which of them run in every call that returns.

The second question is that of dominators in a control-flow graph. It is answered by the usual iterative analysis.
"""

from __future__ import annotations

import dis
from collections.abc import Container, Iterator
from types import CodeType
from typing import Any

_RETURNS = ("RETURN_VALUE", "RETURN_CONST")
_NEVER_CONTINUE = (*_RETURNS, "RAISE_VARARGS", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT")


class ControlFlow:
    """The control-flow graph of a code object. Its nodes are the indexes of the instructions.

    Args:
        code: The code of a function.
        known_true: The names of the global variables that are neither None nor false. After a test of one of them,
            such as `if db is None:`, only the branch that is taken counts.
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
        """For each reachable node, the bit set of the instructions that have succeeded on every path to it."""
        self._analyse()

    def possible(self) -> list[dis.Instruction]:
        """Return the instructions that can run."""
        return [each for index, each in enumerate(self._instructions) if index in self._passed_before]

    def unavoidable(self) -> list[dis.Instruction]:
        """Return the instructions that must succeed for the code to return.

        This leaves out those in a branch or a loop, and those whose exceptions are caught.
        """
        passed = self._passed_before.get(self._end, 0)
        return [each for index, each in enumerate(self._instructions) if passed >> index & 1]

    def _analyse(self) -> None:
        """Fill `_passed_before`. A node is visited again whenever its set has shrunk."""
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
        """Yield the nodes that can follow an instruction that does not raise."""
        instruction = self._instructions[index]
        name = instruction.opname

        # Apart from `contextlib.suppress`, hardly any context manager swallows an exception.
        if name == "WITH_EXCEPT_START" and not self._may_suppress:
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
        """Yield the exception handler of an instruction, if it has one."""
        offset = self._instructions[index].offset
        for handler in self._handlers:
            if handler.start <= offset < handler.end:
                yield self._index_at[handler.target]

    def _tests_known_variable(self, jump: int) -> bool:
        tested = self._instructions[jump - 1]
        if tested.opname == "TO_BOOL":
            tested = self._instructions[jump - 2]
        return tested.opname == "LOAD_GLOBAL" and tested.argval in self._known_true
