"""A dictionary that a snapshot can capture without copying its items."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, MutableMapping
from dataclasses import dataclass
from itertools import chain, islice, takewhile
from operator import attrgetter
from typing import Any

PAGE_ITEMS = 256
_ITEMS = attrgetter("items")


@dataclass(slots=True, eq=False)
class _Page[K, V]:
    items: dict[K, V]
    epoch: int


class PagedDict[K, V](MutableMapping[K, V]):
    """A mapping in order of insertion, kept in pages that are copied on write. Replace values instead of changing them.

    Unlike a plain dict, it finds its first key without scanning past all deleted ones.
    """

    def __init__(self, items: Iterable[tuple[K, V]] = ()) -> None:
        self._epoch = 0
        """Counts the captures. The items of a page of an earlier epoch are copied before they are changed."""
        self._pages: list[_Page[K, V]] = []
        self._page_of: dict[K, _Page[K, V]] = {}
        self.update(items)

    def __len__(self) -> int:
        return len(self._page_of)

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(map(_ITEMS, self._pages))

    def __contains__(self, key: object) -> bool:
        return key in self._page_of

    def __getitem__(self, key: K) -> V:
        return self._page_of[key].items[key]

    def __setitem__(self, key: K, value: V) -> None:
        page = self._page_of.get(key)
        if page is None:
            if not self._pages or len(self._pages[-1].items) >= PAGE_ITEMS:
                self._pages.append(_Page({}, self._epoch))
            page = self._page_of[key] = self._pages[-1]
        self._writable(page)[key] = value

    def __delitem__(self, key: K) -> None:
        page = self._page_of.pop(key)
        del self._writable(page)[key]
        if not page.items:
            self._pages.remove(page)

    def get(self, key: K, default: Any = None) -> V | None:  # type: ignore[override]
        """Return a key's value or the default. The inherited method pays for an exception at each miss."""
        page = self._page_of.get(key)
        return default if page is None else page.items[key]

    def clear(self) -> None:
        """Remove all items."""
        self._pages.clear()
        self._page_of.clear()

    def evict(self, max_items: int, is_old: Callable[[V], bool]) -> list[V]:
        """Remove the first items while there are more than `max_items` or they are old, and return their values."""
        evicted: list[V] = []
        while len(self._page_of) > max_items:
            evicted.append(self.popitem()[1])

        # After a pause all may be old, so whole pages go without a call for each key.
        while self._pages:
            items = self._pages[0].items
            old = list(takewhile(is_old, items.values()))
            evicted += old
            if len(old) < len(items):
                for key in list(islice(items, len(old))):
                    del self[key]
                break

            for key in items:
                del self._page_of[key]
            del self._pages[0]
        return evicted

    def capture(self) -> Iterator[tuple[K, V]]:
        """Return the present items in order. Later changes do not affect the iterator, so it needs no lock."""
        self._epoch += 1
        pages = list(map(_ITEMS, self._pages))
        return chain.from_iterable(map(dict.items, pages))

    def _writable(self, page: _Page[K, V]) -> dict[K, V]:
        if page.epoch != self._epoch:
            page.items = page.items.copy()
            page.epoch = self._epoch
        return page.items
