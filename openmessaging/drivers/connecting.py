"""Building blocks for connecting to an external system: its optional client library, credentials and retries."""

from __future__ import annotations

import asyncio
import ssl
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from types import ModuleType
from typing import Any

import msgspec

from openmessaging.drivers.retries import RECONNECT_TIMEOUT as RECONNECT_TIMEOUT
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.arguments.conversion import convert
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.system.attempts import Attempts
from openmessaging.transport.credentials import check_cleartext, key_of, rotating_tls_of


@contextmanager
def requires(access_point: AccessPoint, library: str, extra: str, hint: str = "") -> Iterator[None]:
    """Turn a failed import of a client library into an error that names the extra to install.

    Args:
        access_point: The access point that is being opened.
        library: The client library's name, for the error message.
        extra: The extra of this package that installs the library.
        hint: Text to append to the `pip install` command. Default: none.

    Raises:
        OMSRuntimeException: An import in the block failed (`ErrorKind.CANNOT_CONNECT`).
    """
    try:
        yield
    except ImportError as cause:
        step = f'pip install "openmessaging[{extra}]"{hint}'
        raise error(
            Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{access_point.url} needs {library}: {cause}", next_step=step
        ) from cause


class _Package(ModuleType):
    def __setattr__(self, name: str, value: object) -> None:
        if name != "driver" or not isinstance(value, ModuleType):
            super().__setattr__(name, value)


def keep_entry_point(package: str) -> None:
    """Keep a package's attribute `driver`, its factory, when the submodule of that name is imported later."""
    sys.modules[package].__class__ = _Package


class Servers(msgspec.Struct):
    """A system's addresses and the credentials for it."""

    addresses: list[tuple[str, int]]
    """Drivers move a failed address to the end, so that the last working one is tried first."""
    user: str
    key: Callable[[], str]
    """Called for each connection, because the key may be rotated. It is user code and may raise any OMS error."""
    tls: ssl.SSLContext | None

    @classmethod
    def of(cls, access_point: AccessPoint, attributes: Mapping[str, Any]) -> Servers:
        """Read the addresses, the account and the TLS settings of an access point.

        Raises:
            OMSRuntimeException: A TLS file cannot be read, or the key would be sent in cleartext
                (`ErrorKind.BAD_ARGUMENT`).
        """
        tls = rotating_tls_of(attributes)
        check_cleartext([host for host, _ in access_point.hosts], tls, attributes)
        return cls(list(access_point.addresses), access_point.account_id or "", key_of(attributes), tls)


def flag(attributes: Mapping[str, Any], name: str, default: bool) -> bool:
    """Read a boolean attribute, which may also be a word such as `off`.

    Raises:
        OMSRuntimeException: The value is not a boolean (`ErrorKind.BAD_ARGUMENT`).
    """
    given = attributes.get(name)
    return default if given is None else bool(convert(given, bool, name))


def default_partitions(attributes: Mapping[str, Any]) -> int | None:
    """Return the number of partitions for queues that are created on first use, or None if `auto_create` is off.

    Raises:
        OMSRuntimeException: The attribute `partitions` or `auto_create` is invalid (`ErrorKind.BAD_ARGUMENT`).
    """
    given, step = attributes.get("partitions") or 1, "Give a whole number, 1 or more"
    try:
        partitions = int(given)
    except TypeError, ValueError, OverflowError:
        raise bad_argument(f"partitions: {given!r} is not a number", next_step=step, field="partitions") from None
    if partitions < 1:
        raise bad_argument(f"partitions: {partitions} is less than 1", next_step=step, field="partitions")
    return partitions if flag(attributes, "auto_create", True) else None


async def reconnect[T](dial: Callable[[], Awaitable[T]], retriable: type[Exception], deadline: float) -> T:
    """Call `dial` until it succeeds, with growing pauses, and return its result.

    It serves drivers that have a deadline of their own. `openmessaging.drivers.retries` follows the caller's.

    Args:
        dial: Connects once.
        retriable: The exception class after which to try again. An `OMSRuntimeException` is never retried.
        deadline: The event loop's time after which the last error is raised.
    """
    attempts, is_first = Attempts(deadline - asyncio.get_running_loop().time()), True
    while True:
        try:
            return await dial()
        except retriable as failure:
            # The first retry comes at once, since it may go to another server.
            if isinstance(failure, OMSRuntimeException) or not (attempts.left if is_first else await attempts.pause()):
                raise
            is_first = False
