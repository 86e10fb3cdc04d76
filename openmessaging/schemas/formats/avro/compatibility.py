"""The rules of Avro's schema resolution, applied to two schemas instead of one value."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from openmessaging.schemas.formats.avro.definition import NAMED, Definition, Type, type_name
from openmessaging.schemas.formats.limits import Budget, shortened
from openmessaging.schemas.formats.schema import Incompatibility

_PROMOTIONS = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
}
_TIMESTAMPS = [f"{zone}timestamp-{unit}" for zone in ("", "local-") for unit in ("millis", "micros", "nanos")]
_LOGICAL_TYPES = {
    "int": ("date", "time-millis"),
    "long": ("time-micros", *_TIMESTAMPS),
    "bytes": ("decimal", "big-decimal"),
    "string": ("uuid",),
    "fixed": ("decimal", "duration", "uuid"),
}
_NEW_FIELD = "Keep the type, or add a field with a new name"


class Comparison:
    """One comparison of a reader's schema with a writer's."""

    def __init__(self, reader: Definition, writer: Definition, budget: Budget) -> None:
        self._reader, self._writer, self._budget = reader, writer, budget
        self._seen: set[tuple[str, str]] = set()

    def compare(self, reader: Any, writer: Any, path: str) -> Iterator[Incompatibility]:
        """Yield the incompatibilities of two types."""
        offered = self._reader.branches(reader)
        steps = len(offered) + sum(len(each.get("aliases", ())) for each in offered if each["type"] in NAMED)
        for written in self._writer.branches(writer):
            self._budget.spend(steps)
            if read := _branch_for(written, offered, self._reader.namesakes):
                yield from self._matched(read, written, path)
            else:
                yield _unmatched(offered, written, path, union=isinstance(reader, list) or isinstance(writer, list))

    def _matched(self, reader: Type, writer: Type, path: str) -> Iterator[Incompatibility]:
        if writer["type"] in NAMED:
            if (pair := (reader["name"], writer["name"])) in self._seen:
                return
            self._seen.add(pair)
        yield from _logical(reader, writer, path)
        match writer["type"]:
            case "array":
                yield from self.compare(reader["items"], writer["items"], f"{path}[]")
            case "map":
                yield from self.compare(reader["values"], writer["values"], f"{path}.*")
            case "record":
                yield from self._fields(reader, writer, path)
            case "fixed" if reader["size"] != writer["size"]:
                text = f"the writer has {writer['size']} bytes and the reader {reader['size']}. Keep the size"
                yield Incompatibility(path, "fixed-size", text)
            case "enum" if "default" not in reader:
                self._budget.spend(len(writer["symbols"]) + len(reader["symbols"]))
                if missing := shortened(", ".join(sorted({*writer["symbols"]} - {*reader["symbols"]}))):
                    text = f'the reader lacks {missing}. Keep the symbols, or first give the enum a "default"'
                    yield Incompatibility(path, "missing-symbol", text)

    def _fields(self, reader: Type, writer: Type, path: str) -> Iterator[Incompatibility]:
        written = {field["name"]: field["type"] for field in writer["fields"]}
        self._budget.spend(len(written))
        taken: set[str] = set()
        for field in reader["fields"]:
            place = f"{path}.{field['name']}"
            names = {field["name"], *field.get("aliases", ())}
            self._budget.spend(len(names))
            sources = sorted(names & written.keys())
            if len(sources) > 1 or taken.intersection(sources):
                text = f"aliases match the writer's {shortened(' and '.join(sources))} in two ways. Remove an alias"
                yield Incompatibility(place, "ambiguous-alias", text)
            elif sources:
                yield from self.compare(field["type"], written[sources[0]], place)
            elif "default" not in field:
                text = 'the reader needs this field and the writer lacks it. Give it a "default" before it is added or '
                yield Incompatibility(place, "missing-default", text + 'removed, or list its old name in "aliases"')
            taken.update(sources)


def logical_type(node: Type) -> str | None:
    """A type's logical type, unless it is one that the specification tells readers to ignore."""
    name = node.get("logicalType")
    return name if name in _LOGICAL_TYPES.get(node["type"], ()) else None


def _branch_for(written: Type, offered: list[Type], namesakes: set[str]) -> Type | None:
    """The reader's branch for a written type: the same type, else a renamed one, else a promotion."""
    alike = [each for each in offered if each["type"] == written["type"]]
    matches = (
        [each for each in alike if type_name(each) == type_name(written)]
        or [each for each in alike if _answers_to(each, written["name"], namesakes)]
        or [each for each in offered if each["type"] in _PROMOTIONS.get(written["type"], ())]
    )
    return matches[0] if matches else None


def _answers_to(reader: Type, name: str, namesakes: set[str]) -> bool:
    namespace, _, short = reader["name"].rpartition(".")
    aliases = (each if "." in each or not namespace else f"{namespace}.{each}" for each in reader.get("aliases", ()))
    return (short == name.rpartition(".")[2] and reader["name"] not in namesakes) or name in aliases


def _unmatched(offered: list[Type], written: Type, path: str, *, union: bool) -> Incompatibility:
    name, kinds = type_name(written), [each["type"] for each in offered]
    text = f"the writer may send {name} and the reader takes {shortened(' or '.join(map(type_name, offered)))}"
    if name == "bytes" and "string" in kinds:
        return Incompatibility(path, "bytes-to-string", f"{text}, but bytes need not be UTF-8. {_NEW_FIELD}")
    if union:
        return Incompatibility(path, "missing-branch", f"{text}. The reader needs a union that has {name}")
    if written["type"] in kinds:
        return Incompatibility(path, "name-changed", f'{text}. Keep the name, or list {name} in "aliases"')
    return Incompatibility(path, "type-changed", f"{text}. {_NEW_FIELD}")


def _logical(reader: Type, writer: Type, path: str) -> Iterator[Incompatibility]:
    read, written = logical_type(reader), logical_type(writer)
    if read == written == "decimal":
        ours, theirs = ((each["precision"], each.get("scale", 0)) for each in (reader, writer))
        if ours[0] < theirs[0] or ours[1] != theirs[1]:
            text = f"the writer has decimal{theirs} and the reader decimal{ours}. Keep the precision and the scale"
            yield Incompatibility(path, "decimal-changed", text)
    elif read != written and (written, reader["type"]) != ("uuid", "string"):
        text = f"the writer's {written or writer['type']} would be taken for {read or reader['type']}. {_NEW_FIELD}"
        yield Incompatibility(path, "logical-type-changed", text)
