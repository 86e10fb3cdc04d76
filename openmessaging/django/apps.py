"""The Django app, which has a command and a check but no tables."""

import asyncio
from collections.abc import Iterator
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.db.models.signals import pre_migrate
from django.tasks import task_backends

from openmessaging.app.django_alias import set_up_schemas
from openmessaging.django.backend import app_of, is_ours
from openmessaging.model.driver.checking import Advice
from openmessaging.model.errors import OMSRuntimeException


class TasksConfig(AppConfig):
    """The entry in INSTALLED_APPS."""

    name = "openmessaging.django"
    label = "openmessaging"
    verbose_name = "OpenMessaging"

    def ready(self) -> None:
        """Register the check. It connects, so it is not among those that every command runs."""
        checks.register(check_systems, "openmessaging", deploy=True)
        pre_migrate.connect(_set_up_backends)


def _set_up_backends(**arguments: Any) -> None:
    task_backends.all()  # Django creates a backend, and so its app, only on first use.
    set_up_schemas(**arguments)


def check_systems(**_: Any) -> Iterator[checks.CheckMessage]:
    """What `oms check` finds for each backend."""
    for alias in filter(is_ours, task_backends):
        where = f"TASKS[{alias!r}]"
        try:
            for each in asyncio.run(app_of(alias).check()):
                kind, number = (checks.Error, "E001") if each.fatal else (checks.Warning, "W001")
                if isinstance(each, Advice):
                    kind, number = checks.Info, "I001"
                yield kind(each.reason, each.next_step, where, f"openmessaging.{number}")
        except OMSRuntimeException as failure:
            yield checks.Error(failure.reason, failure.next_step, where, "openmessaging.E002")
