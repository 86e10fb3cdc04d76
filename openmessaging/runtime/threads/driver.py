"""Opening a driver for the blocking API: directly if it has a blocking version, otherwise over the bridge."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.interface import complete_driver, complete_factory, has_limits
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.blocking_spi import BlockingDriver
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.drivers import find_factory, not_opened
from openmessaging.runtime.requirements import NOTHING, CheckedFactory, Requirements
from openmessaging.runtime.threads.primitives import Entered


class Openable(Entered):
    """Base class of the access point. Only the asyncio one can be awaited."""


def open_driver(
    access_point: AccessPoint, attributes: dict[str, Any], requirements: Requirements = NOTHING
) -> BlockingDriver:
    """Open the driver of an access point.

    Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if the driver is missing or cannot open, or the driver's own code;
    OMSUnsupportException if it lacks a required capability.
    """
    factory = find_factory(access_point.driver, str(attributes.get("DRIVER_IMPL", "")), access_point.url)
    try:
        driver = complete_factory(factory).open_blocking(access_point, attributes)
        if driver is not None:
            complete_driver(driver)
            if driver.capabilities >= requirements.emulate and not has_limits(driver.traits):
                return _checked(driver, requirements)
            driver.close()  # Emulations and limits need the asyncio driver.
        from openmessaging.runtime.bridge import open_bridged

        return open_bridged(CheckedFactory(factory, requirements), access_point, attributes)
    except OMSRuntimeException:
        raise
    except Exception as cause:
        raise not_opened(access_point.url, cause) from cause


def _checked(driver: BlockingDriver, requirements: Requirements) -> BlockingDriver:
    try:
        requirements.check(driver)
    except BaseException:
        driver.close()
        raise
    return driver
