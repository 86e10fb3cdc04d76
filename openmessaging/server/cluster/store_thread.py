"""The thread that keeps a node's store in step with the replicated log."""

from __future__ import annotations

import threading
from collections.abc import Callable

from openmessaging.broker.replicated import ReplicatedStore
from openmessaging.ledger.replica import Replica
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.supervisor import SupervisedThread

APPLY_INTERVAL = 0.025
"""Seconds between a follower's rounds. Applying in batches costs far less than waking for each commit."""
RETRY_INTERVAL = 1.0
"""Seconds before a step that the disk refused is tried again."""


class StoreThread:
    """Steps a store until closed. `changed` is called, from any thread, when the leader or the served store changes."""

    def __init__(self, store: ReplicatedStore, replica: Replica, changed: Callable[[], object]) -> None:
        self.problem: str | None = None
        """Why the last step failed, while it is being retried."""
        self._store = store
        self._replica = replica
        self._changed = changed
        self._wake = threading.Event()
        self._stopped = False
        self._thread = SupervisedThread("apply", self._run, on_failure=self._on_failure)
        replica.on_change = self._on_change
        self._thread.start()

    def _on_change(self) -> None:
        self._wake.set()
        self._changed()

    def _on_failure(self, failure: BaseException) -> None:
        """Stop the replica, since the store may have applied a part of an entry."""
        reason = f"applying the log raised {failure!r}"
        self._replica.fail(error(Code.SERVER_ERROR, reason, next_step="Start the node again"))

    def _run(self) -> None:
        while not self._stopped:
            self._wake.clear()
            served = self._store.store
            pause = self._step()
            if self._store.store is not served:
                self._changed()
            self._wake.wait(pause)

    def _step(self) -> float | None:
        """Do one step, and return the seconds until the next; None to wait for a change."""
        try:
            again = self._store.step(self._replica)
        except OMSRuntimeException as failure:
            # A follower can wait for space. A leader that cannot serve must make way, and damage does not heal.
            if isinstance(failure.__cause__, OSError) and self._replica.storage is None:
                self.problem = failure.reason
            else:
                self._replica.fail(failure)
            return RETRY_INTERVAL
        self.problem = None
        return 0.0 if again else APPLY_INTERVAL if self._store.store is None else None

    def close(self) -> None:
        """Stop the thread and close the store."""
        self._stopped = True
        self._wake.set()
        self._thread.join()
        self._store.close()
