"""Turns a JSON Schema of any draft, with its references, into a graph of nodes in draft 2020-12.

A node is a dict of the keywords that constrain a value. Its `$ref` is the target node itself, `type` is a list, `const`
is an `enum`, and `true` and `false` are `ANYTHING` and `NOTHING`. The comparison and the validator both work from this
graph, so they agree on what a schema means, and neither has an address to fetch.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any
from urllib.parse import urljoin

import jsonschema_rs
import referencing
import referencing.exceptions
import referencing.jsonschema as drafts

from openmessaging.model.errors import OMSMessageFormatException
from openmessaging.schemas.formats.limits import MAX_DEPTH, MAX_NAME, Budget, TooComplex, invalid, shortened

Node = dict[str, Any]
ANYTHING: Node = {}
NOTHING: Node = {"enum": []}

DECLARED_ONLY = "x-writes-declared-only"
"""The keyword by which a schema says that writers send only the properties or items that it declares."""

MAX_NODES = 20_000
MAX_TARGETS = 1000
MAX_PATTERN = 2000

_DRAFTS: dict[int, tuple[str, referencing.Specification[Any]]] = {
    2020: ("https://json-schema.org/draft/2020-12/schema", drafts.DRAFT202012),
    7: ("http://json-schema.org/draft-07/schema", drafts.DRAFT7),
    4: ("http://json-schema.org/draft-04/schema", drafts.DRAFT4),
    6: ("http://json-schema.org/draft-06/schema", drafts.DRAFT6),
    2019: ("https://json-schema.org/draft/2019-09/schema", drafts.DRAFT201909),
}
_ONE = {"$ref", "not", "if", "then", "else", "items", "contains", "propertyNames", "additionalProperties"}
_ONE |= {"unevaluatedItems", "unevaluatedProperties"}
_LIST = {"allOf", "anyOf", "oneOf", "prefixItems"}
_MAP = {"properties", "patternProperties", "dependentSchemas"}
_PLAIN = {"type", "enum", "required", "dependentRequired", "uniqueItems", "pattern", "format", "contentEncoding"}
_PLAIN |= {"minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf", DECLARED_ONLY}
_PLAIN |= {end + what for end in ("min", "max") for what in ("Length", "Items", "Properties", "Contains")}
_KEYWORDS = _ONE | _LIST | _MAP | _PLAIN
_IN_PLACE = {"$ref", "not", "if", "then", "else", "allOf", "anyOf", "oneOf", "dependentSchemas"}
"""Keywords whose schemas apply to the value itself, not to a part of it."""
_SINCE = {
    **dict.fromkeys(("const", "contains", "propertyNames"), 6),
    **dict.fromkeys(("if", "then", "else"), 7),
    **dict.fromkeys(("dependentRequired", "dependentSchemas", "minContains", "maxContains"), 2019),
    **dict.fromkeys(("unevaluatedItems", "unevaluatedProperties"), 2019),
    "prefixItems": 2020,
}


class Definition:
    """A JSON Schema, whose graph starts at `root`. Invalid keywords are noted in `flaws` and taken out of it."""

    def __init__(self, document: Any, references: Mapping[str, Any]) -> None:
        self.flaws: dict[str, OMSMessageFormatException] = {}
        self._targets: dict[int, Node] = {}
        self._drafts: dict[int, int] = {}
        self._sizes: dict[int, tuple[int, int]] = {}
        self._nodes: list[Node] = []
        self._budget = Budget()
        try:
            resources = {name: self._resource(each, f"the reference {name}") for name, each in references.items()}
            root = self._resource(document, "the definition")
            base = root.id() or ""
            # A reference's name may be relative to the `$id` of the schema that uses it.
            resources |= {urljoin(base, name): each for name, each in resources.items()} | {base: root}
            registry: referencing.Registry[Any] = referencing.Registry().with_resources(resources.items())
            self.root = self._target(document, _indexed(registry).resolver(base))
        except ValueError as cause:
            raise invalid(f"an $id or a reference's name is not a URI: {cause}") from None
        except TooComplex:
            raise invalid("the definition is too large once its $refs are followed", "Simplify it") from None
        for node in self._nodes:
            self._measure(node, 0)

    def bundle(self, *, writing: bool) -> Node:
        """The graph as one document. For `writing`, schemas with `DECLARED_ONLY` allow nothing undeclared."""

        def link(node: Node) -> str:
            return f"#/$defs/{id(node)}"

        def written(node: Node) -> Any:
            if node is NOTHING:
                return False
            result = mapped({key: value for key, value in node.items() if key != "$ref"}, written)
            if "$ref" in node:
                result["$ref"] = link(node["$ref"])
            if writing and node.get(DECLARED_ONLY):
                result |= {"additionalProperties": False, "items": False}
            return result

        return {"$ref": link(self.root), "$defs": {str(id(node)): written(node) for node in self._targets.values()}}

    def _resource(self, document: Any, what: str) -> referencing.Resource[Any]:
        try:
            draft = _draft_of(document, what)
        except OMSMessageFormatException as flaw:
            if not isinstance(document, dict):
                raise
            draft = self._repair(document, flaw)
        pending = [(document, draft)]
        while pending:
            each, inherited = pending.pop()
            if isinstance(each, dict):
                if isinstance(name := each.get("$id", each.get("id")), str) and len(name) > MAX_NAME:
                    raise invalid(f"{what} has an $id of more than {MAX_NAME} characters", "Shorten it")
                inherited = self._drafts[id(each)] = _declared_draft(each) or inherited
                pending += ((child, inherited) for child in each.values())
            elif isinstance(each, list):
                pending += ((child, inherited) for child in each)
        return _DRAFTS[draft][1].create_resource(document)

    def _repair(self, document: Node, flaw: OMSMessageFormatException) -> int:
        """Remove the keywords that the draft forbids, and return the draft. Confluent's default is 7."""
        draft = _declared_draft(document) or 7
        if "$schema" in document and not _declared_draft(document):
            self.flaws[f"$schema {shortened(document.pop('$schema'))}"] = flaw
        pending = [document]
        for schema in pending:
            bare = {key: _bare(key, value, pending) for key, value in schema.items()}
            for key in list(bare) if bare and _fault(bare, draft) else ():
                self._budget.spend(10)
                # Draft 4 allows `exclusiveMinimum` only beside `minimum`.
                bounds = {name: 0 for name in ("minimum", "maximum") if isinstance(bare.get(name), int | float)}
                if _fault(bounds | {key: bare[key]}, draft):
                    self.flaws[f"{shortened(key)} {shortened(schema.pop(key))}"] = flaw
            if "patternProperties" in bare.keys() - schema.keys():
                schema.pop("additionalProperties", None)  # it would now cover the properties of the patterns
        if _fault(document, draft):
            raise flaw
        return draft

    def _target(self, source: Any, resolver: Any) -> Node:
        if id(source) not in self._targets:
            if len(self._targets) > MAX_TARGETS:
                raise invalid(f"$ref leads to more than {MAX_TARGETS} schemas", "Simplify the definition")
            node = self._targets[id(source)] = {}
            node.update(self._node(source, resolver, self._drafts.get(id(source), 2020)))
        return self._targets[id(source)]

    def _follow(self, reference: str, resolver: Any) -> Node:
        try:
            found = resolver.lookup(reference)
        except referencing.exceptions.Unresolvable, ValueError, TypeError, AttributeError:
            step = "Correct it, or add that schema as a reference: nothing is fetched"
            reason = f"the $ref {shortened(reference, 200)!r} cannot be resolved"
            self.flaws[reason] = invalid(reason, step)
            return self._target(True, resolver)
        if id(found.contents) not in self._targets:
            self._budget.spend(len(str(found.contents)) // 10)
            # The target may lie under a keyword that the metaschema does not look into.
            if fault := _fault(found.contents, self._drafts.get(id(found.contents), 2020)):
                raise invalid(f"the $ref {shortened(reference, 200)!r} leads to no valid schema: {fault}")
        return self._target(found.contents, found.resolver)

    def _node(self, source: Any, resolver: Any, draft: int) -> Node:
        if isinstance(source, bool):
            return ANYTHING if source else NOTHING
        if len(self._nodes) >= MAX_NODES:
            raise invalid(f"the definition has more than {MAX_NODES} subschemas", "Simplify it")

        def child(each: Any) -> Node:
            if isinstance(each, bool):
                return self._node(each, resolver, draft)
            return self._node(each, resolver.in_subresource(_DRAFTS[draft][1].create_resource(each)), draft)

        keywords = _modernized(source, draft)
        for keyword in source.keys() & {"$dynamicRef", "$recursiveRef"}:
            self.flaws[keyword] = invalid(f"{keyword} is not supported", "Use $ref")
        if "pattern" in keywords and (pattern := self._pattern(keywords.pop("pattern"))) is not None:
            keywords["pattern"] = pattern
        if by_pattern := keywords.get("patternProperties"):
            keywords["patternProperties"] = {self._pattern(key): each for key, each in by_pattern.items()}
            if None in keywords["patternProperties"]:
                del keywords["patternProperties"]
                keywords.pop("additionalProperties", None)  # it would now cover the properties of the patterns
        reference = keywords.pop("$ref", None)
        node = mapped(keywords, child)
        if reference is not None:
            node["$ref"] = self._follow(reference, resolver)
        self._nodes.append(node)
        return node

    def _pattern(self, pattern: str) -> str | None:
        """A pattern as the validator takes it; None if it is no regular expression."""
        if len(pattern) > MAX_PATTERN:
            raise invalid(f"the pattern {shortened(pattern)!r} has more than {MAX_PATTERN} characters", "Shorten it")
        if not pattern or _ecmascript().is_valid(pattern):
            return pattern
        for spelling in dict.fromkeys((pattern, _with_plain_hyphens(pattern))):
            self._budget.spend(5000)  # compiling is slow, but also knows what Python programs write, such as (?i)
            try:
                jsonschema_rs.Draft202012Validator({"pattern": spelling})
            except ValueError:
                continue
            return spelling
        self.flaws[f"pattern {pattern}"] = invalid(f"{shortened(pattern)!r} is not a regular expression")
        return None

    def _measure(self, node: Node, level: int) -> tuple[int, int]:
        """The number and depth of the schemas that apply to one value. Refuses what a validator would never finish."""
        if id(node) not in self._sizes and level <= MAX_DEPTH:
            inner = [self._measure(each, level + 1) for each in children({k: node[k] for k in _IN_PLACE & node.keys()})]
            self._sizes[id(node)] = 1 + sum(n for n, _ in inner), 1 + max((depth for _, depth in inner), default=0)
        count, depth = self._sizes.get(id(node), (0, level))
        if depth > MAX_DEPTH:
            raise invalid(f"$ref leads in a circle, or through more than {MAX_DEPTH} schemas, for the same value")
        if count > MAX_NODES:
            raise invalid(f"more than {MAX_NODES} schemas apply to the same value", "Simplify the definition")
        return count, depth


def _with_plain_hyphens(pattern: str) -> str:
    r"""Escape a hyphen beside a class such as `\w` in brackets, which Java and JavaScript take for the character."""

    def escaped(match: re.Match[str]) -> str:
        parts = re.findall(r"\\[pP]\{\w+\}|\\.|.", match[0], re.DOTALL)
        classes = {at for at, part in enumerate(parts) if re.match(r"\\[dDsSwWpP]", part)}
        return "".join(r"\-" if part == "-" and classes & {at - 1, at + 1} else part for at, part in enumerate(parts))

    return re.sub(r"\\.|\[(?:\\.|[^\]\\])*\]", escaped, pattern, flags=re.DOTALL)


def mapped(node: Node, function: Callable[[Any], Any]) -> Node:
    """A copy of a node in which `function` has replaced each direct subschema."""
    result = dict(node)
    for key, value in node.items():
        if key in _ONE:
            result[key] = function(value)
        elif key in _LIST:
            result[key] = [function(each) for each in value]
        elif key in _MAP:
            result[key] = {name: function(each) for name, each in value.items()}
    return result


def children(node: Node) -> Iterator[Node]:
    """The direct subschemas of a node, in an order that does not depend on how it was written."""
    for key in sorted(node):
        if key in _ONE:
            yield node[key]
        elif key in _LIST:
            yield from node[key]
        elif key in _MAP:
            yield from (node[key][name] for name in sorted(node[key]))


def _bare(key: str, value: Any, inner: list[Node]) -> Any:
    """The value of a keyword with `{}` for each subschema, which is added to `inner`."""

    def emptied(each: Any) -> Any:
        if not isinstance(each, dict):
            return each
        inner.append(each)
        return {}

    if key in (*_MAP, "definitions", "$defs", "dependencies") and isinstance(value, dict):
        return {name: emptied(each) for name, each in value.items()}
    if key in _ONE or key in _LIST or key == "additionalItems":
        return [emptied(each) for each in value] if isinstance(value, list) else emptied(value)
    return value


def _indexed(registry: referencing.Registry[Any]) -> referencing.Registry[Any]:
    """Index `$id`s and anchors once, not at every look-up."""
    try:
        return registry.crawl()
    except AttributeError, TypeError:  # `referencing` trips over `false` in draft 4, and over mixed `dependencies`
        return registry


def _modernized(source: Node, draft: int) -> Node:
    """Return the constraining keywords of one schema, as draft 2020-12 spells them."""
    if "$ref" in source and draft <= 7:  # These drafts ignore the keywords next to a reference.
        return {"$ref": source["$ref"]}

    node = {key: value for key, value in source.items() if _SINCE.get(key, 0) <= draft}
    _expand_shorthands(node)
    _replace_old_keywords(node, draft)
    _replace_unevaluated(node)
    return {key: value for key, value in node.items() if key in _KEYWORDS}


def _replace_old_keywords(node: Node, draft: int) -> None:
    """Replace the keywords of earlier drafts, in place."""
    if isinstance(node.get("items"), list):
        node["prefixItems"] = node.pop("items")
        if "additionalItems" in node:
            node["items"] = node["additionalItems"]

    for flag, bound in (("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")):
        if isinstance(node.get(flag), bool):
            is_exclusive = node.pop(flag)
            if is_exclusive:
                node[flag] = node.pop(bound)

    if draft <= 7:
        for name, needs in node.get("dependencies", {}).items():
            keyword = "dependentRequired" if isinstance(needs, list) else "dependentSchemas"
            node.setdefault(keyword, {})[name] = needs


def _expand_shorthands(node: Node) -> None:
    """Write a single type and `const` in their general forms, in place."""
    if isinstance(node.get("type"), str):
        node["type"] = [node["type"]]

    if "const" in node:
        only = {"enum": [node["const"]]}
        if "enum" in node:
            node["allOf"] = [*node.get("allOf", ()), only]
        else:
            node.update(only)


def _replace_unevaluated(node: Node) -> None:
    """Replace the `unevaluated…` keywords where they mean the same as the plain ones, in place."""
    has_evaluating_keywords = "contains" in node or not _IN_PLACE.isdisjoint(node)
    if not has_evaluating_keywords:
        for keyword, plain in (("unevaluatedProperties", "additionalProperties"), ("unevaluatedItems", "items")):
            if keyword in node:
                node.setdefault(plain, node.pop(keyword))


@cache
def _ecmascript() -> jsonschema_rs.Draft202012Validator:
    return jsonschema_rs.Draft202012Validator({"format": "regex"}, validate_formats=True)


def _declared_draft(schema: Node) -> int | None:
    declared = schema.get("$schema")
    place = declared.rstrip("#").partition("://")[2] if isinstance(declared, str) else ""
    return next((draft for draft, (uri, _) in _DRAFTS.items() if uri.endswith(f"//{place}")), None)


def _draft_of(document: Any, what: str) -> int:
    """The declared draft, else the first of 2020-12, 7 and 4 in which the document is valid."""
    candidates = [7, 4] if _uses_dependencies(document) else [2020, 7, 4]
    if isinstance(document, dict) and "$schema" in document:
        if declared := _declared_draft(document):
            candidates = [declared]
        elif "://json-schema.org/schema" not in str(document["$schema"]):
            step = "Use draft 4, 6, 7, 2019-09 or 2020-12"
            raise invalid(f"{what} has the unknown $schema {shortened(document['$schema'])!r}", step)
    for draft in candidates:
        if not _fault(document, draft):
            return draft
    raise invalid(f"{what} is not a JSON Schema: {_fault(document, candidates[0])}")


def _uses_dependencies(schema: Any) -> bool:
    """Whether a schema has the one keyword of draft 7 that 2020-12 would accept and then ignore."""
    if not isinstance(schema, dict):
        return isinstance(schema, list) and any(map(_uses_dependencies, schema))
    maps = (schema[key] for key in (*_MAP, "definitions", "$defs") if isinstance(schema.get(key), dict))
    inner = [*(schema[key] for key in schema.keys() & (_ONE | _LIST)), *(list(each.values()) for each in maps)]
    return "dependencies" in schema or _uses_dependencies(inner)


def _fault(schema: Any, draft: int) -> str | None:
    if not isinstance(schema, dict):
        return None if isinstance(schema, bool) else f"{shortened(repr(schema))} is not an object"
    try:
        jsonschema_rs.meta.validate({**schema, "$schema": _DRAFTS[draft][0]})
    except jsonschema_rs.ValidationError as cause:
        return f"#/{'/'.join(map(str, cause.instance_path))}: {shortened(cause.message, 200)}"
    except (ValueError, jsonschema_rs.ReferencingError) as cause:
        return str(cause)
    return None
