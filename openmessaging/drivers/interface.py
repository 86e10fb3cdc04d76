"""The names in the driver interface, and defaults for drivers that leave out its optional members.

A driver needs no base class, and one written for an earlier release lacks what was added since. The runtime passes each
factory, driver and subscription through this module once, and from then on reads every declared member directly.
Members are added to the object itself: a proxy would slow each call, and `commit` must get the driver's own
subscriptions back.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FunctionType
from typing import Any, NoReturn, cast

from msgspec.structs import replace

from openmessaging.model.blocking_spi import BlockingDriver
from openmessaging.model.driver.rpc import Mailboxes
from openmessaging.model.errors import unsupported
from openmessaging.model.spi import (
    Capability,
    Driver,
    DriverDefaults,
    DriverFactory,
    FactoryDefaults,
    SubscriptionDefaults,
    Traits,
)

OWN_TRAITS = Traits(group_offsets="independent", max_first_offset=0, store_times="ascending")
"""The traits of this library's own store, embedded or behind a server."""
_EARLIER_SWITCHES: dict[tuple[str, bool], dict[str, Any]] = {
    ("groups_have_offsets", False): {"group_offsets": "none"},
    ("keeps_logs", True): {"browses_kept_queues": True},
    ("keeps_logs", False): {"retention": "unknown"},
    ("deduplicates", True): {"deduplicates": True},
}
"""The attributes and values with which a driver described itself up to 0.4, and the traits that they mean."""
_ADDED_METHODS = (
    "describe_namespace",
    "describe_queues",
    "find_delayed",
    "limit_group",
    "pause_group",
    "poll_checks",
    "read_page",
    "update_namespace",
)
"""The methods that the interface has gained since 0.1. A driver that lacks one refuses its calls."""


def _members(protocol: type) -> frozenset[str]:
    names = (name for base in protocol.__mro__ for name in (*vars(base), *getattr(base, "__annotations__", ())))
    return frozenset(name for name in names if not name.startswith("_"))


CORE_AND_CAPABILITIES = _members(Driver)
"""The attributes and methods of `Driver`."""
DRIVER_MEMBERS = CORE_AND_CAPABILITIES | _members(Mailboxes)
"""The names that a wrapper of a driver forwards. For any other it raises AttributeError."""


class CompleteFactory(DriverFactory, FactoryDefaults):
    """A driver factory with all its optional members."""


def complete_factory(factory: DriverFactory) -> CompleteFactory:
    """Give a driver factory the members of `FactoryDefaults` that it lacks, and return it."""
    return cast(CompleteFactory, _complete(factory, FactoryDefaults))


def complete_driver[T](driver: T) -> T:
    """Give an asyncio or blocking driver the optional members that it lacks, and return it."""
    if hasattr(driver, "hand_over"):  # up to 0.2, `deliver_direct` had this name, and implied `in_process`
        _add(driver, "deliver_direct", lambda old: old.hand_over)
        _add(driver, "in_process", lambda old: old.hand_over is not None)
    if not hasattr(driver, "deliver_direct"):
        _add(driver, "deliver_direct", lambda _: None)
    for method in _ADDED_METHODS:
        if not _implements(driver, method):
            _add(driver, method, partial(_refusing, method))
    if getattr(type(driver), "redrives_by_sending", False):
        _allow_redrive(driver)
    _complete(driver, DriverDefaults)
    _adopt_earlier_switches(driver)
    return driver


def _implements(driver: object, method: str) -> bool:
    """Return whether a driver implements a method. An empty one inherited from the interface does not count."""
    found = getattr(driver, method, None)
    declarations = getattr(Driver, method, None), getattr(BlockingDriver, method, None)
    return found is not None and getattr(found, "__func__", found) not in declarations


def _adopt_earlier_switches(driver: Any) -> None:
    changes: dict[str, Any] = {}
    for (name, value), meaning in _EARLIER_SWITCHES.items():
        if getattr(driver, name, None) is value:
            changes |= meaning

    if changes:
        traits = replace(driver.traits, **changes)
        _add(driver, "traits", lambda _: traits)


def _allow_redrive(driver: Any) -> None:
    if {Capability.KEEP, Capability.DEAD_LETTER} <= driver.capabilities:
        with suppress(AttributeError):  # a property
            driver.capabilities = driver.capabilities | {Capability.REDRIVE, Capability.GROUP_REDRIVE}


def complete_subscription[T](subscription: T) -> T:
    """Give an asyncio or blocking subscription the members of `SubscriptionDefaults` that it lacks, and return it."""
    return _complete(subscription, SubscriptionDefaults)


def has_limits(traits: Traits) -> bool:
    """Return whether the runtime has to check the queues, groups and leases of a driver with these traits."""
    is_full_log = traits.has_partitions and traits.has_groups and traits.has_replay
    return not is_full_log or traits.max_lease is not None


def refuse(method: str, /, *_: Any, **__: Any) -> NoReturn:
    """Stand in for a method that a driver does not have. Raises OMSUnsupportException."""
    raise unsupported(method, next_step="Use a system that has this capability")


def _refusing(method: str, _: object) -> Callable[..., NoReturn]:
    return partial(refuse, method)


def _complete[T](target: T, defaults: type) -> T:
    for name, default in vars(defaults).items():
        if not name.startswith("_") and not hasattr(target, name):
            _add(target, name, partial(_bound, default))
    return target


def _bound(default: object, target: object) -> object:
    return partial(default, target) if isinstance(default, FunctionType) else default


def _add(target: object, name: str, value_for: Callable[[Any], object]) -> None:
    try:
        setattr(target, name, value_for(target))
    except AttributeError:  # it is frozen, or has `__slots__`
        setattr(type(target), name, property(value_for))
