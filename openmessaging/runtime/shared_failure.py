"""One failure for all callers that have waited for the same attempt."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from openmessaging.model.errors import OMSRuntimeException


class SharedFailure:
    """The last failure of a step that callers try one at a time under a lock, such as connecting.

    Without it, the tenth caller in an outage would wait for ten time-outs.
    """

    def __init__(self) -> None:
        self._last: OMSRuntimeException | None = None

    def attempt(self) -> AbstractContextManager[None]:
        """Return the context for the step, which raises what another has raised since. Call this before the lock."""
        return self._attempt(self._last)

    @contextmanager
    def _attempt(self, known: OMSRuntimeException | None) -> Iterator[None]:
        if self._last is not None and self._last is not known:
            raise self._last

        try:
            yield
        except OMSRuntimeException as failure:
            self._last = failure
            raise
        self._last = None
