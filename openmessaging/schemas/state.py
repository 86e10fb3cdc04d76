"""The contents of a registry, and the changes that make it up. Subjects are given by their canonical names."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from openmessaging.schemas.definition import Definition, Registered, SchemaId
from openmessaging.schemas.errors import ErrorCode, RegistryError, refusal
from openmessaging.schemas.names import canonical, context_of, no_contexts

GLOBAL = ""
"""Stands for a subject's name in the settings of the whole registry."""
MAX_ID = 2**31 - 1
"""The largest id that Confluent's framing holds, and the largest version. Only imported ids are larger."""
RESERVED = ""
"""The GUID of an entry that only keeps its id from being given. Releases that do not know it heed it all the same."""


class Entry(msgspec.Struct, frozen=True, omit_defaults=True):
    """A definition with its identifiers."""

    id: int
    guid: str
    """A hash of the normalized definition."""
    definition: Definition
    imported_guid: str | None = None
    """The GUID that another registry gave it, which messages may name."""

    @property
    def guids(self) -> tuple[str, ...]:
        """Its GUIDs, first the one that clients are told."""
        return (self.imported_guid, self.guid) if self.imported_guid else (self.guid,)


class Version(msgspec.Struct, frozen=True, omit_defaults=True):
    """A subject's use of a schema."""

    number: int
    id: int
    deleted: bool = False
    """Whether it is soft-deleted: no longer listed or compared with, but still found by its id."""
    details: dict[str, Any] = {}
    """The descriptive fields of OpenSchema's schema record."""


class Settings(msgspec.Struct, frozen=True, omit_defaults=True):
    """The settings of a subject. None stands for the registry's default."""

    compatibility: str | None = None
    mode: str | None = None
    details: dict[str, str] | None = None
    """The descriptive fields of OpenSchema's subject. With them, a subject exists even without versions."""


class Subject(msgspec.Struct, frozen=True):
    """A history of schemas."""

    settings: Settings = Settings()
    versions: dict[int, Version] = {}
    created_ms: int = 0
    modified_ms: int = 0

    @property
    def live(self) -> list[Version]:
        """The versions that are not deleted, oldest first."""
        return [version for version in self.versions.values() if not version.deleted]

    def exists(self, deleted: bool = False) -> bool:
        """Whether it is more than settings; with `deleted`, soft-deleted versions count."""
        return self.settings.details is not None or bool(self.versions if deleted else self.live)


class Change(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """An atomic change of one subject. It holds the outcome of a decision, so applying it needs no schema library."""

    subject: str
    settings: Settings | None = None
    entry: Entry | None = None
    versions: tuple[Version, ...] = ()
    """Added or replaced."""
    removed: tuple[int, ...] = ()
    """The numbers of versions that are deleted permanently."""


class State(msgspec.Struct):
    """A snapshot of a registry. It does not change once `after` has returned it, so threads may read it."""

    revision: int = 0
    """The number of changes so far."""
    subjects: dict[str, Subject] = {}
    entries: dict[int, Entry] = {}
    """All schemas that ever had an id, so that none is given twice."""
    ids: dict[str, int] = {}
    """The id that each GUID had last."""

    def after(self, changes: Iterable[tuple[Change, int]]) -> State:
        """The state after some changes, each with its time in ms."""
        state = State(self.revision, dict(self.subjects), dict(self.entries), dict(self.ids))
        for change, now_ms in changes:
            state.revision += 1
            if change.entry is not None:
                state.entries[change.entry.id] = change.entry
                state.ids[change.entry.guid] = change.entry.id
            old = state.get(change.subject)
            versions = old.versions | {version.number: version for version in change.versions}
            state.subjects[change.subject] = Subject(
                change.settings or old.settings,
                {number: versions[number] for number in sorted(versions.keys() - change.removed)},
                old.created_ms if old.exists() else now_ms,
                now_ms,
            )
        return state

    @property
    def max_id(self) -> int:
        """The highest id up to `MAX_ID` that was given or reserved; 0 if there is none."""
        return max((each for each in self.entries if each <= MAX_ID), default=0)

    def names(self, deleted: bool = False) -> list[str]:
        """The names of the subjects, sorted."""
        return sorted(name for name, subject in self.subjects.items() if subject.exists(deleted))

    def resolve(self, name: str | None, *, settings: bool = False) -> str:
        """The canonical name of a subject as a client writes it. Raises RegistryError for one in a context.

        None stands for `GLOBAL`, as does `:.:` for `settings`. Release 0.2.0 took a context for a part
        of the name, and the subjects that it stored go on.
        """
        if name is None:
            return GLOBAL
        name = canonical(name)
        context, rest = context_of(name)
        if not context or self.get(name).exists(deleted=True):
            return name
        if context != "." or context_of(rest)[0]:
            raise no_contexts(context)
        return GLOBAL if settings and not rest else canonical(rest)

    def get(self, name: str) -> Subject:
        """A subject, or an empty one."""
        return self.subjects.get(name) or Subject()

    def subject(self, name: str, deleted: bool = False) -> Subject:
        """An existing subject. Raises RegistryError."""
        if not self.get(name).exists(deleted):
            raise refusal(ErrorCode.NO_SUBJECT, f"there is no subject {name}", "`oms schema list` shows the subjects")
        return self.subjects[name]

    def version(self, name: str, number: int | None, deleted: bool = False) -> Version:
        """A version of a subject; for None the latest. Raises RegistryError."""
        subject = self.subject(name, deleted)
        for version in reversed(subject.versions.values()):
            if number in (None, version.number) and (deleted or not version.deleted):
                return version
        what = "versions" if number is None else f"version {number}"
        raise refusal(ErrorCode.NO_VERSION, f"{name} has no {what}", "`oms schema list` shows the versions")

    def registered(self, name: str, version: Version) -> Registered:
        """A version with its definition."""
        return Registered(name, version.number, version.id, self.entries[version.id].definition)

    def all_versions(self) -> Iterator[tuple[str, Version]]:
        """Every version, soft-deleted ones too, with its subject."""
        return ((name, version) for name, subject in self.subjects.items() for version in subject.versions.values())

    def uses(self, wanted: SchemaId) -> list[tuple[str, Version]]:
        """List the subject versions that use a schema id, including soft-deleted ones. Raises RegistryError if none."""
        ids = (
            {wanted} if isinstance(wanted, int) else {each.id for each in self.entries.values() if wanted in each.guids}
        )
        found = [(name, each) for name, each in self.all_versions() if each.id in ids]
        if not found:
            raise no_schema(wanted)
        return found

    def referrers(self, name: str, number: int) -> list[tuple[str, Version]]:
        """The versions that refer to a version, soft-deleted ones too."""
        return [
            (other, version)
            for other, version in self.all_versions()
            if any((to.subject, to.version) == (name, number) for to in self.entries[version.id].definition.references)
        ]

    def compatibility(self, name: str) -> str:
        """The compatibility mode that applies to a subject."""
        return self.get(name).settings.compatibility or self.get(GLOBAL).settings.compatibility or "BACKWARD"

    def mode(self, name: str) -> str:
        """The access mode that applies to a subject."""
        default = self.get(GLOBAL).settings.mode or "READWRITE"
        return default if default == "READONLY_OVERRIDE" else self.get(name).settings.mode or default


def no_schema(wanted: SchemaId) -> RegistryError:
    """The error for an unknown id."""
    step = "Check that the producer uses this registry"
    return refusal(ErrorCode.NO_SCHEMA, f"there is no schema with the id {wanted!s:.80}", step)
