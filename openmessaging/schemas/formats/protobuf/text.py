"""Writes a FileDescriptorProto as .proto text, for people and for clients that read only text."""

from __future__ import annotations

import io
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import groupby
from typing import Any

from google.protobuf import descriptor_pb2, message_factory, text_encoding, text_format

from openmessaging.schemas.formats.protobuf.values import is_repeated, type_name

_Field = descriptor_pb2.FieldDescriptorProto
Lines = Iterator[str]


class Printer:
    """Prints one file, whose imports are in `pool`. The map entries with the full names `entries` are written out."""

    def __init__(self, file: Any, pool: Any, entries: Collection[str] = ()) -> None:
        self._file, self._pool, self._entries = file, pool, entries
        self._syntax = file.syntax or "proto2"

    def text(self) -> str:
        """The file as text."""
        return "".join(f"{line}\n" for line in self._lines())

    def _lines(self) -> Lines:
        file = self._file
        if self._syntax == "editions":
            yield f'edition = "{descriptor_pb2.Edition.Name(file.edition).removeprefix("EDITION_")}";'
        else:
            yield f'syntax = "{self._syntax}";'
        if file.package:
            yield f"package {file.package};"
        for index, name in enumerate(file.dependency):
            yield f"import {'public ' if index in file.public_dependency else ''}{_quoted(name)};"
        yield from self._statements(file)
        yield from self._members(file, f".{file.package}" if file.package else "", file.message_type, ())
        for service in file.service:
            methods = (line for method in service.method for line in self._method(method))
            yield from _block(f"service {service.name}", self._statements(service), methods)

    def _method(self, method: Any) -> Lines:
        takes, gives = ("stream " if streams else "" for streams in (method.client_streaming, method.server_streaming))
        head = f"rpc {method.name}({takes}{method.input_type}) returns ({gives}{method.output_type})"
        return _block(head, self._statements(method))

    def _message(self, head: str, message: Any, name: str) -> Lines:
        members = self._members(message, name, message.nested_type, message.field)
        ranges = (f"extensions {each.start} to {each.end - 1};" for each in message.extension_range)
        return _block(head, self._statements(message), members, ranges, self._reserved(message, past_end=1))

    def _members(self, parent: Any, scope: str, messages: Any, fields: Any) -> Lines:
        """Fields and types. A map or group declares a message too, and message indexes depend on the order of all."""
        waiting = {f"{scope}.{each.name}": each for each in messages}
        groups = {field.type_name for field in (*fields, *parent.extension) if field.type == _Field.TYPE_GROUP}
        implied = {name: each for name, each in waiting.items() if each.options.map_entry or name in groups}

        def messages_up_to(last: str) -> Lines:
            while last in waiting:
                message = waiting.pop(name := next(iter(waiting)))
                if name not in implied:
                    yield from self._message(f"message {message.name}", message, name)

        for oneof, run in groupby((*fields, *parent.extension), _oneof):
            inside: list[str] = []
            for field in run:
                if field.type_name in implied:
                    yield from messages_up_to(field.type_name)
                lines = self._field(field, implied.get(field.type_name))
                if oneof is not None:
                    inside += lines
                else:
                    yield from _block(f"extend {field.extendee}", lines) if field.extendee else lines
            if oneof is not None:
                declaration = parent.oneof_decl[oneof]
                yield from _block(f"oneof {declaration.name}", self._statements(declaration), inside)
        yield from messages_up_to(next(reversed(waiting), ""))
        for enum in parent.enum_type:
            values = (f"{each.name} = {each.number}{_bracketed(self._options(each))};" for each in enum.value)
            yield from _block(f"enum {enum.name}", self._statements(enum), values, self._reserved(enum, past_end=0))

    def _field(self, field: Any, implied: Any) -> Lines:
        options = self._options(field)
        if field.HasField("default_value"):
            value = field.default_value  # that of bytes is escaped already
            options.append(
                "default = " + {"string": _quoted(value), "bytes": f'"{value}"'}.get(type_name(field), value)
            )
        first, *others = field.name.split("_")
        if field.json_name != first + "".join(word[:1].upper() + word[1:] for word in others):
            options.append(f"json_name = {_quoted(field.json_name)}")
        label = {_Field.LABEL_REPEATED: "repeated ", _Field.LABEL_REQUIRED: "required "}.get(field.label, "")
        if not label and (field.proto3_optional or (self._syntax == "proto2" and _oneof(field) is None)):
            label = "optional "
        tail = f"= {field.number}{_bracketed(options)}"
        if implied is None:
            yield f"{label}{field.type_name or type_name(field)} {field.name} {tail};"
        elif field.type_name[1:] in self._entries:
            yield f"repeated {field.type_name} {field.name} {tail};"
            label = "optional " if self._syntax == "proto2" else ""
            parts = (
                f"{label}{each.type_name or type_name(each)} {each.name} = {each.number};" for each in implied.field
            )
            yield from _block(f"message {implied.name}", ["option map_entry = true;"], parts)
        elif implied.options.map_entry:
            yield f"map<{', '.join(each.type_name or type_name(each) for each in implied.field)}> {field.name} {tail};"
        else:
            yield from self._message(f"{label}group {implied.name} {tail}", implied, field.type_name)

    def _reserved(self, parent: Any, past_end: int) -> Lines:
        for each in parent.reserved_range:
            last = each.end - past_end
            yield f"reserved {last};" if last == each.start else f"reserved {each.start} to {last};"
        for name in parent.reserved_name:
            yield f"reserved {name if self._syntax == 'editions' else _quoted(name)};"

    def _statements(self, owner: Any) -> Lines:
        return (f"option {each};" for each in self._options(owner))

    def _options(self, owner: Any) -> list[str]:
        if not owner.HasField("options"):
            return []
        options = owner.options
        with suppress(KeyError):  # only a pool that has descriptor.proto can have custom options
            kind = self._pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
            options = message_factory.GetMessageClass(kind).FromString(options.SerializeToString())
        found = []
        for field, value in options.ListFields():
            for each in value if is_repeated(field) else [value]:
                text = io.StringIO()
                text_format.PrintFieldValue(field, each, text, as_one_line=True)
                found.append(
                    f"{f'(.{field.full_name})' if field.is_extension else field.name} = {text.getvalue().strip()}"
                )
        return found


def _oneof(field: Any) -> int | None:
    return field.oneof_index if field.HasField("oneof_index") and not field.proto3_optional else None


def _block(head: str, *parts: Iterable[str]) -> Lines:
    yield head + " {"
    yield from (f"  {line}" for part in parts for line in part)
    yield "}"


def _bracketed(options: list[str]) -> str:
    return f" [{', '.join(options)}]" if options else ""


def _quoted(text: str | bytes) -> str:
    return f'"{text_encoding.CEscape(text, as_utf8=False)}"'
