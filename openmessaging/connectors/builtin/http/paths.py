"""JMESPath in the settings of the HTTP source: what a path selects from, and why it may have found nothing."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import jmespath
from jmespath.visitor import TreeInterpreter

_SELECTING = ("filter_projection", "projection", "value_projection", "flatten", "or_expression", "index_expression")


def check_path(path: str) -> None:
    """Raise ValueError unless text is JMESPath."""
    try:
        jmespath.compile(path)
    except ValueError:
        raise ValueError(f'{path!r} is not JMESPath. Write a path such as meta.next or "@odata.nextLink"') from None


def unfiltered(path: str, document: Any) -> list[Any] | None:
    """The list from which a path selects: `items` for `items[?open].id`. None if there is none."""
    found = _first_list(jmespath.compile(path).parsed, document)
    return found if isinstance(found, list) else None


def _first_list(node: Any, value: Any) -> Any:
    kind, children = node["type"], node["children"]
    if kind == "index_expression" and children[-1]["type"] == "index":  # `results[0]` is a step on the way
        return TreeInterpreter().visit(node, value)
    if kind in _SELECTING:
        found = _first_list(children[0], value)
        return list(found.values()) if kind == "value_projection" and isinstance(found, dict) else found
    if kind == "function_expression":
        lists = (_first_list(child, value) for child in children if child["type"] != "expref")
        return next((found for found in lists if isinstance(found, list)), None)
    if kind in ("pipe", "subexpression"):
        for child in children[:-1]:
            if kind == "pipe" and isinstance(found := _first_list(child, value), list):
                return found
            value = TreeInterpreter().visit(child, value)
        return _first_list(children[-1], value)
    return TreeInterpreter().visit(node, value)


def error_in(document: Any) -> Any:
    """The error in a response, as GraphQL and many other APIs send it with the status 200. None if nothing."""
    if not isinstance(document, dict):
        return None
    if said := document.get("errors") or document.get("error"):
        return document.get("message", said) if said is True else said
    failed = document.get("ok") is False or document.get("success") is False
    return document.get("message", "no success") if failed or document.get("status") in ("error", "fail") else None


def keys_of(path: str) -> tuple[str, ...] | None:
    """The keys of a path that has nothing else, such as `meta.next`."""
    node = jmespath.compile(path).parsed
    steps = node["children"] if node["type"] == "subexpression" else [node]
    return tuple(step["value"] for step in steps) if all(step["type"] == "field" for step in steps) else None


def leaves(document: Any, above: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """The values of nested objects with their keys, four levels deep."""
    if isinstance(document, dict) and len(above) < 4:
        for key, value in document.items():
            yield (*above, key), value
            yield from leaves(value, (*above, key))
