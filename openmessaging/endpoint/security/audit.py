"""The audit log: one JSON line per event, with user, operation, resource and outcome. It never contains secrets.

Sign-ins, denials, administrative changes and changes to jobs over HTTP are always logged. Sending, receiving and
browsing are logged once per identity and queue. Lines go to the configured file, or else to the logger
`openmessaging.audit`.
"""

from __future__ import annotations

import logging
import logging.handlers
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from io import TextIOWrapper
from typing import Any

import msgspec

from openmessaging.endpoint.security.grants import GRANTABLE
from openmessaging.endpoint.security.identity import Credentials, Identity
from openmessaging.model.errors import bad_argument
from openmessaging.system import ownership

logger = logging.getLogger("openmessaging.audit")
_PER_SECOND = 100
"""Maximum denials logged per second. Further ones are only counted, so they cannot fill the disk."""


class _File(logging.handlers.WatchedFileHandler):
    """A log file that the service can still write after root has created it, as `oms serve --check` does."""

    def _open(self) -> TextIOWrapper:
        return open(self.baseFilename, "a", encoding="utf-8", opener=partial(ownership.open_file, mode=0o666))


class Audit:
    """Writes the audit log.

    Args:
        path: the file to append to, reopened after rotation; None: use the logger.
        now_ms: the wall clock, in ms.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if the file cannot be opened.
    """

    def __init__(self, path: str | None, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._file: logging.Handler | None = None
        if path is not None:
            try:
                self._file = _File(path)
            except OSError as failure:
                reason = f"cannot write the audit log {path}: {failure.strerror}"
                raise bad_argument(reason, next_step="Check the path", field="security.audit") from failure
        self._second = self._written = self._left_out = 0

    def signed_in(self, identity: Identity) -> None:
        """Log a successful sign-in."""
        self._write("sign-in", identity.name, identity.how, identity.peer, "allowed", token=identity.token)

    def connected(self, identity: Identity) -> None:
        """Log that an authenticated client opened a connection or stream."""
        self._write("connect", identity.name, identity.how, identity.peer, "allowed", token=identity.token)

    def sign_in_failed(self, credentials: Credentials, reason: str) -> None:
        """Log a failed sign-in."""
        if self._has_room():
            self._write("sign-in", credentials.account, "", credentials.peer, "denied", reason=reason)

    def allowed(self, identity: Identity, operation: str, action: int, resource: str) -> None:
        """Log an allowed operation."""
        self._write(
            operation, identity.name, identity.how, identity.peer, "allowed", action=_word(action), resource=resource
        )

    def denied(self, identity: Identity, operation: str, action: int, resource: str) -> None:
        """Log a denied operation."""
        if self._has_room():
            self._write(
                operation, identity.name, identity.how, identity.peer, "denied", action=_word(action), resource=resource
            )

    def changed(self, identity: Identity, operation: str, outcome: str, **facts: Any) -> None:
        """Log how a change has ended: `done`, `denied` or `failed`. What has changed any `jobs` is never left out."""
        if outcome == "done" or facts.get("jobs") or self._has_room():
            self._write(operation, identity.name, identity.how, identity.peer, outcome, **facts)

    def server_event(self, what: str, **facts: Any) -> None:
        """Log an action of the server itself, such as reloading users or certificates or disconnecting a client."""
        self._write(what, "", "server", "", "done", **facts)

    def _has_room(self) -> bool:
        second = self._now_ms() // 1000
        if second != self._second:
            left_out, self._left_out = self._left_out, 0
            self._second, self._written = second, 0
            if left_out:
                self.server_event("left-out", refusals=left_out)
        self._written += 1
        if self._written > _PER_SECOND:
            self._left_out += 1
            return False
        return True

    def _write(self, operation: str, user: str, how: str, peer: str, outcome: str, **facts: Any) -> None:
        at = datetime.fromtimestamp(self._now_ms() / 1000, UTC).isoformat(timespec="milliseconds")
        line = {"time": at, "user": user, "how": how, "peer": peer or "unix", "operation": operation}
        line |= {name: value for name, value in facts.items() if value not in ("", None)}
        text = msgspec.json.encode({**line, "outcome": outcome}).decode()
        level = logging.WARNING if outcome == "denied" else logging.INFO
        record = logger.makeRecord(logger.name, level, "", 0, text, (), None)
        if self._file is not None:
            self._file.handle(record)
        elif logger.isEnabledFor(level):
            logger.handle(record)

    def close(self) -> None:
        """Close the file."""
        if self._file is not None:
            self._file.close()


def _word(action: int) -> str:
    return next((name for name, each in GRANTABLE.items() if each & action), "use")
