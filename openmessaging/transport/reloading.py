"""TLS contexts that follow their files, so that certificates and authorities change without a restart."""

from __future__ import annotations

import logging
import os
import ssl
from collections.abc import Callable, Iterable
from typing import Any, Self

from openmessaging.model.errors import OMSRuntimeException

logger = logging.getLogger("openmessaging.transport")


class ReloadingContext:
    """A context that is built again when its files change. Call it for each connection.

    Args:
        files: the files; empty names are skipped.
        read: builds the context. Raises OMSRuntimeException, which the constructor passes on.
    """

    def __init__(self, files: Iterable[str], read: Callable[[], ssl.SSLContext]) -> None:
        self._files = list(filter(None, files))
        self._read = read
        self._seen = list(map(stamp, self._files))
        self.newest = read()
        """The last context that could be built."""

    def reload(self) -> bool:
        """Read the files if they have changed, and return whether they had. Raises as `read`, once per change."""
        stamps = list(map(stamp, self._files))
        if stamps == self._seen:
            return False
        self._seen = stamps
        self.newest = self._read()
        return True

    def __call__(self) -> ssl.SSLContext:
        """Return the context for a new connection. Files that cannot be read are logged, and change nothing."""
        try:
            self.reload()
        except OMSRuntimeException as failure:
            logger.error("could not reload the certificates, keeping the previous ones: %s", failure)
        return self.newest


class DelegatingContext(ssl.SSLContext):
    """A client's context that has each connection made by the newest context of a source."""

    _source: Callable[[], ssl.SSLContext]

    @classmethod
    def of(cls, source: Callable[[], ssl.SSLContext]) -> Self:
        """Create one. It repeats the source's settings for verification, because libraries read them."""
        first = source()
        context = cls(ssl.PROTOCOL_TLS_CLIENT)
        context._source = source
        context.check_hostname = first.check_hostname
        context.verify_mode = first.verify_mode
        return context

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        """Begin TLS on a blocking connection."""
        return self._source().wrap_socket(*arguments, **options)

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        """Begin TLS on a connection of asyncio."""
        return self._source().wrap_bio(*arguments, **options)


def stamp(path: str) -> tuple[int, ...] | None:
    """Return what changes with a file's contents, owner or mode, or None if it is missing."""
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino, found.st_uid, found.st_gid, found.st_mode
