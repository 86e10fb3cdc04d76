"""The protocol between the kit and an implementation: operations with JSON arguments and results.

`spec/conformance.md` lists the operations.
"""

from __future__ import annotations

from typing import Any, Protocol

from openmessaging.model.errors import OMSRuntimeException

UNSUPPORTED = "OMSUnsupportException"


class Refusal(Exception):
    """An error raised by the implementation: the standard's class and code, and its text."""

    def __init__(self, kind: str, code: int | None, reason: str, field: str | None = None) -> None:
        super().__init__(f"{kind} {code}: {reason}")
        self.kind = kind
        self.code = code
        self.reason = reason
        self.field = field

    @property
    def unsupported(self) -> bool:
        """Whether it says that an optional feature is not provided."""
        return self.kind == UNSUPPORTED


class Gone(Exception):
    """The implementation under test ended, or does not speak the protocol."""


class Implementation(Protocol):
    """An implementation under test."""

    async def perform(self, operation: str, arguments: dict[str, Any]) -> Any:
        """Perform an operation and return its result. Cancelling the call cancels the operation.

        Raises Refusal for an error of the implementation, Gone if it has exited.
        """
        ...

    async def close(self) -> None:
        """Release all resources."""
        ...


def to_error(failure: BaseException) -> dict[str, Any]:
    """An error as the protocol writes it."""
    if isinstance(failure, OMSRuntimeException):
        return {
            "class": type(failure).__name__,
            "code": failure.code,
            "reason": failure.reason,
            "field": failure.field,
            "nextStep": failure.next_step,
        }
    return {"class": type(failure).__name__, "code": None, "reason": str(failure)}


def from_error(error: dict[str, Any]) -> Refusal:
    """Decode an error of the protocol."""
    return Refusal(str(error.get("class")), error.get("code"), str(error.get("reason", "")), error.get("field"))


def camel(name: str) -> str:
    """`max_messages` as `maxMessages`."""
    first, *rest = name.split("_")
    return first + "".join(map(str.capitalize, rest))
