"""The REST API of Confluent's Schema Registry. Unknown query parameters are ignored."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from openmessaging.endpoint.security import Action
from openmessaging.model.headers import LONG_MAX, LONG_MIN
from openmessaging.schemas import rules
from openmessaging.schemas.confluent import MEDIA_TYPE, ConfluentMaxId, ConfluentSchema, ConfluentVerdict
from openmessaging.schemas.definition import Definition
from openmessaging.schemas.errors import ErrorCode, refusal
from openmessaging.schemas.formats import FORMATS
from openmessaging.schemas.formats.protobuf.dialect import with_map_fields
from openmessaging.schemas.identity import parse
from openmessaging.schemas.names import context_of, no_contexts
from openmessaging.schemas.state import GLOBAL, State, Version
from openmessaging.server.http.protocol.request import Request, Response
from openmessaging.server.http.schemas import confluent_settings
from openmessaging.server.http.schemas.api import Api, NoOptions, Operation, id_in, version_in
from openmessaging.server.http.schemas.rights import require, visible, visible_uses

Deleted = Annotated[bool, Meta(description="Include what is soft-deleted.")]
Normalize = Annotated[bool, Meta(description="Take a Protobuf map entry that is written out for `map<…>`.")]
Format = Annotated[
    str,
    Meta(description="`serialized`: Protobuf as a FileDescriptorProto in base64. `resolved`: Avro without references."),
]


class _SchemaOptions(msgspec.Struct):
    deleted: Deleted = False
    format: Format = ""
    subject: str = ""
    """A subject that clients add to an id. It is refused if it names a context."""


class _IdOptions(_SchemaOptions, rename={"fetch_max_id": "fetchMaxId"}):
    fetch_max_id: bool = False
    """Add the highest id that was given or reserved."""


class _LookupOptions(_SchemaOptions):
    normalize: Normalize = False


class _RegisterOptions(msgspec.Struct):
    normalize: Normalize = False


class _MetadataOptions(_SchemaOptions):
    key: str = ""
    """The name of a property in the metadata. Repeat `key` and `value` for several."""
    value: str = ""
    """The value that this property must have."""


class _ListOptions(msgspec.Struct, rename={"only": "deletedOnly", "prefix": "subjectPrefix", "latest": "latestOnly"}):
    deleted: Deleted = False
    only: bool = False
    """Whether to list only what is soft-deleted."""
    deleted_only: bool = False
    """The Python client's spelling of deletedOnly."""
    prefix: str = ""
    """Only subjects whose names begin with this text."""
    subject: str = ""
    """A subject that clients add to an id. It is refused if it names a context."""
    latest: bool = False
    """Whether to list only the latest schema of each subject."""
    offset: Annotated[int, Meta(ge=0, le=LONG_MAX)] = 0
    """The number of results to skip."""
    limit: Annotated[int, Meta(ge=LONG_MIN, le=LONG_MAX)] = -1
    """The maximum number of results. A negative number means no limit."""

    def shows(self, deleted: bool) -> bool:
        return deleted if self.only or self.deleted_only else self.deleted or not deleted


class _DeleteOptions(msgspec.Struct):
    permanent: bool = False
    """Remove what was soft-deleted before."""


class _CheckOptions(_RegisterOptions):
    verbose: bool = False
    """Name the path and rule of each incompatibility."""


class ConfluentNewSchema(ConfluentSchema):
    """A schema to register. With only metadata or rules, it is the subject's latest."""

    schema: str = ""
    """The text of the schema. Leave it out to change only the metadata or rules."""


class ConfluentSubjectVersion(msgspec.Struct):
    """A version that has a schema."""

    subject: str
    """The name of the subject."""
    version: int
    """The number of the version within its subject, from 1."""


class ConfluentSchemaId(msgspec.Struct):
    """A schema's id in a context."""

    context: str
    """Always `.`, the default context."""
    id: int
    """The schema's id in the registry."""


async def _subject(request: Request, action: Action = Action.LOOK) -> tuple[str, State]:
    """The authorized subject of the path, and the state."""
    state = await request.app.schemas.read()
    return require(request, action, state.resolve(request.params["subject"])), state


async def _definition(request: Request, state: State) -> Definition:
    definition: Definition = request.input.definition
    for reference in definition.references:
        require(request, Action.LOOK, state.resolve(reference.subject))
    if request.query.normalize and definition.format == "PROTOBUF":
        # With this setting, Java's serializer does not count the entries in its message indexes.
        text = await request.app.schemas.compute(with_map_fields, definition.text)
        return msgspec.structs.replace(definition, text=text)
    return definition


def _uses_of(request: Request, state: State) -> list[tuple[str, Version]]:
    """The versions that have the path's id or GUID."""
    context, _ = context_of(request.query.subject)
    # In a context the id would stand for another schema, unless release 0.2.0 has stored its subjects here.
    if context not in ("", ".", "*") and all(context_of(name)[0] != context for name in state.names(deleted=True)):
        raise no_contexts(context)
    return visible_uses(request, state, request.params["guid"].lower() if "guid" in request.params else id_in(request))


def _page[T](request: Request, items: list[T]) -> list[T]:
    options: _ListOptions = request.query
    return items[options.offset :][: options.limit if options.limit >= 0 else None]


async def _view(request: Request, state: State, name: str, version: Version) -> ConfluentSchema:
    entry = state.entries[version.id]
    definition = entry.definition
    view = ConfluentSchema.of(definition, subject=name, version=version.number, id=entry.id, guid=entry.guids[0])
    view.deleted = version.deleted or None
    form = getattr(request.query, "format", "")
    # Our first client, which left its library's name there, cannot parse map entries. It counts them in either form.
    if definition.format == "PROTOBUF" and " aiohttp/" in request.headers.get("user-agent", ""):
        view.schema = with_map_fields(definition.text)
    if (definition.format, form) in (("PROTOBUF", "serialized"), ("AVRO", "resolved")):
        view.schema = await request.app.schemas.compute(lambda: getattr(parse(state, definition), form))
    return view


async def get_schema(request: Request) -> ConfluentSchema:
    """Get a schema by its identifier."""
    state = await request.app.schemas.read()
    view = await _view(request, state, *_uses_of(request, state)[0])
    max_id = state.max_id if getattr(request.query, "fetch_max_id", False) else None
    return msgspec.structs.replace(view, subject=None, version=None, deleted=None, max_id=max_id)


async def get_max_id(request: Request) -> ConfluentMaxId:
    """Get the highest id that was given or reserved. Confluent's server lacks this."""
    return ConfluentMaxId((await request.app.schemas.read()).max_id)


async def reserve_ids(request: Request) -> ConfluentMaxId:
    """Give new schemas only ids above this one. Confluent's server lacks this."""
    require(request, Action.MANAGE, GLOBAL)
    state, _ = await request.app.schemas.write(lambda now: (rules.reserve(now, request.input.max_id), None))
    return ConfluentMaxId(state.max_id)


async def list_ids(request: Request) -> list[ConfluentSchemaId]:
    """List the ids of the schema that has a GUID."""
    ids = {version.id for _, version in _uses_of(request, await request.app.schemas.read())}
    return [ConfluentSchemaId(".", each) for each in sorted(ids)]


async def get_version(request: Request) -> ConfluentSchema:
    """Get a version of a subject, or `latest`."""
    name, state = await _subject(request)
    return await _view(request, state, name, state.version(name, version_in(request), request.query.deleted))


async def get_text(request: Request) -> Response:
    """Get only the text of a schema."""
    view = await (get_schema if "id" in request.params else get_version)(request)
    headers = [("content-type", "text/plain; charset=utf-8"), ("x-content-type-options", "nosniff"), ("vary", "accept")]
    return Response(200, headers, view.schema.encode())


async def get_by_metadata(request: Request) -> ConfluentSchema:
    """Get the latest version whose metadata has some properties."""
    (name, state), options = await _subject(request), request.query
    keys, values = ([value for field, value in request.query_pairs() if field == each] for each in ("key", "value"))
    wanted = dict(zip(keys, values, strict=False))
    for version in reversed(state.subject(name, options.deleted).versions.values()):
        properties = (state.entries[version.id].definition.metadata or {}).get("properties")
        matches = isinstance(properties, dict) and wanted and wanted.items() <= properties.items()
        if matches and (options.deleted or not version.deleted):
            return await _view(request, state, name, version)
    raise refusal(ErrorCode.NO_SCHEMA, f"no version of {name} has the metadata {wanted!s:.200}")


async def lookup(request: Request) -> ConfluentSchema:
    """Find the version of a subject that has a schema."""
    name, state = await _subject(request)
    found = await request.app.schemas.compute(
        rules.lookup, state, name, await _definition(request, state), request.query.deleted
    )
    return await _view(request, state, name, found)


async def list_schemas(request: Request) -> list[ConfluentSchema]:
    """List the versions of all subjects, with their schemas."""
    state, found = await request.app.schemas.read(), []
    for name in _names(request, state):
        versions = [(name, each) for each in state.get(name).versions.values() if request.query.shows(each.deleted)]
        found += versions[-1:] if request.query.latest else versions
    return [await _view(request, state, *each) for each in _page(request, found)]


async def list_subjects(request: Request) -> list[str]:
    """List the subjects."""
    state = await request.app.schemas.read()
    return _page(
        request, [name for name in _names(request, state) if request.query.shows(not state.get(name).exists())]
    )


def _names(request: Request, state: State) -> list[str]:
    prefix = request.query.prefix.removeprefix(":*:").removeprefix(":.:")  # all contexts, and the default one
    return [name for name in state.names(deleted=True) if name.startswith(prefix) and visible(request, name)]


async def list_versions(request: Request) -> list[int]:
    """List the versions of a subject."""
    name, state = await _subject(request)
    versions = state.subject(name, request.query.shows(deleted=True)).versions.values()
    return _page(request, [version.number for version in versions if request.query.shows(version.deleted)])


async def _uses(request: Request) -> list[ConfluentSubjectVersion]:
    uses = _uses_of(request, await request.app.schemas.read())
    return [
        ConfluentSubjectVersion(name, version.number) for name, version in uses if request.query.shows(version.deleted)
    ]


async def list_versions_of_schema(request: Request) -> list[ConfluentSubjectVersion]:
    """List the versions that have a schema."""
    return _page(request, await _uses(request))


async def list_subjects_of_schema(request: Request) -> list[str]:
    """List the subjects that have a schema."""
    return _page(request, sorted({use.subject for use in await _uses(request)}))


async def list_referrers(request: Request) -> list[int]:
    """List the ids of the schemas that refer to a version."""
    name, state = await _subject(request)
    found = state.referrers(name, state.version(name, version_in(request), deleted=True).number)
    return _page(request, sorted({version.id for _, version in found if request.query.shows(version.deleted)}))


async def list_formats(_: Request) -> list[str]:
    """List the schema formats."""
    return list(FORMATS)


async def list_contexts(_: Request) -> list[str]:
    """List the contexts; there is only the default one."""
    return ["."]


async def list_associations(_: Request) -> list[str]:
    """List the subjects associated with a topic, as serializers do at their start; there are none."""
    return []


async def register(request: Request) -> ConfluentSchema:
    """Register a schema under a subject."""
    name, state = await _subject(request, Action.SEND)
    definition, log = await _definition(request, state), request.app.schemas
    schema_id, number = (max(each or 0, 0) for each in (request.input.id, request.input.version))
    if schema_id:
        require(request, Action.MANAGE, GLOBAL)  # all subjects share the ids
        state, version = await log.write(
            lambda now: rules.import_version(now, name, definition, schema_id, number or None, request.input.guid)
        )
    else:
        state, version = await log.write(lambda now: rules.register(now, name, definition))
    # Confluent's Python client caches the text of this answer, and can parse Protobuf only in the form that it sent.
    view = await _view(request, state, name, version)
    return msgspec.structs.replace(view, schema=definition.text or view.schema)


async def check(request: Request) -> ConfluentVerdict:
    """Test a schema's compatibility."""
    name, state = await _subject(request)
    against = None
    if "version" in request.params and ((number := version_in(request)) or state.get(name).live):
        if not state.get(name).exists():  # Confluent's server does not tell a missing subject from a missing version
            raise refusal(ErrorCode.NO_VERSION, f"{name} has no versions", "`oms schema list` shows the subjects")
        against = state.version(name, number)
    found = await request.app.schemas.compute(rules.check, state, name, await _definition(request, state), against)
    return ConfluentVerdict(not found, [str(each) for each in found] if request.query.verbose else None)


async def delete_subject(request: Request) -> list[int]:
    """Delete a subject."""
    (name, _), permanent = await _subject(request, Action.MANAGE), request.query.permanent
    return (await request.app.schemas.write(lambda state: rules.delete_subject(state, name, permanent)))[1]


async def delete_version(request: Request) -> int:
    """Delete a version."""
    name, _ = await _subject(request, Action.MANAGE)
    number, permanent = version_in(request), request.query.permanent
    return (await request.app.schemas.write(lambda state: rules.delete_version(state, name, number, permanent)))[1]


_SUBJECT = "/subjects/{subject}"
_VERSION = _SUBJECT + "/versions/{version}"
_OPERATIONS = [
    Operation(
        "listAssociations", "GET", "/associations/resources/{cluster}/{topic}", list_associations, NoOptions, list[str]
    ),
    Operation("listContexts", "GET", "/contexts", list_contexts, NoOptions, list[str]),
    Operation("listSchemas", "GET", "/schemas", list_schemas, _ListOptions, list[ConfluentSchema]),
    Operation("getMaxId", "GET", "/schemas/max-id", get_max_id, NoOptions, ConfluentMaxId),
    Operation("reserveIds", "PUT", "/schemas/max-id", reserve_ids, NoOptions, ConfluentMaxId, ConfluentMaxId),
    Operation("listSchemaTypes", "GET", "/schemas/types", list_formats, NoOptions, list[str]),
    Operation("getSchemaByGuid", "GET", "/schemas/guids/{guid}", get_schema, _SchemaOptions, ConfluentSchema),
    Operation("listIdsOfGuid", "GET", "/schemas/guids/{guid}/ids", list_ids, _SchemaOptions, list[ConfluentSchemaId]),
    Operation("getSchema", "GET", "/schemas/ids/{id}", get_schema, _IdOptions, ConfluentSchema),
    Operation("getSchemaText", "GET", "/schemas/ids/{id}/schema", get_text, _SchemaOptions, bytes),
    Operation(
        "listSubjectsOfSchema", "GET", "/schemas/ids/{id}/subjects", list_subjects_of_schema, _ListOptions, list[str]
    ),
    Operation(
        "listVersionsOfSchema",
        "GET",
        "/schemas/ids/{id}/versions",
        list_versions_of_schema,
        _ListOptions,
        list[ConfluentSubjectVersion],
    ),
    Operation("listSubjects", "GET", "/subjects", list_subjects, _ListOptions, list[str]),
    Operation("lookUpSchema", "POST", _SUBJECT, lookup, _LookupOptions, ConfluentSchema, ConfluentSchema),
    Operation("deleteSubject", "DELETE", _SUBJECT, delete_subject, _DeleteOptions, list[int]),
    Operation(
        "getVersionByMetadata", "GET", f"{_SUBJECT}/metadata", get_by_metadata, _MetadataOptions, ConfluentSchema
    ),
    Operation("listVersions", "GET", f"{_SUBJECT}/versions", list_versions, _ListOptions, list[int]),
    Operation(
        "registerSchema",
        "POST",
        f"{_SUBJECT}/versions",
        register,
        _RegisterOptions,
        ConfluentSchema,
        ConfluentNewSchema,
    ),
    Operation("getVersion", "GET", _VERSION, get_version, _SchemaOptions, ConfluentSchema),
    Operation("deleteVersion", "DELETE", _VERSION, delete_version, _DeleteOptions, int),
    Operation("getVersionText", "GET", f"{_VERSION}/schema", get_text, _SchemaOptions, bytes),
    Operation("listReferrers", "GET", f"{_VERSION}/referencedby", list_referrers, _ListOptions, list[int]),
    Operation(
        "checkCompatibility",
        "POST",
        f"/compatibility{_SUBJECT}/versions",
        check,
        _CheckOptions,
        ConfluentVerdict,
        ConfluentSchema,
    ),
    Operation(
        "checkCompatibilityWithVersion",
        "POST",
        f"/compatibility{_VERSION}",
        check,
        _CheckOptions,
        ConfluentVerdict,
        ConfluentSchema,
    ),
    *confluent_settings.OPERATIONS,
]

CONFLUENT = Api("confluent", MEDIA_TYPE, _OPERATIONS, lambda code, text: {"error_code": code, "message": text})
