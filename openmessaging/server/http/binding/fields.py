"""Request headers of the static binding."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

from openmessaging.model.destination import DEFAULT_NAMESPACE, check_name, full_name
from openmessaging.model.errors import bad_format
from openmessaging.model.formats.http_headers import VERSION_FIELD, decode
from openmessaging.model.formats.json_form import check_version
from openmessaging.model.headers import shown

DESTINATION = "x-oms-h-destination"
CONSUMER = "x-oms-consumerid"
SOURCE = "x-oms-source"
ACK = "x-oms-ack"
WAIT = "x-oms-waitmills"
CALLBACK = "x-oms-callbackurl"
RECEIPT = "x-oms-receipt"
SETTLE = "x-oms-settle"
DELAY = "x-oms-delaymills"
REASON = "x-oms-reason"
MAX_WAIT_MS = (1 << 31) - 1


class Kind(Enum):
    """The operations, each identified by a header."""

    PRODUCE = DESTINATION
    CONSUME = SOURCE
    CALLBACK = CALLBACK
    SETTLE = RECEIPT


def kind_of(headers: Mapping[str, str]) -> Kind:
    """Determine the requested operation.

    Raises OMSMessageFormatException (`Code.BAD_REQUEST`) if there is none or more than one;
    OMSUnsupportException (`Code.UNSUPPORTED_VERSION`) for an unsupported version.
    """
    check_version(headers.get(VERSION_FIELD), VERSION_FIELD)
    producing = DESTINATION in headers or headers.get("content-type", "").lower().startswith("application/cloudevents")
    producing = producing or ("ce-omsdestination" in headers)
    consuming = next((name for name in (RECEIPT, CALLBACK, SOURCE, CONSUMER) if name in headers), None)
    if consuming is None:
        if not producing:
            step = f"Send {DESTINATION} to produce, {CONSUMER} and {SOURCE} to consume"
            raise bad_format(DESTINATION, "it is required", next_step=step)
        return Kind.PRODUCE
    if DESTINATION in headers:
        raise bad_format(
            DESTINATION, f"it conflicts with {consuming}", next_step="Produce and consume are two requests"
        )
    return Kind.CONSUME if consuming == CONSUMER else Kind(consuming)


def text(headers: Mapping[str, str], name: str) -> str | None:
    """Decode a header; None if it is missing or empty. Raises OMSMessageFormatException (`Code.BAD_REQUEST`)."""
    raw = headers.get(name)
    return decode(name, raw.strip()) or None if raw is not None else None


def group(headers: Mapping[str, str]) -> str:
    """The consumer group.

    Raises OMSMessageFormatException (`Code.BAD_REQUEST`) when it is missing, OMSRuntimeException
    (`Code.BAD_PARAMETER`).
    """
    name = text(headers, CONSUMER)
    if name is None:
        raise bad_format(CONSUMER, "it is required", next_step="Name the consumer group")
    return check_name(name, CONSUMER)


def source(headers: Mapping[str, str]) -> str:
    """The full name of the queue. Raises as `group`."""
    name = text(headers, SOURCE)
    if name is None:
        raise bad_format(SOURCE, "it is required", next_step="Name the queue")
    return full_name(name, DEFAULT_NAMESPACE)


def flag(headers: Mapping[str, str], name: str) -> bool:
    """Parse a boolean header, false by default. Raises OMSMessageFormatException (`Code.BAD_REQUEST`)."""
    found = (text(headers, name) or "false").lower()
    if found not in ("true", "false"):
        raise bad_format(name, f"must be true or false, not {shown(found)}")
    return found == "true"


def seconds(headers: Mapping[str, str], name: str) -> float | None:
    """Parse a header in milliseconds and return seconds. Raises OMSMessageFormatException (`Code.BAD_REQUEST`)."""
    found = text(headers, name)
    if found is None:
        return None
    if not found.isascii() or not found.isdigit() or len(found) > 10 or int(found) > MAX_WAIT_MS:
        raise bad_format(name, f"must be from 0 to {MAX_WAIT_MS} milliseconds, not {shown(found)}")
    return int(found) / 1000
