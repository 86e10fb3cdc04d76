"""Protobuf schemas, encoded and decoded by Google's library."""

from __future__ import annotations

import base64
import copy
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property
from itertools import islice
from typing import Any, Self

from google.protobuf import json_format, message_factory

from openmessaging.model.errors import OMSMessageFormatException, bad_argument
from openmessaging.model.kafka.batch import varint
from openmessaging.schemas.formats.limits import MAX_DEPTH, MAX_FINDINGS, Budget, check_size, invalid, shortened
from openmessaging.schemas.formats.protobuf.compatibility import Comparison, reused_reservations
from openmessaging.schemas.formats.protobuf.compiler import compile_files, from_base64
from openmessaging.schemas.formats.protobuf.dialect import (
    ALL_CUSTOM,
    with_map_fields,
    with_twins_renamed,
    without_options,
)
from openmessaging.schemas.formats.protobuf.ordering import ordered
from openmessaging.schemas.formats.protobuf.text import Printer
from openmessaging.schemas.formats.protobuf.twins import as_written, file_as_written, renamed
from openmessaging.schemas.formats.protobuf.values import check_base64, to_json, to_python
from openmessaging.schemas.formats.schema import Incompatibility, Schema

_UNKNOWN_OPTION = re.compile(r'Option "(\([\w.]+\)|\w+)[^"]*" (?:unknown|is resolved to)')
_CLASH = re.compile(r"JSON name|json_name|is already defined")
_ATTEMPTS = 4
"""Runs of protoc for one definition. Each names only some of the unknown options."""


class ProtobufSchema(Schema):
    """A .proto file and one of its messages: the first, unless `message` or `split_indexes` selected another."""

    format = "PROTOBUF"

    def __init__(self, definition: str, references: Mapping[str, str]) -> None:
        if not definition.strip():
            raise invalid("the definition is empty")
        if from_base64(definition) is not None:
            # The text is what gets stored and handed out, so it is the text that must be valid.
            files, pool = self._compile(definition, references)
            # Its writers count map entries in their message indexes, and Java's readers only what the text has.
            entries = set(_shifting_entries(files[-1].message_type, files[-1].package))
            definition = Printer(files[-1], pool, entries).text()
            check_size(definition, references)
        self.definition = definition
        files, self._pool = self._compile(definition, references)
        self._file = files[-1]
        self._files = [
            *(f for f in files if f.name in references and not f.name.startswith("google/protobuf/")),
            self._file,
        ]
        self.normal_form = "\n".join([*(Printer(file, self._pool).text() for file in self._files), *self._unknown])
        messages, package = self._file.message_type, self._file.package
        shifting = set(_shifting_entries(messages, package))
        declared = set(re.findall(r"\bmessage\s+(\w+)", definition) if "map_entry" in definition else ())
        written = {name for name in shifting if name.rpartition(".")[2] in declared}
        self.detail = " ".join(sorted(written))
        self._names = dict(_indexed(messages, package))
        self._names_in_text = dict(_indexed(messages, package, uncounted=shifting - written))
        self._classes: dict[str, Any] = {}
        self.name, self.message_indexes = self._names.get((0,), ""), b"\0"

    def _compile(self, definition: str, references: Mapping[str, str]) -> tuple[list[Any], Any]:
        """Compile without the options that nothing defines: other registries take them, and they change no data."""
        texts = [with_map_fields(each) for each in (definition, *references.values())]
        flaws = self.flaws = dict[str, OMSMessageFormatException]()
        self._unknown: list[str] = []
        self._has_twins, attempt = False, 0
        while True:
            try:
                return compile_files(texts[0], dict(zip(references, texts[1:], strict=True)))
            except OMSMessageFormatException as failure:
                if _CLASH.search(failure.reason) and not self._has_twins:
                    apart = [with_twins_renamed(each) for each in texts]
                    if twins := {f"name {name}": failure for _, clashing in apart for name in clashing}:
                        flaws |= twins
                        texts, self._has_twins = [text for text, _ in apart], True
                        continue
                names, attempt = set(_UNKNOWN_OPTION.findall(failure.reason)), attempt + 1
                if not names or attempt == _ATTEMPTS:
                    raise
                flaws |= {f"option {name}": failure for name in names if not name.startswith("(")}
            if attempt > 1:
                names.add(ALL_CUSTOM)
            stripped = [without_options(each, names) for each in texts]
            texts = [text for text, _ in stripped]
            self._unknown = sorted(self._unknown + stripped[0][1])

    @property
    def serialized(self) -> str:
        """The FileDescriptorProto in base64."""
        file = file_as_written(self._file) if self._has_twins else self._file
        return base64.b64encode(file.SerializeToString()).decode()

    @cached_property
    def lookup_form(self) -> str:
        """See `Schema.lookup_form`. The order of fields, imports, enums and reservations does not count."""
        return f"{Printer(ordered(self._file), self._pool).text()}{self._names}{self._unknown}"

    def may_be(self, definition: str) -> bool:
        """See `Schema.may_be`. This spares most runs of protoc, since a new version usually has a new field."""
        words = set(re.findall(r"\w+", definition.lower()))
        messages = map(self._pool.FindMessageTypeByName, self._names.values())
        return all(as_written(field.name).lower() in words for message in messages for field in message.fields)

    def split_indexes(self, data: bytes) -> tuple[Self, bytes]:
        """See `Schema.split_indexes`. They are zigzag varints after their count; a count of 0 is the first message."""
        if data.startswith(self.message_indexes):
            return self, data[len(self.message_indexes) :]
        count, position = self._varint(data, 0)
        indexes = []
        for _ in range(min(count, MAX_DEPTH)):
            index, position = self._varint(data, position)
            indexes.append(index)
        name = self._names.get(tuple(indexes or [0])) or self._name_in_text(indexes)
        return self._selected(name, data[:position]), data[position:]

    def _name_in_text(self, indexes: list[int]) -> str:
        """The message of a writer that counts only what the text declares, as Java's does."""
        if (name := self._names_in_text.get(tuple(indexes))) is None:
            raise self._unreadable(f"it has no message at the indexes {indexes}")
        # To read this one would hide that the writer's other messages are taken for their neighbours.
        if any(self._names.get(at, each) != each for at, each in self._names_in_text.items()):
            cure = "declare nested messages before maps"
            raise self._unreadable(f"its message indexes {indexes} leave out the entries of maps: {cure}")
        return name

    def message(self, name: str) -> Self:
        """See `Schema.message`."""
        names = self._names.items()
        found = [at for at, each in names if each == name] or [at for at, each in names if each.endswith(f".{name}")]
        if len(found) != 1:
            reason = f"the schema has {len(found) or 'no'} messages named {name!r}"
            raise bad_argument(reason, next_step=f"Use one of: {shortened(', '.join(self._names.values()), 400)}")
        numbers = (0,) if found[0] == (0,) else (len(found[0]), *found[0])
        return self._selected(self._names[found[0]], b"".join(varint(number << 1) for number in numbers))

    def _selected(self, name: str, indexes: bytes) -> Self:
        selected = copy.copy(self)
        selected.name, selected.message_indexes = name, indexes
        return selected

    def _varint(self, data: bytes, position: int) -> tuple[int, int]:
        number = 0
        for count, byte in enumerate(data[position : position + 5]):
            number |= (byte & 0x7F) << 7 * count
            if number & 1:  # negative
                break
            if byte < 0x80:
                return number >> 1, position + count + 1
        raise self._unreadable("its message indexes are damaged")

    def encode(self, value: Any) -> bytes:
        """See `Schema.encode`. The value is what `decode` returns, or is in Protobuf's JSON mapping."""
        try:
            message = self._class(self.name)()
            if not isinstance(fields := to_json(value), dict):
                raise TypeError(f"it is a {type(value).__name__}, not a dict")
            if self._has_twins:
                fields = renamed(message.DESCRIPTOR, fields, compiled=True)
            json_format.ParseDict(fields, message, descriptor_pool=self._pool)
            check_base64(message.DESCRIPTOR, fields)
            return bytes(message.SerializeToString(deterministic=True))
        except Exception as cause:  # the library's errors have no common base
            raise self._misfit(" ".join(str(cause).split()).rstrip(".")) from None

    def decode(self, data: bytes, writer: Schema | None = None) -> Any:
        """See `Schema.decode`. It reads the message that has the name of the writer's."""
        name = self._writer(writer).name
        try:
            message = self._class(name).FromString(data)
            if not message.IsInitialized():
                raise ValueError(f"it lacks the required {', '.join(message.FindInitializationErrors())}")
            value = to_python(message)
            return renamed(message.DESCRIPTOR, value, compiled=False) if self._has_twins else value
        except Exception as cause:
            raise self._unreadable(cause) from None

    def _class(self, name: str) -> Any:
        if name not in self._classes:
            try:
                self._classes[name] = message_factory.GetMessageClass(self._pool.FindMessageTypeByName(name))
            except KeyError:
                raise ValueError(f"the schema has no message {name}".rstrip()) from None
        return self._classes[name]

    def reused_reservations(self, earlier: Schema) -> list[Incompatibility]:
        """See `Schema.reused_reservations`."""
        files = earlier._files if isinstance(earlier, ProtobufSchema) else []
        return list(islice(reused_reservations(self._files, files), MAX_FINDINGS))

    def _compare(self, writer: Self, budget: Budget) -> Iterable[Incompatibility]:
        names = sorted(writer._names.values(), key=lambda name: name != writer.name)
        comparison = Comparison(budget)
        yield from comparison.compare(self._pool, [writer._pool.FindMessageTypeByName(name) for name in names])
        yield from comparison.enums(self._pool, writer._pool.FindFileByName(writer._file.name))


def _indexed(messages: Any, scope: str, uncounted: Collection[str] = ()) -> Iterator[tuple[tuple[int, ...], str]]:
    """The indexes and full name of each message that is no map entry."""
    named = ((f"{scope}.{each.name}".lstrip("."), each) for each in messages)
    for index, (name, message) in enumerate(pair for pair in named if pair[0] not in uncounted):
        if not message.options.map_entry:
            yield (index,), name
            yield from (((index, *at), inner) for at, inner in _indexed(message.nested_type, name, uncounted))


def _shifting_entries(messages: Any, scope: str) -> Iterator[str]:
    """The full names of the map entries that come before another nested message, whose index depends on them."""
    followed = False
    for message in reversed(messages):
        name = f"{scope}.{message.name}".lstrip(".")
        if not message.options.map_entry:
            followed = True
            yield from _shifting_entries(message.nested_type, name)
        elif followed:
            yield name
