"""Proves that a reader's JSON Schema accepts every value of a writer's.

Each keyword of the reader must follow from each case of the writer. What does not follow is reported, whether it is
false or only cannot be proved. Paths are relative here, so that a result serves wherever its schemas meet again.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Iterator, Sequence
from fractions import Fraction
from itertools import islice

from msgspec.structs import replace

from openmessaging.schemas.formats.json_schema.cases import (
    SIZES,
    Case,
    Cases,
    SlowPattern,
    conjuncts,
    has_kind,
    identity,
    is_closed,
    rest,
)
from openmessaging.schemas.formats.json_schema.definition import (
    ANYTHING,
    DECLARED_ONLY,
    NOTHING,
    Node,
    children,
    mapped,
)
from openmessaging.schemas.formats.limits import MAX_FINDINGS, Budget, shortened
from openmessaging.schemas.formats.schema import Incompatibility

Findings = Iterator[Incompatibility]

_TAG_DEPTH = 3
"""How deep in an object the property may lie that tells two alternatives apart."""
_OPEN = (
    "the writer does not declare this property, so it may send any value for it. "
    f'First give the writer\'s object "additionalProperties": false or "{DECLARED_ONLY}": true'
)
_CLOSED = 'the writer may send this property and the reader forbids it. Declare it, or allow "additionalProperties"'


class Comparison:
    """One comparison of a reader's schema with a writer's."""

    def __init__(self, budget: Budget) -> None:
        self._budget = budget
        self._cases = Cases(budget)
        # The keys are ids of nodes. The values hold those nodes, so that no id is used again.
        self._proved: dict[object, object] = {}
        self._failed: dict[object, tuple[object, list[Incompatibility]]] = {}
        self._equal: dict[object, tuple[object, bool]] = {}

    def compare(self, reader: Node, writer: Sequence[Node], path: str = "") -> list[Incompatibility]:
        """List the incompatibilities of a reader's schema with a writer's, whose parts combine as in `allOf`."""
        self._budget.spend(len(writer))
        nodes = {id(node): node for node in writer if node}
        key = id(reader), frozenset(nodes)
        if not reader or key in self._proved or any(self._same(reader, node) for node in writer):
            return []
        if key not in self._failed:
            # Induction over the depth of a value: a recursive schema may assume the result for its parts.
            before = len(self._proved)
            self._proved[key] = reader, nodes
            try:
                cases = filter(self._is_possible, self._cases.of(list(nodes.values())))
                found = _collected(each for case in cases for each in self._case(reader, case))
            except SlowPattern as pattern:
                found = [_unprovable(f"pattern {shortened(pattern)!r}, which cannot be matched in linear time")]
            if not found:
                return []
            while len(self._proved) > before:  # these may rest on the assumption
                self._proved.popitem()
            self._failed[key] = (reader, nodes), found
        found = self._failed[key][1]
        self._budget.spend(len(found))
        return [replace(each, path=path + each.path) for each in found]

    def _is_possible(self, case: Case) -> bool:
        return not any(self._accepts(node, case) for node in case.each("not"))

    def _accepts(self, reader: Node, case: Case) -> bool:
        return not any(self._case(reader, case))

    def _case(self, reader: Node, case: Case) -> Findings:
        self._charge_budget(reader, case)
        if any(self._same(reader, node) for node in case.nodes):
            return
        if not has_kind(reader, case.kind):
            text = f"the writer may send {case.kind} and the reader takes {' or '.join(reader['type'])}"
            yield _finding("type-changed", f"{text}. Keep the type, or let the reader take both")
            return
        if "enum" in reader:
            yield from self._enum(reader, case)
        for node in conjuncts(reader):
            yield from self._case(node, case)
        yield from self._alternatives(reader, case)
        yield from self._conditions(reader, case)
        yield from _limits(reader, case)
        match case.kind:
            case "string":
                yield from self._string(reader, case)
            case "array":
                yield from self._array(reader, case)
            case "object":
                yield from self._named_properties(reader, case)
                yield from self._other_properties(reader, case)
                yield from self._requirements(reader, case)

    def _enum(self, reader: Node, case: Case) -> Findings:
        allowed = self._cases.enum(reader)
        if case.value is not ... and identity(case.value) in allowed:
            return
        low, high = case.bound(1)[0], -case.bound(-1)[0]
        if case.kind == "integer" and high < low + len(allowed):
            self._budget.spend(int(high - low))
            if all(number in allowed for number in range(int(low), int(high) + 1)):
                return
        yield _finding(
            "missing-value",
            f'the writer may send {_shown(case)}, which the reader\'s "enum" or "const" lacks. Keep the values',
        )

    def _alternatives(self, reader: Node, case: Case) -> Findings:
        for keyword in ("anyOf", "oneOf"):
            if keyword not in reader or self._shares(reader, case, keyword):
                continue
            possible = [branch for branch in reader[keyword] if not self._excludes(branch, case)]
            if len(possible) == 1:
                yield from self._case(possible[0], case)
            elif not any(self._accepts(branch, case) for branch in possible):
                text = f'the writer may send {_shown(case)}, and no one branch of the reader\'s "{keyword}" covers it'
                yield _finding("missing-branch", f"{text}. Keep the branch that does")
            elif keyword == "oneOf":
                text = f'{_shown(case)} may match several branches of the reader\'s "oneOf"'
                yield _finding("ambiguous-branch", f'{text}. Use "anyOf", or require a property with a "const" in each')

    def _conditions(self, reader: Node, case: Case) -> Findings:
        if "not" in reader and not (self._shares(reader, case, "not") or self._excludes(reader["not"], case)):
            yield _unprovable('"not"')
        if "if" in reader and not self._shares(reader, case, "if", "then", "else"):
            then = self._excludes(reader["if"], case) or self._accepts(reader.get("then", ANYTHING), case)
            otherwise = self._accepts(reader["if"], case) or self._accepts(reader.get("else", ANYTHING), case)
            if not (then and otherwise):
                yield _unprovable('"if"')
        if reader.get(keyword := "unevaluated" + SIZES.get(case.kind, "")):
            yield _unprovable(f'"{keyword}"')

    def _string(self, reader: Node, case: Case) -> Findings:
        pattern = reader.get("pattern")
        if (
            pattern
            and pattern not in case.each("pattern")
            and (case.value is ... or not self._cases.matches(pattern, case.value))
        ):
            text = f"the reader requires the pattern {shortened(pattern)!r} and the writer does not"
            yield _finding("pattern-changed", f'{text}. Keep the pattern, or list both in "anyOf"')
        for keyword in ("format", "contentEncoding"):
            if keyword in reader and reader[keyword] not in case.each(keyword):
                text = (
                    f"the reader expects the {keyword} {shortened(reader[keyword])} and the writer does not promise it"
                )
                yield _finding("string-format-changed", f"{text}. Keep it as it was, or add a property with a new name")

    def _array(self, reader: Node, case: Case) -> Findings:
        prefix, most = reader.get("prefixItems", ()), case.sizes()[1]
        listed = max(map(len, [prefix, *case.each("prefixItems")]))
        for index in range(int(min(listed + 1, most))):
            node = prefix[index] if index < len(prefix) else reader.get("items", ANYTHING)
            found = self.compare(node, case.item(index), f"[{index}]" if index < listed else "[]")
            yield from [_narrowed(f"at most {index} items")] if found and node is NOTHING else found
        if reader.get("uniqueItems") and most > 1 and not any(case.each("uniqueItems")):
            yield _narrowed('"uniqueItems"')
        if "contains" in reader and not self._shares(reader, case, "contains", "minContains", "maxContains"):
            yield _unprovable('"contains"')

    def _named_properties(self, reader: Node, case: Case) -> Findings:
        declared = case.names("properties")
        for name in declared | reader.get("properties", {}):
            written, path = self._cases.member(case, name), f".{shortened(name)}"
            for node in self._cases.declared(reader, name) or [reader.get("additionalProperties", ANYTHING)]:
                found = self.compare(node, written, path)
                if found and node is NOTHING:
                    yield Incompatibility(path, "closed-content", _CLOSED)
                elif found and name not in declared and not any(written):
                    yield Incompatibility(path, "open-content", _OPEN)
                else:
                    yield from found

    def _other_properties(self, reader: Node, case: Case) -> Findings:
        patterns = reader.get("patternProperties", {})
        for pattern, node in (*patterns.items(), (None, reader.get("additionalProperties", ANYTHING))):
            self._charge_budget(ANYTHING, case)
            found = self.compare(node, [_unnamed(each, pattern, patterns) for each in case.nodes], ".*")
            yield from [Incompatibility(".*", "closed-content", _CLOSED)] if found and node is NOTHING else found
        if "propertyNames" in reader:
            names = [{"enum": list(node.get("properties", ()))} for node in case.nodes if is_closed(node)]
            for each in self.compare(
                reader["propertyNames"], [{"type": ["string"]}, *names, *case.each("propertyNames")]
            ):
                yield replace(each, explanation=f"for the names of properties, {each.explanation}")

    def _requirements(self, reader: Node, case: Case) -> Findings:
        required = case.names("required")
        for name in reader.get("required", ()):
            if name not in required:
                text = "the reader requires this property and the writer may leave it out. Make it optional (give the "
                yield Incompatibility(
                    f".{shortened(name)}", "required-property", text + "field a default) before it is added or removed"
                )
        for name, needed in reader.get("dependentRequired", {}).items():
            promised = {name, *(other for each in case.each("dependentRequired") for other in each.get(name, ()))}
            self._budget.spend(len(promised) + len(needed))
            missing = [other for other in needed if other not in promised and other not in required]
            if missing and self._may_send(case, name):
                yield _narrowed(shortened(f"{', '.join(missing)} together with {name}"))
        for name, node in reader.get("dependentSchemas", {}).items():
            implied = [{"required": [name]}, *(each[name] for each in case.each("dependentSchemas") if name in each)]
            if self._may_send(case, name):
                yield from self._case(node, replace(case, nodes=(*case.nodes, *implied)))

    def _may_send(self, case: Case, name: str) -> bool:
        with_it = replace(case, nodes=(*case.nodes, {"required": [name]}))
        forbidden = (node for node in case.each("not") if node.keys() <= {"type", "required", "properties"})
        return any(self._cases.of(self._cases.member(case, name))) and not any(
            self._accepts(node, with_it) for node in forbidden
        )

    def _excludes(self, reader: Node, case: Case, depth: int = _TAG_DEPTH) -> bool:
        """Whether `reader` is proved to refuse every value of a case."""
        self._charge_budget(reader, case)
        if not has_kind(reader, case.kind) or reader is NOTHING:
            return True
        if "enum" in reader:
            if case.value is not ...:
                return identity(case.value) not in self._cases.enum(reader)
            if all(each.kind != case.kind for each in self._cases.of([{"enum": reader["enum"]}])):
                return True
        if (
            any(self._excludes(node, case, depth) for node in conjuncts(reader))
            or any(all(self._excludes(n, case, depth) for n in reader[k]) for k in ("anyOf", "oneOf") if k in reader)
            or Case(case.kind, (*case.nodes, reader | {DECLARED_ONLY: False})).is_empty()
        ):
            return True
        if case.kind != "object" or not depth:
            return False
        return any(
            all(self._excludes(node, each, depth - 1) for each in self._cases.of(self._cases.member(case, name)))
            for name in case.names("required") | dict.fromkeys(reader.get("required", ()))
            for node in self._cases.declared(reader, name) or [reader.get("additionalProperties", ANYTHING)]
        )

    def _shares(self, reader: Node, case: Case, *keywords: str) -> bool:
        """Whether a node of the writer has these keywords exactly as the reader has them."""
        return any(self._same(reader, node, keywords) for node in case.nodes if keywords[0] in node)

    def _same(self, one: Node, other: Node, keywords: tuple[str, ...] = ()) -> bool:
        """Whether two graphs are equal, or are so under some keywords of their first nodes."""
        if not keywords and one.keys() != other.keys():
            return False
        key = id(one), id(other), keywords
        if key not in self._equal:
            left, right = ({k: node[k] for k in keywords or node if k in node} for node in (one, other))
            self._equal[key] = (one, other), self._walk_equal(left, right)
        return self._equal[key][1]

    def _walk_equal(self, one: Node, other: Node) -> bool:
        pairs, seen = [(one, other)], set()
        for left, right in pairs:  # grows meanwhile: breadth first finds a difference sooner
            if (id(left), id(right)) not in seen:
                seen.add((id(left), id(right)))
                ours, theirs = (json.dumps(mapped(node, lambda _: 0), sort_keys=True) for node in (left, right))
                self._budget.spend(2 + (len(ours) + len(theirs)) // 100)
                if ours != theirs:
                    return False
                pairs += zip(children(left), children(right), strict=True)
        return True

    def _charge_budget(self, reader: Node, case: Case) -> None:
        lists = (n.get(k, ()) for n in (reader, *case.nodes) for k in ("required", "patternProperties"))
        self._budget.spend(2 + len(case.nodes) + sum(map(len, lists)) // 10)


def _unnamed(writer: Node, pattern: str | None, patterns: Node) -> Node:
    """A writer's schema for unnamed properties that match `pattern` or, given None, none of the reader's `patterns`."""
    own: dict[str | None, Node] = writer.get("patternProperties", {})
    if pattern in own:
        return own[pattern]
    possible = [node for each, node in own.items() if pattern is not None or each not in patterns]
    others = rest(writer, "additionalProperties")
    return {"anyOf": [*possible, others]} if possible else others


def _limits(reader: Node, case: Case) -> Findings:
    broken = []
    if case.kind in SIZES:
        least, most = case.sizes()
        if least < reader.get(keyword := "min" + SIZES[case.kind], 0):
            broken.append(keyword)
        if most > reader.get(keyword := "max" + SIZES[case.kind], math.inf):
            broken.append(keyword)
    elif case.kind in ("integer", "number"):
        for keyword, sign in (("minimum", 1), ("exclusiveMinimum", 1), ("maximum", -1), ("exclusiveMaximum", -1)):
            if keyword in reader and case.bound(sign) < Case(case.kind, ({keyword: reader[keyword]},)).bound(sign):
                broken.append(keyword)
        steps = case.each("multipleOf") + ([1] if case.kind == "integer" else [])
        if "multipleOf" in reader and all(Fraction(str(step)) % Fraction(str(reader["multipleOf"])) for step in steps):
            broken.append("multipleOf")
    return (_narrowed(f'"{keyword}": {reader[keyword]}') for keyword in broken)


def _collected(findings: Iterable[Incompatibility]) -> list[Incompatibility]:
    return list(dict.fromkeys(islice(findings, MAX_FINDINGS)))


def _shown(case: Case) -> str:
    if case.value is ...:
        return f"{'an' if case.kind[0] in 'aio' else 'a'} {case.kind}"
    return shortened(json.dumps(case.value, ensure_ascii=False))


def _finding(rule: str, explanation: str) -> Incompatibility:
    return Incompatibility("", rule, explanation)


def _narrowed(limit: str) -> Incompatibility:
    return _finding("limit-narrowed", f"the reader requires {limit} and the writer does not. Keep the limit as it was")


def _unprovable(what: str) -> Incompatibility:
    text = f"the writer's values cannot be proved to satisfy the reader's {what}"
    return _finding("unprovable", f"{text}. Leave this part unchanged, or say it with other keywords")
