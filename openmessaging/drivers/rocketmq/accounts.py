"""Accounts of RocketMQ's ACL: the signatures of requests, and the errors for those that are refused.

Source: RocketMQ, `DefaultAuthenticationContextBuilder`.
"""

from __future__ import annotations

import base64
import hmac
from collections.abc import Callable, Mapping

from openmessaging.model.errors import Code, OMSRuntimeException, error

_NOT_AUTHENTICATED = ("username cannot be null", "signature failed", "is not found", "is disabled", "Authentication")


class Account:
    """An access key (`name`), and a function that gives its secret key."""

    def __init__(self, name: str, key: Callable[[], str]) -> None:
        self._name = name
        self._key = key
        self._last = ("", "")

    def authorization(self, date: str) -> str:
        """The header of a gRPC call that is made at `date`, which changes once a second."""
        if self._last[0] != date:
            signature = self._signature(date.encode()).hex().upper()
            header = f"MQv2-HMAC-SHA1 Credential={self._name}, SignedHeaders=x-mq-date-time, Signature={signature}"
            self._last = (date, header)
        return self._last[1]

    def signed(self, fields: Mapping[str, str], body: bytes) -> dict[str, str]:
        """The fields of a remoting request with the account and its signature."""
        named = {**fields, "AccessKey": self._name}
        content = "".join(named[name] for name in sorted(named)).encode() + body
        return {**named, "Signature": base64.b64encode(self._signature(content)).decode()}

    def _signature(self, content: bytes) -> bytes:
        return hmac.digest(self._key().encode(), content, "sha1")


def refusal(about: str, text: str) -> OMSRuntimeException:
    """The error for a request that the ACL refused. Only the text tells a wrong key from a missing right."""
    if any(part in text for part in _NOT_AUTHENTICATED):
        step = "Give the access key in the URL, rocketmq://NAME@HOST, and the secret key as ACCOUNT_KEY"
        return error(Code.UNAUTHORIZED, f"{about}: {text}", next_step=step)
    reason = f"{about}: {text}"
    return error(Code.FORBIDDEN, reason, next_step="Grant it with mqadmin updateAcl; see docs/how-to/rocketmq.md")
