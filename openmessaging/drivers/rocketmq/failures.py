"""The status codes of RocketMQ's proxies, and their translation."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from openmessaging.drivers.rocketmq.accounts import refusal
from openmessaging.model.errors import Code, OMSRuntimeException, error

_TIMED_OUT = 50400
_PERMANENT = frozenset((50100, 50500, 50501, 50502))
"""Permanent server errors: the call is not supported."""
OK, NO_MESSAGE, NO_TOPIC, NO_GROUP, OTHER_TYPE, BUSY = 20000, 40401, 40402, 40403, 40014, 42900
DENIED = 40100
_UNREACHABLE = re.compile(r"Remoting(Connect|SendRequest|Timeout)|connect to \S+ failed|no (writ|read)able queue")
"""The words with which a proxy reports a broker that does not answer."""
_CODES = {
    NO_TOPIC: Code.DESTINATION_NOT_FOUND,
    NO_GROUP: Code.DESTINATION_NOT_FOUND,
    41300: Code.MESSAGE_BODY_TOO_LARGE,  # the whole message
    41301: Code.MESSAGE_BODY_TOO_LARGE,  # its body
    43101: Code.MESSAGE_ATTRIBUTES_TOO_LARGE,  # its properties
    40007: Code.MESSAGE_ATTRIBUTES_TOO_LARGE,
    40300: Code.FORBIDDEN,
    BUSY: Code.STORAGE_SERVICE_BUSY,
}
"""Numbers of the interface's `Code`; others are `Code.BAD_PARAMETER` below 50000, and `Code.SERVER_ERROR` from there.
"""
_STEPS = {
    Code.DESTINATION_NOT_FOUND: "Create the topic: mqadmin updateTopic; or give the attribute name_server",
    Code.MESSAGE_BODY_TOO_LARGE: "Send less in one message, or raise maxMessageSize of proxy and broker",
    Code.MESSAGE_ATTRIBUTES_TOO_LARGE: "Give it fewer or shorter properties",
    Code.STORAGE_SERVICE_BUSY: "Send more slowly, or add brokers",
}
_OWN_STEPS = {
    OTHER_TYPE: "Give the topic the type MIXED: mqadmin updateTopic -a +message.type=MIXED",
    NO_GROUP: "Create the group: mqadmin updateSubGroup; or give the attribute name_server",
}


class ConnectionLost(Exception):
    """A call got no response. `sent`: whether it may have reached the proxy, so that its outcome is unknown."""

    def __init__(self, text: str, *, sent: bool = False) -> None:
        super().__init__(text)
        self.sent = sent


class ProxyError(Exception):
    """An error status from the proxy. `entries` has the status of each part of the request, if they have their own."""

    def __init__(self, code: int, text: str, entries: Sequence[Any] = ()) -> None:
        super().__init__(text)
        self.entries = entries
        self.code = code

    @property
    def retriable(self) -> bool:
        """Whether a retry may succeed."""
        return (self.code >= 50000 and self.code not in _PERMANENT) or self.transient

    @property
    def transient(self) -> bool:
        """Whether a broker is busy or unreachable. Brokers call themselves busy when a request has waited for 0.2 s."""
        return self.code == BUSY or self.unreachable

    @property
    def unreachable(self) -> bool:
        """Whether a broker did not answer the proxy."""
        return self.code == _TIMED_OUT or _UNREACHABLE.search(self.args[0]) is not None

    def translate_error(self, about: str) -> OMSRuntimeException:
        """Convert to an OMS error."""
        text = self.args[0].splitlines()[0]
        if self.code == DENIED:
            return refusal(about, text)
        if self.unreachable:
            reason = f"{about}: {text}"
            return error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="Check whether the brokers run, then try again")
        code = _CODES.get(self.code, Code.BAD_PARAMETER if self.code < 50000 else Code.SERVER_ERROR)
        step = _OWN_STEPS.get(self.code) or _STEPS.get(code, "Check the proxy's log")
        return error(code, f"{about}: {text} ({self.code})", next_step=step)


def check(status: Any) -> None:
    """Raise ProxyError for a status that is not OK."""
    if status.code != OK:
        raise ProxyError(status.code, status.message or "refused")
