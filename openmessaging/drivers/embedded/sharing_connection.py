"""The owner's side of a connection from this machine. It renews the leases of a supervised worker that cannot.

While a call holds a worker's GIL, nothing in that process can renew a lease or answer a heartbeat. Its socket shows
that it lives, and its supervisor ends it if it is stuck. So until then its messages need not go to anyone else.
"""

from __future__ import annotations

from contextlib import suppress

from openmessaging.broker.runner import Runner
from openmessaging.drivers.embedded.ownership import UNDER
from openmessaging.endpoint.native.connection import Connection
from openmessaging.endpoint.native.requests import Requests
from openmessaging.endpoint.native.state import ConnectionState
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.wire import Kind

INTERVAL = 0.2
"""Seconds between looks at a supervised worker, which has as long to answer a PING."""


class SharingConnection(Connection):
    """A client of a shared directory."""

    shares_directory = True

    def __init__(self, runner: Runner, state: ConnectionState) -> None:
        super().__init__(state)
        self._runner = runner
        self._is_asked = False
        self._idle_looks = 0

    def _ends_with_server(self) -> bool:
        return self._state.own in self.client.split(UNDER)

    def _beat_every(self, seconds: float) -> None:
        super()._beat_every(INTERVAL if UNDER in self.client else seconds)

    def _beat(self) -> None:
        if UNDER not in self.client:
            super()._beat()
            return
        self._timer = self._loop.call_later(INTERVAL, self._beat)
        if self._received_data:
            self._received_data = self._is_asked = False
        elif self._requests is not None and self._is_asked:
            self._requests.fetches.end_all()  # new messages are for those who can work on them
            self._renew(self._requests)
        elif self._requests is not None and self._requests.leases():
            self._is_asked = True  # one that answers decides for itself which leases it lets expire
            self.send_frame(Kind.PING, 0)
        self._idle_looks = 0 if self._sent_data else self._idle_looks + 1
        self._sent_data = False
        if self._idle_looks * INTERVAL >= self._limits.heartbeat:  # the client does drop a silent server
            self.send_frame(Kind.PING, 0)

    def _renew(self, requests: Requests) -> None:
        now_ms = self._state.now_ms()
        for lease_id, member in requests.leases().items():
            if (lease := self._runner.engine.leases.get(lease_id)) is not None:
                seconds = max(lease.group.config.invisible_time, 10 * INTERVAL)
                if lease.deadline_ms - now_ms < seconds * 1000 * 2 / 3:
                    with suppress(OMSRuntimeException):  # it has just ended
                        member.subscription.extend(lease_id, seconds)
