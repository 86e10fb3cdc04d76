"""The HTTP API as Markdown, from its OpenAPI document: what the pages in docs/reference/http/ show."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from markdown_tables import row

from openmessaging.model.errors import Code

Schema = dict[str, Any]

PAGES = {
    "queues": ("namespaces", "queues", "groups"),
    "messages": ("messages", "consuming", "callbacks", "dead letters"),
    "jobs": ("jobs",),
    "schedules": ("delayed messages", "schedules"),
    "routes": ("routes", "windows"),
    "transactions": ("transactions", "request and reply"),
    "connect": ("connect",),
    "confluent": ("confluent",),
    "openschema": ("openschema",),
    "server": ("server",),
}
"""The tags of the operations on each page. An object is described on the first page that uses it."""

_ELSEWHERE = {
    "QueueConfig": "../configuration.md#queue",
    "GroupConfig": "../configuration.md#group",
    "Backoff": "../configuration.md#group",
}
"""Objects that another page describes."""
_ERROR_OBJECT = "Problem"
"""Every route may answer with it, so it stands on the last page instead of the first."""
_COMMON_ERRORS = {
    Code.DESTINATION_NOT_FOUND,
    Code.NAMESPACE_NOT_FOUND,
    Code.MESSAGE_ATTRIBUTES_TOO_LARGE,
    Code.MESSAGE_HEADER_TOO_LARGE,
    Code.MESSAGE_BODY_TOO_LARGE,
}
"""Codes that docs/reference/http.md explains once."""
_ALIAS = re.compile(r" ?Also served at \S+, for (\S+)\.")
_REGISTRY_JSON = re.compile(r"application/vnd\.\w+\.v1\+json")
_OTHER_FORMS = {"application/msgpack", "*/*"}
"""Content types that docs/reference/http.md explains once, or that the description of an operation explains."""


class _Field(NamedTuple):
    """A parameter, or a field of an object."""

    name: str
    type: str
    default: str
    meaning: str


class HttpPage:
    """One of `PAGES`, written from an OpenAPI document."""

    def __init__(self, document: Schema, name: str) -> None:
        tags = {tag["name"] for tag in document["tags"]}
        assert tags == {tag for listed in PAGES.values() for tag in listed}, "PAGES gives each tag a page"

        self._name = name
        self._objects: dict[str, Schema] = document["components"]["schemas"]
        self._operations = {
            f"{method.upper()} {path}": operation
            for path, methods in document["paths"].items()
            for method, operation in methods.items()
        }
        self._homes = self._place_objects()

    def lines(self) -> Iterator[str]:
        """Yield the page's operations by subject, and then the objects that they send or answer."""
        for tag in PAGES[self._name]:
            yield from self._section(tag)

        yield "## Objects\n"
        for name, schema in self._objects.items():
            if self._homes[name] == self._name and name not in _ELSEWHERE:
                yield from self._object(name, schema)

    def _tagged(self, tag: str) -> dict[str, Schema]:
        return {name: operation for name, operation in self._operations.items() if tag in operation.get("tags", ())}

    def _place_objects(self) -> dict[str, str]:
        """Return the page of each object."""
        last_page = list(PAGES)[-1]
        homes = {_ERROR_OBJECT: last_page}
        for page, tags in PAGES.items():
            waiting = _references([self._tagged(tag) for tag in tags])
            while waiting:
                name = waiting.pop()
                if name not in homes:
                    homes[name] = page
                    waiting += _references(self._objects[name])

        return dict.fromkeys(self._objects, last_page) | homes

    def _section(self, tag: str) -> Iterator[str]:
        yield f"## {tag.capitalize()}\n"

        operations = self._tagged(tag)
        aliases = [alias for each in operations.values() for alias in _ALIAS.findall(each.get("description", ""))]
        if aliases:
            assert aliases == aliases[:1] * len(operations), f"only some routes of {tag} have an alias"
            yield f"These routes use `{aliases[0]}`. For that type they are also served without `/v1/{tag}`.\n"

        for name, operation in operations.items():
            yield from self._operation(name, operation)

    def _operation(self, name: str, operation: Schema) -> Iterator[str]:
        yield f"### {name}\n"
        yield _ALIAS.sub("", operation["description"]).rstrip(".") + ".\n"

        answers = operation["responses"]
        facts = {
            "Operation": f"`{operation['operationId']}`",
            "Request": self._content([operation.get("requestBody", {})]),
            "Response": self._content([answer for status, answer in answers.items() if status < "3"]),
            "Errors": _errors(answers),
        }
        yield "".join(f"- {title}: {text}\n" for title, text in facts.items() if text)
        yield from _table("parameter", self._parameters(operation))

    def _parameters(self, operation: Schema) -> list[_Field]:
        fields = []
        for each in operation.get("parameters", ()):
            if each["in"] == "path" or each["name"] == "namespace":
                continue

            field = self._field(each["name"], each["schema"], each.get("required", False), each.get("description", ""))
            if each["in"] != "query":
                field = field._replace(type=each["in"])
            fields.append(field)

        return fields

    def _content(self, bodies: list[Schema]) -> str:
        """Return what a body may be: objects, or content types that have none."""
        forms = []
        for body in bodies:
            for content_type, content in body.get("content", {}).items():
                if content_type == "application/json" or _REGISTRY_JSON.match(content_type):
                    forms.append(self._type(content.get("schema", {})))
                elif content_type not in _OTHER_FORMS:
                    forms.append(f"`{content_type}`")

        return " or ".join(dict.fromkeys(forms))

    def _object(self, name: str, schema: Schema) -> Iterator[str]:
        yield f"### {name}\n"
        yield f"{schema.get('description', '').strip()}\n"

        required = schema.get("required", ())
        fields = [self._field(each, field, each in required) for each, field in schema.get("properties", {}).items()]
        ignored = [each.name for each in fields if each.meaning.startswith("Ignored")]
        yield from _table("field", [each for each in fields if each.name not in ignored])

        if ignored:
            yield f"These fields are ignored, so that a received message can be sent as it is: {', '.join(ignored)}.\n"

    def _field(self, name: str, schema: Schema, required: bool, meaning: str = "") -> _Field:
        shown = f"**`{name}`**" if required else f"`{name}`"
        meaning = meaning or schema.get("description", "")
        return _Field(shown, self._type(schema), _default(schema.get("default")), meaning)

    def _type(self, schema: Schema) -> str:
        """Return a type as people read it, with its range and links to objects."""
        if "$ref" in schema:
            return self._link(schema["$ref"].rpartition("/")[2])
        if "anyOf" in schema:
            return " or ".join(self._type(each) for each in schema["anyOf"] if each.get("type") != "null")
        if "enum" in schema:
            return ", ".join(f"`{each}`" for each in schema["enum"] if each is not None)
        if schema.get("contentEncoding") == "base64":
            return "base64"

        kind = schema.get("type", "any")
        if isinstance(kind, list):  # The second is null.
            kind = kind[0]
        if kind == "array":
            items = schema.get("items")
            return f"list of {self._type(items)}" if isinstance(items, dict) else "list"

        low = schema.get("minimum", schema.get("exclusiveMinimum"))
        high = schema.get("maximum", schema.get("exclusiveMaximum"))
        if high is None:
            return str(kind)
        return f"{kind}, {low or 0:,} to {high:,}"

    def _link(self, name: str) -> str:
        if name in _ELSEWHERE:
            return f"[{name}]({_ELSEWHERE[name]})"

        home = self._homes[name]
        page = "" if home == self._name else f"{home}.md"
        return f"[{name}]({page}#{name.lower()})"


def _references(part: Any) -> list[str]:
    """Return the names of the objects that a part of the document refers to."""
    return re.findall(r'"#/components/schemas/([^"]+)"', json.dumps(part))


def _errors(answers: dict[str, Schema]) -> str:
    """Return the errors that are special to an operation, by name and by the number that its answer has."""
    descriptions = " ".join(answer.get("description", "") for answer in answers.values())
    numbers = {int(number) for number in re.findall(r"\b1\d{3}\b", descriptions)}
    return ", ".join(f"`{Code(number).name}` ({number})" for number in sorted(numbers - _COMMON_ERRORS))


def _table(subject: str, fields: list[_Field]) -> Iterator[str]:
    """Yield a table with a row for each field. It has a column of defaults only if some field has one."""
    if not fields:
        return

    rows = [_Field(subject, "type", "default", "meaning"), _Field("---", "---", "---", "---"), *fields]
    has_defaults = any(field.default for field in fields)
    for each in rows:
        cells = each if has_defaults else (each.name, each.type, each.meaning)
        yield row(*cells)
    yield ""


def _default(value: Any) -> str:
    if value is None or value == "" or isinstance(value, list | dict):
        return ""
    if isinstance(value, bool):
        return f"`{str(value).lower()}`"
    return f"`{value}`"
