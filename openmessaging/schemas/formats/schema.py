"""The interface of a parsed schema, which every format implements."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Any, ClassVar, Self

import msgspec

from openmessaging.model.errors import OMSMessageFormatException, bad_argument, bad_format
from openmessaging.schemas.formats.limits import MAX_FINDINGS, Budget, TooComplex, shortened


class Incompatibility(msgspec.Struct, frozen=True):
    """One reason why a reader's schema cannot read what a writer's schema allows."""

    path: str
    """The place in a value: `$` is the value, `.name` a field, `[]` any item, `.*` any entry of a map."""
    rule: str
    """The name of the broken rule, such as `missing-default`."""
    explanation: str
    """What is wrong and how to cure it."""
    direction: str = ""
    """Set by `check`: `backward` if the new schema is the reader, `forward` if it is the writer."""
    version: int | None = None
    """Set by `check`: the version that the new schema was compared with."""

    def __str__(self) -> str:
        roles = {
            "backward": f" (reader: the new schema, writer: version {self.version})",
            "forward": f" (reader: version {self.version}, writer: the new schema)",
        }
        return f"{self.path}: {self.rule}{roles.get(self.direction, '')}: {self.explanation}"


class Schema(ABC):
    """A parsed schema. It does not change, and threads may share it."""

    format: ClassVar[str]
    """`AVRO`, `JSON` or `PROTOBUF`."""
    definition: str
    """The schema as text."""
    normal_form: str
    """A text that is equal for definitions that differ only in layout. It covers the references."""
    detail: str = ""
    """The difference between definitions of one `normal_form`: digits beyond a double's, or message indexes."""
    name: str
    """The full name of the record or message, or the title of a JSON Schema; empty if there is none."""
    message_indexes: bytes = b""
    """What Confluent's wire format puts between the schema id and the data. Only Protobuf has any."""
    is_bytes: bool = False
    """Whether it is Avro's `bytes`, which Confluent's wire format carries without the length."""
    flaws: Mapping[str, OMSMessageFormatException] = {}
    """The errors for which a new schema is refused, but which do not keep data from being read. A key is the same in
    each version that has the flaw."""

    @property
    def resolved(self) -> str:
        """The definition in Confluent's `format=resolved`: Avro with its references written out."""
        return self.definition

    @property
    def lookup_form(self) -> str:
        """A text that is also equal for the forms that generated code and other registries give a definition.

        Unlike `normal_form` it is part of no GUID, so it may change. It need not cover the references.
        """
        return self.normal_form

    def may_be(self, definition: str) -> bool:  # noqa: ARG002
        """A quick check, without parsing, whether a definition could have the same `lookup_form`."""
        return True

    @property
    def serialized(self) -> str:
        """The definition in Confluent's `format=serialized`, which differs only for Protobuf."""
        return self.definition

    def message(self, name: str) -> Self:
        """The same Protobuf schema with another message selected, by its full name or the end of it."""
        raise bad_argument(f"the {self} has no message {name!r}", next_step="Name a message only for Protobuf")

    def split_indexes(self, data: bytes) -> tuple[Self, bytes]:
        """Read the `message_indexes` at the start of `data`; return the schema that they select, and the rest."""
        return self, data

    @abstractmethod
    def encode(self, value: Any) -> bytes:
        """Encode a plain Python value. Raises OMSMessageFormatException if it does not fit the schema."""

    @abstractmethod
    def decode(self, data: bytes, writer: Schema | None = None) -> Any:
        """Decode data that was written with `writer` (default: this schema). Raises OMSMessageFormatException."""

    def incompatibilities(self, writer: Schema) -> list[Incompatibility]:
        """The reasons why this schema cannot read all that `writer` allows; empty if it can."""
        if not isinstance(writer, type(self)):
            text = f"the writer is {writer.format} and the reader {self.format}. Use a new subject for a new format"
            return [Incompatibility("$", "format-changed", text)]
        if (writer.normal_form, writer.name) == (self.normal_form, self.name):
            return []
        try:
            return list(dict.fromkeys(islice(self._compare(writer, Budget()), MAX_FINDINGS)))
        except TooComplex, RecursionError:
            text = "the schemas have too many alternatives or levels to compare. Simplify them, or use the mode NONE"
            return [Incompatibility("$", "too-complex", text)]

    def reused_reservations(self, earlier: Schema) -> list[Incompatibility]:  # noqa: ARG002
        """The names and numbers that this schema uses although an earlier version reserved them (Protobuf)."""
        return []

    @abstractmethod
    def _compare(self, writer: Self, budget: Budget) -> Iterable[Incompatibility]:
        """Apply the format's rules to a writer of the same format."""

    def _writer(self, writer: Schema | None) -> Self:
        if writer is None:
            return self
        if not isinstance(writer, type(self)):
            raise self._unreadable(f"it is {writer.format}")
        return writer

    def _misfit(self, reason: object) -> OMSMessageFormatException:
        text = f"does not fit the {self}: {shortened(reason, 400)}"
        return bad_format("value", text, next_step="Correct the value, or use a schema that allows it")

    def _unreadable(self, reason: object) -> OMSMessageFormatException:
        text = f"cannot be read with the {self}: {shortened(reason, 400)}"
        return bad_format("body", text, next_step="Check which schema it was written with")

    def __str__(self) -> str:
        return f"{self.format} schema {self.name}".rstrip()
