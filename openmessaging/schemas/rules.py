"""The decisions of a registry: each takes a state and returns a result or a change, or raises RegistryError.

They parse and compare schemas, so an event loop calls them in a thread. Subjects are given by their canonical names.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from openmessaging.schemas import formats
from openmessaging.schemas.definition import Definition
from openmessaging.schemas.errors import ErrorCode, RegistryError, refusal
from openmessaging.schemas.formats import Incompatibility
from openmessaging.schemas.identity import UNCHECKED_FORMATS, VERSION_PROPERTY, find, identify, parse, referenced
from openmessaging.schemas.names import no_contexts
from openmessaging.schemas.state import GLOBAL, MAX_ID, RESERVED, Change, Entry, Settings, State, Version

ACCESS_MODES = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")
_CURES = ("Install", "Register", "Add")
"""The first words of next steps that need no change to a definition's text."""


def lookup(state: State, name: str, definition: Definition, deleted: bool = False) -> Version:
    """The version of a subject that has a definition."""
    subject = state.subject(name, deleted)
    found = find(state, list(subject.versions.values()) if deleted else subject.live, definition)
    if found is None:
        raise refusal(ErrorCode.NO_SCHEMA, f"this schema is not a version of {name}", "Register it first")
    return found


def check(state: State, name: str, definition: Definition, against: Version | None = None) -> list[Incompatibility]:
    """The reasons why `register` would refuse a definition, or why it may not follow the version `against`."""
    versions = state.get(name).live if against is None else [against]
    if find(state, versions, definition):
        return []
    return _compare(state, state.compatibility(name), _next(state, name, definition)[1], versions)


def _next(state: State, name: str, definition: Definition) -> tuple[str, Definition]:
    """Validate a subject's next version; return its GUID and the form in which it is stored.

    It has the metadata and rules of the latest version, unless it names its own. It may keep the flaws of that version
    and of its references, or no imported schema could evolve.
    """
    subject = state.get(name)
    before = [state.entries[version.id].definition for version in subject.live[-1:]]
    for latest in before:
        if definition.metadata is None and latest.metadata:
            definition = replace(definition, metadata=_renumbered(latest.metadata, 1 + max(subject.versions)))
        if definition.rule_set is None:
            definition = replace(definition, rule_set=latest.rule_set)
    guid, definition = identify(state, definition, deleted=False)
    if (
        definition.format not in UNCHECKED_FORMATS
        and guid not in state.ids
        and (flaws := parse(state, definition).flaws)
    ):
        others = (
            each for each in (*before, *referenced(state, definition).values()) if each.format == definition.format
        )
        known = {key for each in others for key in parse(state, each).flaws}
        if new := next((flaw for key, flaw in flaws.items() if key not in known), None):
            raise refusal(ErrorCode.INVALID_SCHEMA, new.reason, new.next_step)
    return guid, definition


def _renumbered(metadata: dict[str, Any], number: int) -> dict[str, Any]:
    properties = metadata.get("properties")
    if not isinstance(properties, dict) or VERSION_PROPERTY not in properties:
        return metadata
    return metadata | {"properties": properties | {VERSION_PROPERTY: str(number)}}


def _compare(state: State, mode: str, new: Definition, versions: Sequence[Version]) -> list[Incompatibility]:
    if mode == "NONE" or not versions:
        return []
    versions = versions if mode.endswith("_TRANSITIVE") else versions[-1:]
    earlier = {version.number: state.entries[version.id].definition for version in versions}
    for each in (new, *earlier.values()):
        if each.format in UNCHECKED_FORMATS:
            text = f"definitions in the format {each.format} cannot be compared. Use the mode NONE"
            return [Incompatibility("$", "unchecked-format", text)]
    return formats.check(mode, parse(state, new), {number: parse(state, each) for number, each in earlier.items()})


def register(
    state: State, name: str, definition: Definition, details: dict[str, Any] | None = None
) -> tuple[Change | None, Version]:
    """Add a definition to a subject, unless it is one of its versions already."""
    subject = state.get(name)
    if not definition.text and subject.live and (definition.metadata, definition.rule_set) != (None, None):
        latest = state.entries[subject.live[-1].id].definition
        definition = replace(latest, metadata=definition.metadata, rule_set=definition.rule_set)
        subject = replace(subject, versions={each.number: each for each in subject.live[-1:]})
    if known := find(state, subject.live, definition):
        return None, known
    subject = state.get(name)
    guid, definition = _next(state, name, definition)
    _require_mode(state, name, "READWRITE")
    mode = state.compatibility(name)
    _refuse(f"the schema is not {mode} compatible with {name}", _compare(state, mode, definition, subject.live))
    schema_id = state.ids.get(guid) or 1 + state.max_id
    number = 1 + max(subject.versions, default=0)
    if number > MAX_ID or (schema_id > MAX_ID and guid not in state.ids):
        raise refusal(ErrorCode.NOT_PERMITTED, "an import took the last id or version", "Import with a free one")
    return _add(state, name, Entry(schema_id, guid, definition), Version(number, schema_id, details=details or {}))


def import_version(
    state: State,
    name: str,
    definition: Definition,
    schema_id: int,
    number: int | None,
    imported_guid: str | None = None,
) -> tuple[Change | None, Version]:
    """Add a definition with the id and version that another registry gave it. It may be incompatible, or have flaws."""
    try:
        guid, definition = identify(state, definition)
    except RegistryError as cause:
        if cause.error_code != ErrorCode.INVALID_SCHEMA or cause.next_step.startswith(_CURES):
            raise
        # Messages were written with this very text, so it is not the user's to correct.
        raise refusal(cause.error_code, cause.reason, "Keep the old registry for the messages with this id") from cause
    subject = state.get(name)
    if schema_id in state.entries and state.entries[schema_id].guid not in (guid, RESERVED):
        raise refusal(ErrorCode.NOT_PERMITTED, f"another schema has the id {schema_id}", "Import into a new registry")
    for known in subject.live:
        if known.id == schema_id and number in (None, known.number):
            return None, known
    _require_mode(state, name, "IMPORT")
    if number in subject.versions and subject.versions[number].id != schema_id:
        raise refusal(ErrorCode.NOT_PERMITTED, f"{name} has a version {number}", "Delete it permanently first")
    entry = Entry(schema_id, guid, definition, None if imported_guid in (None, guid) else str(imported_guid).lower())
    return _add(state, name, entry, Version(number or 1 + max(subject.versions, default=0), schema_id))


def _add(state: State, name: str, entry: Entry, version: Version) -> tuple[Change, Version]:
    known = entry.id in state.entries and state.entries[entry.id].guid != RESERVED
    return Change(name, entry=None if known else entry, versions=(version,)), version


def reserve(state: State, max_id: int) -> Change | None:
    """Give new schemas only ids above `max_id`. An import may still take the others."""
    if max_id <= state.max_id:
        return None
    _require_mode(state, GLOBAL, "READWRITE", "IMPORT")
    return Change(GLOBAL, entry=Entry(max_id, RESERVED, Definition("NONE", "")))


def delete_subject(state: State, name: str, permanent: bool = False) -> tuple[Change, list[int]]:
    """Delete a subject's versions and settings. Only a soft-deleted subject can be deleted permanently."""
    subject = state.subject(name, deleted=True)
    if permanent and subject.exists():
        raise refusal(ErrorCode.SUBJECT_NOT_DELETED, f"{name} is not soft-deleted", "Delete it without permanent first")
    if not permanent and not subject.exists():
        raise refusal(ErrorCode.SUBJECT_DELETED, f"{name} is soft-deleted", "It can only be deleted permanently now")
    versions = list(subject.versions.values()) if permanent else subject.live
    return replace(_delete(state, name, versions, permanent), settings=Settings()), [each.number for each in versions]


def delete_version(state: State, name: str, number: int | None, permanent: bool = False) -> tuple[Change, int]:
    """Delete a version; for None the latest. Only a soft-deleted version can be deleted permanently."""
    version = state.version(name, number, deleted=permanent or number is not None)
    what = f"version {version.number} of {name}"
    if permanent and not version.deleted:
        raise refusal(ErrorCode.VERSION_NOT_DELETED, f"{what} is not soft-deleted", "Delete it without permanent first")
    if not permanent and version.deleted:
        raise refusal(ErrorCode.VERSION_DELETED, f"{what} is soft-deleted", "It can only be deleted permanently now")
    return _delete(state, name, [version], permanent), version.number


def _delete(state: State, name: str, versions: list[Version], permanent: bool) -> Change:
    _require_mode(state, name, "READWRITE", "IMPORT")
    # Other registries have soft-deleted versions that are still referred to.
    for version in versions if permanent or state.mode(name) != "IMPORT" else ():
        for other, user in state.referrers(name, version.number):
            # A soft-deleted schema still decodes messages, and needs its references for that.
            if (permanent or not user.deleted) and not (other == name and user in versions):
                reason = f"the schema with the id {user.id} refers to version {version.number} of {name}"
                raise refusal(ErrorCode.REFERENCED, reason, "Delete that one first")
    if permanent:
        return Change(name, removed=tuple(version.number for version in versions))
    return Change(name, versions=tuple(replace(version, deleted=True) for version in versions))


def configure(state: State, name: str, compatibility: str | None, details: dict[str, str] | None = None) -> Change:
    """Set the compatibility mode of a subject or of `GLOBAL` (None: the default), and update a subject's details."""
    if compatibility is not None and compatibility not in formats.MODES:
        reason = f"{compatibility!r:.80} is not a compatibility mode"
        raise refusal(ErrorCode.INVALID_COMPATIBILITY, reason, f"Use one of {', '.join(formats.MODES)}")
    _require_mode(state, name, "READWRITE", "IMPORT")
    old = state.get(name).settings
    merged = old.details if details is None else (old.details or {}) | details
    return Change(name, Settings(compatibility, old.mode, merged))


def set_mode(state: State, name: str, mode: str | None, force: bool = False) -> Change:
    """Set the access mode of a subject or of `GLOBAL` (None: the default)."""
    if mode is not None and mode not in ACCESS_MODES:
        raise refusal(ErrorCode.INVALID_MODE, f"{mode!r:.80} is not a mode", f"Use one of {', '.join(ACCESS_MODES)}")
    _require_no_context(state, name)
    used = state.names() if name == GLOBAL else state.get(name).live
    if mode == "IMPORT" != state.mode(name) and used and not force:
        raise refusal(ErrorCode.NOT_PERMITTED, f"{name or 'the registry'} is not empty", "Add force=true")
    return Change(name, replace(state.get(name).settings, mode=mode))


def require_compatible(state: State, name: str, mode: str, versions: Sequence[Version]) -> None:
    """Refuse a history whose last version could not follow the others in a mode."""
    if versions:
        found = _compare(state, mode, state.entries[versions[-1].id].definition, versions[:-1])
        _refuse(f"version {versions[-1].number} of {name} would not be {mode} compatible", found)


def _refuse(what: str, found: list[Incompatibility]) -> None:
    if found:
        raise refusal(ErrorCode.INCOMPATIBLE, f"{what}: {'; '.join(map(str, found))}")


def _require_no_context(state: State, name: str) -> None:
    if name != GLOBAL and state.resolve(name) != name:
        raise no_contexts(".")


def _require_mode(state: State, name: str, *modes: str) -> None:
    _require_no_context(state, name)
    if state.mode(name) not in modes:
        reason = f"{name or 'the registry'} is in the mode {state.mode(name)}"
        raise refusal(ErrorCode.NOT_PERMITTED, reason, f"Set the mode {modes[0]} with `oms schema mode` or PUT /mode")
