"""Opens the second system in which an access point keeps job states and schedules."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from typing import Any, cast

from openmessaging.drivers.emulation.external import ExternalStateLayer, StateDriver, keeps_own_state
from openmessaging.drivers.emulation.state import state_obstacle
from openmessaging.model.access_point import UPGRADE_AT, AccessPoint, UrlLike, url_text
from openmessaging.model.errors import Code, OMSRuntimeException, OMSUnsupportException, bad_url
from openmessaging.model.spi import Capability, Driver
from openmessaging.runtime.aio.driver import open_driver
from openmessaging.runtime.drivers import STATE_URL, Options, resolve
from openmessaging.runtime.timeouts import BoundedDriver

logger = logging.getLogger("openmessaging")


def parse_state_url(url: UrlLike) -> AccessPoint:
    """Parse a state URL. Raises `Code.ACCESS_POINT_URL_ILLEGAL`, also for a bare word such as `None` or `REDIS_URL`.

    That would be a directory, and each machine would quietly keep states of its own.
    """
    text = url_text(url)
    if isinstance(text, str) and re.fullmatch(r"\s*\w*\s*", text):
        step = "Give a URL such as redis://localhost, or begin a directory with `./`"
        raise bad_url(text, "the state URL is neither a URL nor a path", next_step=step)

    try:
        return resolve(url)
    except OMSRuntimeException as failure:
        raise failure.located("the state URL") from failure


async def with_external_state(driver: Driver, attributes: Mapping[str, Any]) -> Driver:
    """Return a driver that keeps job states and schedules at the attributes' STATE_URL.

    A system with a job store of its own is returned as it is, so that the same app also runs on a directory.

    Raises the errors of connecting, and OMSUnsupportException if the second system cannot keep state either.
    """
    if keeps_own_state(driver):
        level = logging.INFO if driver.in_process else logging.WARNING
        logger.log(level, "the state URL is not used, because this system keeps job states and schedules itself")
        return driver

    address = parse_state_url(attributes[STATE_URL])
    try:
        state_driver = await _open_state(address, attributes)
    except OMSRuntimeException as failure:
        raise failure.located("the state URL") from failure

    logger.info("job states and schedules are kept at %s", address.url)
    return ExternalStateLayer(driver, state_driver).as_driver()


async def _open_state(address: AccessPoint, attributes: Mapping[str, Any]) -> StateDriver:
    # The other attributes belong to the first system, and its credentials must not be sent to the second.
    shared = {name: attributes[name] for name in ("OPERATION_TIMEOUT", UPGRADE_AT) if name in attributes}
    options = Options(address.attributes(shared))
    options.pop("emulate", None)

    driver = await open_driver(address, options)
    try:
        options.check_unused(address)
        _require_logs(driver, address.url)
    except OMSRuntimeException:
        await driver.close()
        raise
    return StateDriver(address, driver, cast(BoundedDriver, driver).inner)


def _require_logs(driver: Driver, url: str) -> None:
    if Capability.BROWSE in driver.capabilities and state_obstacle(driver) is None:
        return

    text = f"{url} cannot keep messages and read them again, which job states need"
    step = "Use PostgreSQL, Redis, `oms serve` or a directory"
    raise OMSUnsupportException(Code.BAD_REQUEST, text, next_step=step, field=STATE_URL)
