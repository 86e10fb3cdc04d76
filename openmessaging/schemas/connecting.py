"""Chooses the client for a registry's URL."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from openmessaging.model.access_point import UrlLike, url_text
from openmessaging.model.errors import unsupported
from openmessaging.runtime.aio import access_point
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.schemas.contents import ManagedRegistry


def connect(url: UrlLike | AccessPoint, attributes: Mapping[str, Any] | None = None) -> ManagedRegistry:
    """Create a client of a schema registry. The client connects on first use.

    ```python
    registry = connect("http://localhost:8081")
    print(await registry.subjects())
    await registry.close()
    ```

    Args:
        url: The HTTP URL of `oms serve`, or of another registry with Confluent's API. You can also give the store that
            holds the registry: a directory, `oms://host`, or an access point.
        attributes: `ACCOUNT_KEY`, the TLS settings and `OPERATION_TIMEOUT`, as for `openmessaging.connect`.

    Raises:
        OMSRuntimeException: The URL is invalid (`ErrorKind.BAD_URL`).
        OMSUnsupportException: The URL names another messaging system (`ErrorKind.UNSUPPORTED`).
    """
    if not isinstance(url, AccessPoint):
        url = url_text(url)
    if isinstance(url, str) and is_http(url):
        from openmessaging.schemas.remote import RemoteRegistry

        return RemoteRegistry(url, attributes or {})
    from openmessaging.schemas.stored import StoredRegistry

    store = url if isinstance(url, AccessPoint) else access_point.connect(url, attributes)
    if not store.is_own:
        step = "Give the HTTP URL of a registry, such as that of `oms serve`"
        raise unsupported("a schema registry inside this messaging system", next_step=step)
    return StoredRegistry(store, owned=store is not url)


def is_http(url: str) -> bool:
    """Whether a URL names a registry's REST API."""
    return url.lower().startswith(("http://", "https://"))
