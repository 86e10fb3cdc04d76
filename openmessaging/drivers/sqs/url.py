"""Parsing of `sqs://[KEY:SECRET@][REGION | HOST[:PORT]][/ACCOUNT | /REGION][:NAMESPACE][?OPTIONS]`."""

from __future__ import annotations

import re
from urllib.parse import unquote, urlsplit

from openmessaging.model.access_point import DEFAULT_REGION, AccessPoint
from openmessaging.model.errors import OMSRuntimeException, bad_url

_REGION = re.compile(r"(?:[a-z]{2}|eusc)(?:-[a-z]+){1,2}-\d+")
_ACCOUNT = re.compile(r"\d{12}")
_AWS_DOMAINS = (".amazonaws.com", ".amazonaws.com.cn", ".amazonaws.eu", ".api.aws")


def parse_url(url: str) -> AccessPoint:
    """Parse a URL, of which every part is optional. Raises `Code.ACCESS_POINT_URL_ILLEGAL`."""
    scheme, _, rest = url.partition("://")
    login, _, address = rest.rpartition("@")  # A secret may hold a `/`, which people forget to encode.
    key_id, _, secret = login.partition(":")
    shown = f"{scheme}://{key_id}@{address}" if key_id else f"{scheme}://{address}"

    try:
        parts = urlsplit(f"//{address}")
        host = parts.hostname or ""
        port = parts.port
    except ValueError:  # Without its `@`, a secret is read as the port, so the error must not quote it.
        raise _invalid(f"{scheme}://…", "the host or port is invalid") from None

    path, _, namespace = parts.path.strip("/").partition(":")
    if path not in ("", DEFAULT_REGION) and not _ACCOUNT.fullmatch(path) and not _REGION.fullmatch(path):
        raise _invalid(shown, "the path must be an account's 12 digits or a region, without a queue's name")

    is_region = port is None and _REGION.fullmatch(host)
    regions = [part for part in (path, *host.split(".")) if _REGION.fullmatch(part)]
    return AccessPoint(
        shown,
        "sqs",
        hosts=((host, port or 443),) if host and not is_region else (),
        region=regions[0] if regions else None,
        account_id=unquote(key_id) or None,
        account_key=unquote(secret) or None,
        namespace=namespace or None,
        query=parts.query,
    )


def account_of(access_point: AccessPoint) -> str | None:
    """Return the AWS account that owns the queues, if the URL names it."""
    path = urlsplit(access_point.url.removeprefix("oms:")).path
    found = _ACCOUNT.match(path.lstrip("/"))
    return found[0] if found else None


def is_aws(endpoint: str) -> bool:
    """Return whether an endpoint's URL is one of AWS, and not an emulator's."""
    return (urlsplit(endpoint).hostname or "").endswith(_AWS_DOMAINS)


def _invalid(url: str, reason: str) -> OMSRuntimeException:
    step = "Write sqs://eu-west-1, sqs://sqs.eu-west-1.amazonaws.com/123456789012 or sqs://127.0.0.1:9324"
    return bad_url(url, reason, next_step=step)
