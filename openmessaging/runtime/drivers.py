"""Driver discovery, and warnings about options that a driver does not read.

A driver is found by the name in the URL among the entry points `openmessaging.drivers`, or by the attribute
DRIVER_IMPL. Either names an object with `async open(access_point, attributes) -> Driver` and, optionally,
the members of `FactoryDefaults`.
"""

from __future__ import annotations

import importlib
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, cast

from openmessaging.drivers.interface import complete_factory
from openmessaging.model import access_point as standard
from openmessaging.model.access_point import DEFAULT_PORTS, UPGRADE_AT, AccessPoint, UrlLike, url_text
from openmessaging.model.arguments.other_words import SCHEMES, advice
from openmessaging.model.errors import Code, OMSRuntimeException, bad_url, error
from openmessaging.model.passwords import hide_password
from openmessaging.model.spi import DriverFactory
from openmessaging.runtime.interceptor import logger

GROUP = "openmessaging.drivers"
STATE_URL = "STATE_URL"
"""The attribute that names a second system for job states and schedules."""
BUILT_IN = {
    "embedded": "openmessaging.drivers.embedded:driver",
    "memory": "openmessaging.drivers.embedded:driver",
    "oms": "openmessaging.drivers.oms:driver",
    "http": "openmessaging.drivers.http:driver",
    "https": "openmessaging.drivers.http:driver",
    "redis": "openmessaging.drivers.redis.factory:driver",
    "mqtt": "openmessaging.drivers.mqtt.factory:driver",
    "nats": "openmessaging.drivers.nats:driver",
    "rocketmq": "openmessaging.drivers.rocketmq:driver",
    "rabbitmq": "openmessaging.drivers.rabbitmq:driver",
    "pulsar": "openmessaging.drivers.pulsar:driver",
    "kafka": "openmessaging.drivers.kafka:driver",
    "amqp": "openmessaging.drivers.amqp.factory:driver",
    "postgresql": "openmessaging.drivers.postgresql.factory:driver",
    "postgres": "openmessaging.drivers.postgresql.factory:driver",
    "django": "openmessaging.drivers.django.factory:driver",
    "sqs": "openmessaging.drivers.sqs.factory:driver",
}
"""This package's own entry points, repeated here because scanning the installed ones takes 20 ms."""
_STANDARD = frozenset((*DEFAULT_PORTS, "embedded", "file", "memory", "http"))
"""The schemes whose factories have no `parse_url`, and so are not asked."""
_DIALECTS = {
    **dict.fromkeys(("redis", "rediss", "valkey", "valkeys"), "openmessaging.drivers.redis.url"),
    **dict.fromkeys(("rabbitmq", "amqps", "pyamqp", "librabbitmq"), "openmessaging.drivers.rabbitmq.url"),
    **dict.fromkeys(("nats", "tls"), "openmessaging.drivers.nats.url"),
    **dict.fromkeys(("mqtt", "mqtts", "mqtt+ssl"), "openmessaging.drivers.mqtt.url"),
    **dict.fromkeys(("kafka", "kafka+ssl", "sasl_ssl"), "openmessaging.drivers.kafka.url"),
    **dict.fromkeys(("pulsar", "pulsar+ssl"), "openmessaging.drivers.pulsar.url"),
    "amqp": "openmessaging.drivers.amqp.url",
}
"""The module with the `dialect` of each scheme that a system's own clients use."""
_VARIABLE = re.compile(r"\$[{(A-Za-z_]|%[A-Za-z_]\w{2,}%|^%\w+%|%\(\w+\)s|\{\{")
"""A variable as shells, Compose, Kubernetes, Windows and templates write it."""


def resolve(where: UrlLike, attributes: Mapping[str, Any] | None = None) -> AccessPoint:
    """Parse a directory or URL, by its driver's rules or else the common ones.

    Raises `Code.ACCESS_POINT_URL_ILLEGAL`.
    """
    url = url_text(where)
    if not isinstance(url, str):
        return standard.resolve(url)

    _refuse_unexpanded(url)
    if factory := _factory_for(url, attributes):
        return complete_factory(factory).parse_url(url) or standard.resolve(url)

    scheme, separator, _ = url.partition("://")
    if separator and (module := _DIALECTS.get(scheme.lower())):
        from openmessaging.model.short_urls import resolve_text

        return resolve_text(url, importlib.import_module(module).dialect, attributes)
    return standard.resolve(url)


def _refuse_unexpanded(url: str) -> None:
    """Raise `Code.ACCESS_POINT_URL_ILLEGAL` for a variable or a quoted value, unless a directory has that name."""
    path = url.removeprefix("oms:embedded://")
    if _VARIABLE.match(path.lstrip()):
        reason = "it begins with a variable that nothing has expanded"
        step = "Give the variable's value, as with os.environ[NAME]"
    elif path.lstrip().startswith(('"', "'", "`")):
        reason = "it begins with a quotation mark"
        step = "Remove the quotes where it is set: `docker run --env-file`, for one, keeps them"
    else:
        return

    if not os.path.isdir(path):
        raise bad_url(hide_password(path), reason, next_step=f"{step}. For a directory of this name, begin with `./`")


def _factory_for(url: str, attributes: Mapping[str, Any] | None) -> DriverFactory | None:
    """Return the factory that may have a `parse_url` for a URL's scheme."""
    found = re.match(r"(?:oms:)?(([\w.-]{2,})[\w+.-]*)://", url.lower())
    if found is None:
        return None

    for name in dict.fromkeys(found.groups()):
        if name not in _STANDARD:
            with suppress(OMSRuntimeException):  # opening reports it
                return find_factory(name, str((attributes or {}).get("DRIVER_IMPL", "")))
    return None


def parse_by_driver(url: str, attributes: Mapping[str, Any] | None = None) -> AccessPoint | None:
    """Parse a URL with its driver's `parse_url`; None if there is none. Raises `Code.ACCESS_POINT_URL_ILLEGAL`."""
    factory = _factory_for(url, attributes)
    return complete_factory(factory).parse_url(url) if factory else None


def split_password(where: UrlLike, attributes: Mapping[str, Any] | None = None) -> tuple[str, dict[str, str]]:
    """Return a URL that may be shown and stored, and its password, if any, as ACCOUNT_KEY.

    Raises `Code.ACCESS_POINT_URL_ILLEGAL` if the URL is invalid and may hold a password, or if its driver's `parse_url`
    refuses it. Other mistakes are reported on connecting.
    """
    url = url_text(where)
    if not isinstance(url, str):
        return url, {}

    may_hold_password = hide_password(url) != url
    point = resolve(url, attributes) if may_hold_password else parse_by_driver(url, attributes)
    if point and point.account_key:
        return point.url, {"ACCOUNT_KEY": point.account_key}
    return url, {}


def find_factory(name: str, implementation: str = "", url: str = "") -> DriverFactory:
    """Load a driver factory from `implementation` (`module:name`) if given, otherwise by the driver's name.

    Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if it is not installed or cannot be loaded.
    """
    if ":" in implementation:
        module, _, attribute = implementation.partition(":")
        try:
            return cast(DriverFactory, getattr(importlib.import_module(module), attribute))
        except Exception as cause:
            step = "Give `module:name`, of a module that can be imported here"
            raise error(
                Code.CANNOT_BUILD_AN_ACCESS_POINT, f"DRIVER_IMPL {implementation!r}: {cause}", next_step=step
            ) from cause
    if name in BUILT_IN:
        module, _, attribute = BUILT_IN[name].partition(":")
        return cast(DriverFactory, getattr(importlib.import_module(module), attribute))
    from importlib.metadata import entry_points

    installed = entry_points(group=GROUP)
    for entry in installed:
        if entry.name == name:
            try:
                return cast(DriverFactory, entry.load())
            except Exception as cause:
                step = "Install what it needs, or reinstall it"
                raise error(
                    Code.CANNOT_BUILD_AN_ACCESS_POINT, f"driver {name!r} cannot be loaded: {cause}", next_step=step
                ) from cause
    from difflib import get_close_matches

    names = sorted({*BUILT_IN, *installed.names})
    step = f"The installed drivers are {', '.join(names)}"
    if meant := advice(SCHEMES, name):
        step = f"{meant}. {step}"
    elif url and (close := get_close_matches(name, names, 1)):
        tls = " with the attribute TLS=True" if name in (f"{close[0]}s", f"{close[0]}+ssl") else ""
        step = f"Did you mean `{url.replace(f':{name}:', f':{close[0]}:', 1)}`{tls}? {step}"
    raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"there is no driver {name!r}", next_step=step)


def not_opened(url: str, cause: BaseException) -> OMSRuntimeException:
    """The error for a failure to connect that has no code of its own."""
    return error(
        Code.CANNOT_BUILD_AN_ACCESS_POINT,
        f"{url} cannot be opened: {cause}",
        next_step="Check the URL and that the broker is running",
    )


_COMMON = {"OPERATION_TIMEOUT", "CONSUMER_ID", "PRODUCER_ID", "DRIVER_IMPL", "ACCESS_POINTS", "REGION", "ACCOUNT_ID"}
_COMMON |= {"auto_create", "partitions", "durability", STATE_URL, UPGRADE_AT}
"""Attributes that most systems understand, and that never cause a warning."""
_IN_URL = re.compile(r"\?(\w+)=")


class Options(dict[str, Any]):
    """Attributes that record which of them were read. Iterating counts as reading all."""

    def __init__(self, given: Mapping[str, Any]) -> None:
        super().__init__(given)
        self.seen = set(_COMMON)

    def get(self, name: str, default: Any = None) -> Any:
        """Read one attribute."""
        self.seen.add(name)
        return super().get(name, default)

    def __getitem__(self, name: str) -> Any:
        self.seen.add(name)
        return super().__getitem__(name)

    def __contains__(self, name: object) -> bool:
        self.seen.add(str(name))
        return super().__contains__(name)

    def __iter__(self) -> Iterator[str]:
        self.seen.update(super().keys())
        return super().__iter__()

    def items(self) -> Any:
        """Read all attributes."""
        self.seen.update(super().keys())
        return super().items()

    def check_unused(self, access_point: AccessPoint) -> None:
        """Warn about attributes that the driver did not read.

        Raises `Code.ACCESS_POINT_URL_ILLEGAL` for one in the URL.
        """
        unknown = super().keys() - self.seen
        if unknown:
            from openmessaging.transport.credentials import ATTRIBUTES

            unknown.difference_update(ATTRIBUTES)  # credentials and TLS are common to many drivers
        known = ", ".join(sorted(self.seen - _COMMON)) or "none of its own"
        if mistyped := sorted(unknown & access_point.options.keys()):
            step = f"Names are case-sensitive. It knows {known}; TLS=true turns on TLS"
            raise bad_url(access_point.url, f"there is no option {', '.join(mistyped)}", next_step=step)
        if unknown:
            text = "%s does not know the option(s) %s, and ignores them; it knows %s"
            logger.warning(text, access_point.url, ", ".join(sorted(unknown)), known)
        if _VARIABLE.search(access_point.path or ""):
            logger.warning("%s: this name seems to hold a variable that nothing has expanded", access_point.url)
        in_url = _IN_URL.search(access_point.path or "")
        if in_url:
            text = "%s: a directory has no options, so all of this is its name. Pass options to connect, as {%r: …}"
            logger.warning(text, access_point.url, in_url[1])
