"""What an app does differently if its URL names a database of Django. Django is imported only then."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from openmessaging.model.errors import OMSRuntimeException

if TYPE_CHECKING:
    from openmessaging.app.application import App
    from openmessaging.runtime.aio.access_point import AccessPoint

logger = logging.getLogger("openmessaging.app")

_apps: WeakSet[App] = WeakSet()
"""The apps whose schemas `migrate` sets up."""


def alias_of(access_point: AccessPoint) -> str | None:
    """Return the key of DATABASES that a URL names, or None for a URL of another driver."""
    url = access_point._parsed
    return url.region if url.driver == "django" else None


def is_under_test(access_point: AccessPoint) -> bool:
    """Return whether the URL names an alias, and Django's tests are running."""
    if alias_of(access_point) is None or "django.test" not in sys.modules:
        return False

    from openmessaging.drivers.django.isolation import are_tests_running

    return are_tests_running()


async def in_orm_thread[T](function: Callable[[], T]) -> T:
    """Call a function in the thread that has the connections of the async ORM."""
    from asgiref.sync import sync_to_async

    return await sync_to_async(function)()


def set_up_with_migrations(app: App) -> None:
    """Have `migrate` create or upgrade an app's schema first, since migrations and triggers may enqueue in SQL."""
    if "django.db" not in sys.modules or not app.url.lower().startswith(("django:", "oms:django:")):
        return

    from django.db.models.signals import pre_migrate

    _apps.add(app)
    pre_migrate.connect(set_up_schemas)


def set_up_schemas(app_config: Any, using: str, **_: Any) -> None:
    """Receive `pre_migrate`. A failure is only logged, because most migrations do not need the queues."""
    from django.db import connections

    from openmessaging.app import joined

    # The signal is sent once for each installed app that has models.
    first_sender = next(each for each in app_config.apps.get_app_configs() if each.models_module is not None)
    connection = connections[using]
    if app_config is not first_sender or connection.vendor != "postgresql":
        return

    for app in list(_apps):
        try:
            access_point = app._connect()
            if alias_of(access_point) == using and (database := access_point._joined_database):
                joined.run_sync(app, connection, database.guard.check())
        except OMSRuntimeException as failure:
            logger.warning("the queues of %s are not set up: %s", app.url, failure)
