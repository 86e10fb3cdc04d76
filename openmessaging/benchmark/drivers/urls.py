"""The URL and attributes of a driver that uses a system's own client."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from openmessaging.benchmark.driver import Settings
from openmessaging.benchmark.files import bad_value
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.drivers import resolve
from openmessaging.transport.credentials import ATTRIBUTES

Place = tuple[AccessPoint, dict[str, Any]]
"""A system's address, and its attributes with the options of its URL."""
_OF_THE_URL = ("DRIVER_IMPL", "ACCESS_POINTS", "REGION", "ACCOUNT_ID")


def place_of(settings: Settings, system: str, honoured: Collection[str], keys: Mapping[str, object]) -> Place | None:
    """The address and attributes from `url`; None if the file uses its system's own keys instead.

    Args:
        settings: the keys of a driver file.
        system: the driver that the URL must name.
        honoured: the attributes that the driver uses, besides the account's key and TLS.
        keys: the file's own keys for the address, and then for the account, with their values.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for both or neither, and for a URL or attribute that cannot be
    honoured.
    """
    given = [key for key, value in keys.items() if value]
    if not settings.url:
        if (first := next(iter(keys))) not in given:
            raise bad_value(first, "this key is missing", f"Add it, or `url: {system}://HOST`")
        if settings.attributes:
            raise bad_value("attributes", "they can only be used with `url`", f"Write `url` instead of {first}")
        return None
    if given:
        raise bad_value(given[0], "`url` names the system already", "Remove one of the two")
    point = resolved("url", settings.url)
    if point.driver != system:
        raise bad_value("url", f"this driver is for {system}, not {point.driver}", f"Write {system}://HOST")
    attributes = point.attributes(settings.attributes)
    step = "Leave it out, or use the driver `api` (--client api)"
    if point.namespace:
        raise bad_value("url", f"{system}'s own client has no namespaces", step)
    for name in attributes.keys() - {*_OF_THE_URL, *ATTRIBUTES, *honoured}:
        raise bad_value(f"attributes.{name}", f"{system}'s own client is not given this attribute", step)
    return point, attributes


def resolved(key: str, url: str) -> AccessPoint:
    """Parse the URL that a key stands for. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
    try:
        return resolve(url)
    except OMSRuntimeException as cause:
        raise bad_value(key, cause.reason, cause.next_step) from None


def place_at(key: str, address: str, system: str, schemes: Mapping[str, bool], attributes: Mapping[str, Any]) -> Place:
    """The URL and attributes for a driver file's address. As in the Java benchmark, passwords need no TLS.

    Args:
        key: the key that has the address.
        address: its value, such as `tcp://HOST:PORT`.
        system: the driver of such a place.
        schemes: the schemes that it may have, and whether each has TLS.
        attributes: those that other keys stand for; empty ones are left out.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
    """
    scheme, _, hosts = address.rpartition("://")
    if scheme and scheme not in schemes:
        raise bad_value(key, f"{scheme}:// is not supported", f"Write one of {', '.join(schemes) or 'HOST:PORT'}")
    if "?" in hosts:
        raise bad_value(key, "its options are for the Java client", "Remove them, or write `url` and `attributes`")
    given = {**attributes, "TLS": schemes.get(scheme), "ALLOW_CLEARTEXT": True}
    return resolved(key, f"{system}://{hosts.rstrip('/')}"), {name: value for name, value in given.items() if value}
