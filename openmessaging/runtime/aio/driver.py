"""Opening a driver for asyncio."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Self

from openmessaging.model.access_point import AccessPoint
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.primitives import Entered
from openmessaging.runtime.drivers import find_factory, not_opened
from openmessaging.runtime.requirements import NOTHING, CheckedFactory, Requirements
from openmessaging.runtime.timeouts import open_bounded


class Openable(Entered):
    """Base class of the access point, so that `await oms.connect(…)` opens it, as with other asyncio clients."""

    async def __aenter__(self) -> Self:
        raise NotImplementedError

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()


async def open_driver(
    access_point: AccessPoint, attributes: dict[str, Any], requirements: Requirements = NOTHING
) -> Driver:
    """Open the driver of an access point.

    Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if the driver is missing or cannot open, or the driver's own code;
    `Code.REQUEST_TIMEOUT` after OPERATION_TIMEOUT; OMSUnsupportException if it lacks a required capability.
    """
    factory = find_factory(access_point.driver, str(attributes.get("DRIVER_IMPL", "")), access_point.url)
    try:
        return await open_bounded(CheckedFactory(factory, requirements), access_point, attributes)
    except OMSRuntimeException:
        raise
    except Exception as cause:
        raise not_opened(access_point.url, cause) from cause
