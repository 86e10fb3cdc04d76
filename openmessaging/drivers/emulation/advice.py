"""Keeps errors from advising an emulation that cannot work on their system.

The code that refuses a feature seldom knows the whole driver, and may belong to an outside package. So its advice is
checked afterwards, against the obstacles of the emulations themselves.
"""

from __future__ import annotations

import re

from openmessaging.drivers.emulation.stack import LAYERS
from openmessaging.drivers.emulation.state import offers_browsing, state_obstacle
from openmessaging.model.spi import EMULATIONS, Capability, Driver

_ADVISED = re.compile(r"""emulate=\[?['"]?([a-z-]+)""")
_AT_STATE_URL = 'the schedules in a second system, with App(…, state_url="redis://…") or, for a command, OMS_STATE_URL'
_ELSEWHERE = "use a system that has it, such as the embedded store (a directory) or `oms serve`"


def checked_advice(driver: Driver, next_step: str) -> str:
    """Return a next step as it is, or a better one if the emulation that it names is impossible over a driver."""
    advised = _ADVISED.search(next_step)
    if advised is None:
        return next_step

    name = advised[1]
    if name in driver.enabled_by:
        return f"Add {driver.enabled_by[Capability(name)]} to the URL"

    native = getattr(driver, "native", driver)  # Unlike `native_of`, this finds a layer behind the runtime's proxies.
    if obstacle := _obstacle(native, name):
        cure = f"Keep {_AT_STATE_URL}" if name == Capability.SCHEDULE else "Do without it"
        return f"{cure}, or {_ELSEWHERE}. It cannot be emulated here, as {obstacle}"

    if name == Capability.SCHEDULE and driver.traits.browses_kept_queues and not offers_browsing(driver):
        return f"Keep {_AT_STATE_URL}"

    if name == Capability.ROUTING and Capability.TRANSACTIONS not in driver.capabilities:
        return f"Add emulate=routing,transactions to the URL, or {_ELSEWHERE}"
    return next_step


def _obstacle(native: Driver, name: str) -> str | None:
    # `all` is advised for the settings of queues. They need shared state, as do the transactions of routes.
    if name in ("all", Capability.ROUTING):
        return state_obstacle(native)
    if name not in EMULATIONS:
        return None

    capability = Capability(name)
    layer = next(each for each in LAYERS if capability in each.provides)
    return layer.obstacle(native, capability)
