"""The settings that a URL and its attributes give the driver."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from openmessaging.drivers.connecting import flag
from openmessaging.drivers.sqs.url import account_of
from openmessaging.model.access_point import AccessPoint, is_loopback, operation_timeout
from openmessaging.model.errors import bad_argument
from openmessaging.transport.credentials import key_of

_PREFIX = re.compile(r"[A-Za-z0-9_-]{0,40}")


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The driver's settings. What is None is left to the SDK's own configuration."""

    endpoint: str | None
    is_local: bool
    """Whether the URL names an emulator on this machine."""
    authority: str | None
    region: str | None
    profile: str | None
    key_id: str | None
    secret: Callable[[], str]
    account: str | None
    prefix: str
    all_fifo: bool
    high_throughput: bool
    uses_sns: bool
    auto_create: bool
    timeout: float


def settings_of(access_point: AccessPoint, attributes: Mapping[str, Any]) -> Settings:
    """Read the settings. Raises `Code.BAD_PARAMETER`."""
    prefix = _text(attributes, "prefix") or ""
    if not _PREFIX.fullmatch(prefix):
        step = "Use up to 40 letters, digits, hyphens and underscores"
        raise bad_argument(f"prefix: {prefix!r} cannot begin the name of an SQS queue", next_step=step, field="prefix")

    is_local = any(is_loopback(host) for host, _ in access_point.hosts)
    has_half_a_key = bool(attributes.get("ACCOUNT_ID")) != bool(attributes.get("ACCOUNT_KEY"))
    if has_half_a_key and not is_local:
        step = "Give both, as in sqs://KEY:SECRET@, or neither to use the SDK's usual credentials"
        raise bad_argument("an access key needs its id and its secret", next_step=step, field="ACCOUNT_KEY")

    return Settings(
        endpoint=_endpoint_of(access_point, attributes),
        is_local=is_local,
        authority=_text(attributes, "TLS_AUTHORITY"),
        region=_text(attributes, "REGION"),
        profile=_text(attributes, "profile"),
        key_id=_text(attributes, "ACCOUNT_ID"),
        secret=key_of(attributes),
        account=account_of(access_point),
        prefix=prefix,
        all_fifo=flag(attributes, "fifo", False),
        high_throughput=flag(attributes, "high_throughput", False),
        uses_sns=flag(attributes, "sns", True),
        auto_create=flag(attributes, "auto_create", True),
        timeout=operation_timeout(attributes),
    )


def _endpoint_of(access_point: AccessPoint, attributes: Mapping[str, Any]) -> str | None:
    if not access_point.hosts:
        return None

    host, port = access_point.addresses[0]
    expects_tls = not is_loopback(host) or bool(attributes.get("TLS_AUTHORITY"))
    scheme = "https" if flag(attributes, "TLS", expects_tls) else "http"
    if ":" in host:
        host = f"[{host}]"
    return f"{scheme}://{host}:{port}".removesuffix(":443")


def _text(attributes: Mapping[str, Any], name: str) -> str | None:
    value = attributes.get(name)
    return None if value is None else str(value)
