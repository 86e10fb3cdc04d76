"""A listener's value per key, which is kept in a table and committed with the acknowledgement of each message."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar, get_args, get_origin, overload

from openmessaging.app.declare.signature import Parameter, without_none
from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import bad_argument
from openmessaging.model.formats.codec import Decode
from openmessaging.runtime.listener import ListenerContext

T = TypeVar("T")
D = TypeVar("D")
ATTRIBUTE = "openmessaging.state"
"""The key of the running call's `KeyState` in `ListenerContext.attributes`."""


class KeyState(Generic[T]):
    """The value that a listener keeps with `state=` for the key of its message: `count: oms.jobs.KeyState[int]`.

    It is read before the call, so no method waits, and plain functions use it as coroutines do. A change is committed
    with the acknowledgement and the listener's results, and dropped if the call raises.
    """

    def __init__(self, key: str, body: bytes, write: Callable[[Any], bytes], read: Decode) -> None:
        self.key = key
        """The key of the message."""
        self._body = body
        self._write, self._read = write, read
        self._is_changed = self._has_ended = False

    @overload
    def get(self) -> T | None: ...
    @overload
    def get(self, default: D) -> T | D: ...
    def get(self, default: Any = None) -> Any:
        """Return a copy of the key's current value, or `default` if it has none. To change it, call `put`.

        Raises the codec's error for a stored value of another type.
        """
        return self._read(self._body) if self._body else default

    def put(self, value: T) -> None:
        """Replace the value. Bytes and str are stored as they are, other values through the listener's codec.

        Raises OMSRuntimeException 1418 for a value that is empty, not of the declared type or changed by storing, and
        after the call; TypeError for one that the codec cannot encode.
        """
        body = self._write(value)
        if not body:
            step = "Call state.delete() to remove it"
            raise bad_argument("an empty value would delete the key", next_step=step, field="value")
        try:
            again = self._read(body)
        except Exception as failure:  # once stored, it would fail every later call for the key
            step = "Put a value of the type in oms.jobs.KeyState[…], or change that type"
            raise bad_argument(f"the value could not be read again: {failure}", next_step=step, field="value") from None
        if (again is None and value is not None) or (isinstance(value, str) and again != value):
            step = "Declare its type, as in oms.jobs.KeyState[str]. JSON has no infinity and no NaN"
            raise bad_argument(f"{shown(value)} would be read again as {shown(again)}", next_step=step, field="value")
        self._change(body)

    def delete(self) -> None:
        """Remove the value, if there is one. Raises OMSRuntimeException 1418 after the call."""
        self._change(b"")

    def _change(self, body: bytes) -> None:
        if self._has_ended:
            raise bad_argument("the call of this state has ended", next_step="Change it before the listener returns")
        self._body, self._is_changed = body, True


def state_of(context: ListenerContext) -> KeyState[Any]:
    """The dependency behind a parameter of type `KeyState`."""
    found: KeyState[Any] = context.attributes[ATTRIBUTE]
    return found


def value_type(parameter: Parameter) -> Any:
    """The `T` of a parameter of type `KeyState[T]`; None for any other parameter."""
    kind = without_none(parameter.kind)
    return (*get_args(kind), Any)[0] if (get_origin(kind) or kind) is KeyState else None
