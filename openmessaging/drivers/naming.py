"""Names of queues and groups in a system that allows fewer characters.

    default://orders        orders              a queue of the default namespace has its own name
    sales://orders          sales__-orders      any other namespace is a prefix
    default://a b           a__20b              a forbidden character: each UTF-8 byte as two hex digits
    partition 3 of orders   orders__p3          where a system needs a name per partition

A name has up to two spellings. The *plain* one escapes only what the system forbids, so it is the name that other
clients use. The *escaped* one is that of releases up to 0.2, which allowed few characters and escaped the first of two
underscores (`a__b` as `a__5f_b`). It stays in use wherever it exists.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache

from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import OMSRuntimeException

logger = logging.getLogger("openmessaging")

_ESCAPE = re.compile(r"__([0-9a-f]{2})")
_PARTITION = re.compile(r"__p(\d+)\Z")
_SEPARATOR = "__-"


class Naming:
    """The mapping between queue and group names and their native names (spellings) in one system.

    Args:
        allowed: the characters of the escaped spelling besides ASCII letters, digits, `_` and `-`.
        forbidden: a regular expression for a character that the system does not allow; None: all but the above.
    """

    def __init__(self, allowed: str = "", forbidden: str | None = None) -> None:
        others = rf"[^A-Za-z0-9_\-{re.escape(allowed)}]"
        self._refused = re.compile(rf"{others}|_(?=_)")
        self._forbidden = re.compile(forbidden or others)

    def native(self, name: str, partition: int | None = None) -> str:
        """The escaped spelling of a queue (full name), or of one of its partitions."""
        return _spelled(self._refused, name, partition)

    def spellings(self, name: str) -> list[str]:
        """The spellings of a queue (full name), for `in_use`: the escaped one if it differs, then the plain one."""
        return list(dict.fromkeys((self.native(name), _spelled(self._forbidden, name, None))))

    def group(self, name: str) -> str:
        """The escaped spelling of a consumer group."""
        return self._refused.sub(_escaped, name)

    def group_spellings(self, name: str) -> list[str]:
        """The spellings of a consumer group, as `spellings`."""
        return list(dict.fromkeys((self.group(name), self._forbidden.sub(_escaped, name))))

    def group_of(self, native: str) -> str:
        """The name of the consumer group that has this spelling."""
        try:
            name = _decode(native)
        except ValueError:
            return native
        return name if native in self.group_spellings(name) else native

    def full(self, native: str) -> tuple[str, int | None] | None:
        """Decode an escaped spelling to (full name, partition), or None if it is not one."""
        found = _PARTITION.search(native)
        partition = int(found[1]) if found else None
        name = self.queue_of(native[: found.start() if found else None])
        return (name, partition) if name is not None and self.native(name, partition) == native else None

    def queue_of(self, native: str) -> str | None:
        """The full name of the queue that has this spelling, for listings; None if it cannot be a queue's name."""
        namespace, between, queue = native.rpartition(_SEPARATOR)
        for read in (_decode, str):
            try:
                name = f"{read(namespace) if between else DEFAULT_NAMESPACE}://{read(queue)}"
                if native in self.spellings(name):
                    return name
            except ValueError, OMSRuntimeException:
                continue
        return None


async def in_use(spellings: Sequence[str], exists: Callable[[str], Awaitable[bool]]) -> str:
    """Choose the spelling of a name: the escaped one if it exists, else the plain one. Usual names need no lookup.

    `exists` should say False for a name that the account may not see.
    """
    escaped, plain = spellings[0], spellings[-1]
    if escaped == plain or not await exists(escaped):
        return plain
    if await exists(plain):
        _warn_of_both(escaped, plain)
    return escaped


@lru_cache
def _warn_of_both(escaped: str, plain: str) -> None:
    text = "%s is used instead of %s, because release 0.1.0 or 0.2.0 created it for that name. Delete it to use %s"
    logger.warning(text, escaped, plain, plain)


def _spelled(refused: re.Pattern[str], name: str, partition: int | None) -> str:
    namespace, queue = split_name(name)
    written = refused.sub(_escaped, queue)
    if namespace != DEFAULT_NAMESPACE:
        written = refused.sub(_escaped, namespace) + _SEPARATOR + written
    return written if partition is None else f"{written}__p{partition}"


def _escaped(found: re.Match[str]) -> str:
    return "".join(f"__{byte:02x}" for byte in found[0].encode())


def _decode(text: str) -> str:
    raw = _ESCAPE.sub(lambda found: chr(int(found[1], 16)), text)
    return raw.encode("latin-1").decode() if _ESCAPE.search(text) else raw
