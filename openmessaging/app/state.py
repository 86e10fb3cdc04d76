"""A listener's value per key, which is kept in a table and committed with the acknowledgement of each message."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, get_args, get_origin, overload

from openmessaging.app.declare.signature import Parameter, without_none
from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import bad_argument
from openmessaging.model.formats.codec import Decode
from openmessaging.runtime.listener import ListenerContext

ATTRIBUTE = "openmessaging.state"
"""The key of the running call's `KeyState` in `ListenerContext.attributes`."""


class KeyState[T]:
    """The value that a listener with `state=` keeps for the key of its message.

    ```python
    @app.listener("clicks", order="key", state="click-counts")
    def count(click: Click, total: oms.jobs.KeyState[int]) -> None:
        total.put(total.get(0) + 1)
    ```

    The value is read before the call, so no method blocks or needs `await`. A change is committed together with the
    acknowledgement and the listener's results. It is dropped if the call raises.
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
    def get[D](self, default: D) -> T | D: ...
    def get(self, default: Any = None) -> Any:
        """Return a copy of the key's current value, or `default` if the key has none.

        Changing the copy has no effect until you call `put`. A stored value of another type raises the codec's error.
        """
        return self._read(self._body) if self._body else default

    def put(self, value: T) -> None:
        """Replace the key's value.

        Args:
            value: The new value. Bytes and strings are stored as they are, and other values go through the listener's
                codec.

        Raises:
            TypeError: The codec cannot encode the value.
            OMSRuntimeException: The value is empty, is not of the declared type or would not be read back unchanged, or
                the listener has already returned (`ErrorKind.BAD_ARGUMENT`).
        """
        body = self._write(value)
        if not body:
            step = "Call state.delete() to remove it"
            raise bad_argument("an empty value would delete the key", next_step=step, field="value")
        try:
            again = self._read(body)
        except Exception as failure:  # once stored, it would fail every later call for the key
            step = "Put a value of the type in oms.jobs.KeyState[…], or change that type"
            raise bad_argument(f"the value could not be read back: {failure}", next_step=step, field="value") from None
        if (again is None and value is not None) or (isinstance(value, str) and again != value):
            step = "Declare its type, as in oms.jobs.KeyState[str]. JSON has no infinity and no NaN"
            raise bad_argument(f"{shown(value)} would be read back as {shown(again)}", next_step=step, field="value")
        self._change(body)

    def delete(self) -> None:
        """Remove the key's value, if it has one.

        Raises:
            OMSRuntimeException: The listener has already returned (`ErrorKind.BAD_ARGUMENT`).
        """
        self._change(b"")

    def _change(self, body: bytes) -> None:
        if self._has_ended:
            raise bad_argument(
                "this KeyState cannot be changed, because the listener's call has ended",
                next_step="Change it before the listener returns",
            )
        self._body, self._is_changed = body, True


def state_of(context: ListenerContext) -> KeyState[Any]:
    """The dependency behind a parameter of type `KeyState`."""
    found: KeyState[Any] = context.attributes[ATTRIBUTE]
    return found


def value_type(parameter: Parameter) -> Any:
    """The `T` of a parameter of type `KeyState[T]`; None for any other parameter."""
    kind = without_none(parameter.kind)
    return (*get_args(kind), Any)[0] if (get_origin(kind) or kind) is KeyState else None
