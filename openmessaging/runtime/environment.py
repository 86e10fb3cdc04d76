"""The environment variables that configure a connection of the command line or of an app."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from openmessaging.model.errors import bad_argument
from openmessaging.runtime.drivers import STATE_URL
from openmessaging.transport.credentials import ATTRIBUTES


def attributes_in(environment: Mapping[str, str]) -> dict[str, Any]:
    """The attributes of OMS_ATTRIBUTES (a JSON object), and of OMS_ACCOUNT_KEY, OMS_TLS and their like.

    Raises `Code.BAD_PARAMETER` if OMS_ATTRIBUTES is not a JSON object.
    """
    try:
        attributes = msgspec.json.decode(environment.get("OMS_ATTRIBUTES", "").strip() or "{}", type=dict[str, Any])
    except msgspec.DecodeError as cause:
        step = """Write it as OMS_ATTRIBUTES='{"vhost": "shop"}'"""
        raise bad_argument(f"OMS_ATTRIBUTES is not a JSON object: {cause}", next_step=step) from None

    if state_url := environment.get("OMS_STATE_URL"):
        attributes[STATE_URL] = state_url
    return attributes | _credentials_in(environment)


def credentials_for(url: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return OMS_ACCOUNT_KEY, OMS_TLS and their like as attributes, if they are meant for an app's URL.

    They are if the URL is OMS_URL. Otherwise they may belong to another server.
    """
    if url == environment.get("OMS_URL"):
        return _credentials_in(environment)
    return {}


def _credentials_in(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name in ATTRIBUTES if (value := environment.get(f"OMS_{name}"))}


def emulated_in(environment: Mapping[str, str]) -> list[str]:
    """The features that OMS_EMULATE names, separated by commas."""
    return environment.get("OMS_EMULATE", "").replace(",", " ").split()
