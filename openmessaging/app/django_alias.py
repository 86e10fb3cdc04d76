"""What an app does differently if its URL names a database of Django. Django is imported only then."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from openmessaging.drivers.django.url import alias_of

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

T = TypeVar("T")


def is_under_test(access_point: AccessPoint) -> bool:
    """Return whether the URL names an alias, and Django's tests are running."""
    if alias_of(access_point._parsed) is None or "django.test" not in sys.modules:
        return False

    from openmessaging.drivers.django.isolation import are_tests_running

    return are_tests_running()


async def in_orm_thread(function: Callable[[], T]) -> T:
    """Call a function in the thread that has the connections of the async ORM."""
    from asgiref.sync import sync_to_async

    return await sync_to_async(function)()
