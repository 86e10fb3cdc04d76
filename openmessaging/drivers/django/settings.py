"""Reads an entry of DATABASES. Nothing is cached, because test runners change it and passwords may be tokens."""

from __future__ import annotations

import configparser
import os
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from openmessaging.model.errors import Code, OMSRuntimeException, error

_OF_PSYCOPG = ("autocommit", "context", "connection_factory", "cursor_factory", "prepare_threshold", "row_factory")


def connection_of(alias: str) -> Any:
    """Return this thread's connection.

    Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` unless the alias is a PostgreSQL database.
    """
    try:
        if alias not in connections:
            raise _unusable(alias, "DATABASES has no such key", f"Choose from {', '.join(connections)}")
        connection = connections[alias]
    except (ImproperlyConfigured, ImportError) as cause:
        step = "Set DJANGO_SETTINGS_MODULE=mysite.settings, and have the project on PYTHONPATH"
        raise _unusable(alias, f"Django's settings cannot be loaded ({cause})", step) from cause

    if connection.vendor != "postgresql":
        step = "Give the app a directory or a broker's URL, and its tasks on_commit=True"
        raise _unusable(alias, f"its engine is {connection.vendor}, but queues can only be kept in PostgreSQL", step)
    return connection


def parameters_of(alias: str) -> dict[str, str]:
    """Return the parameters that Django gives libpq, with those of a service. Raises as `connection_of`."""
    connection = connection_of(alias)
    try:
        given = connection.get_connection_params()
    except ImproperlyConfigured as cause:
        raise _unusable(alias, str(cause), "Correct the settings") from cause

    parameters = {name: str(value) for name, value in given.items() if name not in _OF_PSYCOPG and value is not None}
    if service := parameters.pop("service", os.environ.get("PGSERVICE")):
        parameters = _read_service(alias, service) | parameters

    if role := connection.settings_dict["OPTIONS"].get("assume_role"):
        escaped = role.replace("\\", "\\\\").replace(" ", "\\ ")
        parameters["options"] = f"{parameters.get('options', '')} -c role={escaped}"
    return parameters


def _read_service(alias: str, service: str) -> dict[str, str]:
    in_home = "~/AppData/Roaming/postgresql/.pg_service.conf" if os.name == "nt" else "~/.pg_service.conf"
    user_file = os.environ.get("PGSERVICEFILE") or os.path.expanduser(in_home)
    system_file = os.path.join(os.environ.get("PGSYSCONFDIR", "/etc/postgresql-common"), "pg_service.conf")

    for path in (user_file, system_file):
        services = configparser.ConfigParser(delimiters="=", interpolation=None, strict=False)
        try:
            services.read(path, encoding="utf-8")
        except configparser.Error:  # Its text may quote a password.
            raise _unusable(alias, f"{path} is malformed", "Write name=value lines below [service]") from None

        if services.has_section(service):
            return dict(services[service])

    raise _unusable(alias, f"the service {service} is not in {user_file}", "Name its file in PGSERVICEFILE")


def _unusable(alias: str, reason: str, step: str) -> OMSRuntimeException:
    return error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"django://{alias}: {reason}", next_step=step)
