"""The REST API of Confluent's Schema Registry. Unknown query parameters, such as `normalize`, are ignored."""

from __future__ import annotations

from typing import Annotated, TypeVar

import msgspec
from msgspec import Meta

from openmessaging.schemas import rules
from openmessaging.schemas.confluent import MEDIA_TYPE, ConfluentConfig, ConfluentSchema, ConfluentVerdict
from openmessaging.schemas.definition import Definition
from openmessaging.schemas.errors import ErrorCode, refusal
from openmessaging.schemas.formats import FORMATS
from openmessaging.schemas.names import canonical
from openmessaging.schemas.state import GLOBAL, State, Version
from openmessaging.server.http.request import Request, Response
from openmessaging.server.http.schemas.api import Api, Operation, id_in, version_in
from openmessaging.server.http.schemas.rights import require, visible, visible_uses
from openmessaging.serving.security import Action

T = TypeVar("T")
Deleted = Annotated[bool, Meta(description="Include what is soft-deleted.")]


class _NoOptions(msgspec.Struct):
    pass


class _SchemaOptions(msgspec.Struct):
    deleted: Deleted = False
    format: Annotated[str, Meta(description="`serialized`: Protobuf as a FileDescriptorProto in base64.")] = ""


class _MetadataOptions(_SchemaOptions):
    key: str = ""
    value: str = ""


class _ListOptions(msgspec.Struct, rename={"only": "deletedOnly", "prefix": "subjectPrefix", "latest": "latestOnly"}):
    deleted: Deleted = False
    only: bool = False
    deleted_only: Annotated[bool, Meta(description="The Python client's spelling of deletedOnly.")] = False
    prefix: str = ""
    latest: bool = False
    offset: Annotated[int, Meta(ge=0)] = 0
    limit: Annotated[int, Meta(description="Negative: no limit.")] = -1

    def shows(self, deleted: bool) -> bool:
        return deleted if self.only or self.deleted_only else self.deleted or not deleted


class _DeleteOptions(msgspec.Struct):
    permanent: Annotated[bool, Meta(description="Remove what was soft-deleted before.")] = False


class _CheckOptions(msgspec.Struct):
    verbose: Annotated[bool, Meta(description="Name the path and rule of each incompatibility.")] = False


class _ModeOptions(msgspec.Struct):
    force: Annotated[bool, Meta(description="Allow IMPORT although there are schemas.")] = False


class ConfluentNewConfig(msgspec.Struct, rename="camel", omit_defaults=True, forbid_unknown_fields=True):
    """A compatibility mode, under either name. Confluent's other settings are not supported."""

    compatibility: str | None = None
    compatibility_level: str | None = None


class ConfluentMode(msgspec.Struct):
    """READWRITE, READONLY, READONLY_OVERRIDE or IMPORT."""

    mode: str


class ConfluentUse(msgspec.Struct):
    """A version that has a schema."""

    subject: str
    version: int


def _subject(request: Request, action: Action = Action.LOOK) -> str:
    """The authorized subject of the path; `GLOBAL` if it has none."""
    return require(request, action, canonical(request.params["subject"]) if "subject" in request.params else GLOBAL)


def _definition(request: Request) -> Definition:
    definition: Definition = request.input.definition
    for reference in definition.references:
        require(request, Action.LOOK, canonical(reference.subject))
    return definition


def _page(request: Request, items: list[T]) -> list[T]:
    options: _ListOptions = request.query
    return items[options.offset :][: options.limit if options.limit >= 0 else None]


async def _view(request: Request, state: State, name: str, version: Version) -> ConfluentSchema:
    entry = state.entries[version.id]
    view = ConfluentSchema.of(entry.definition, subject=name, version=version.number, id=entry.id, guid=entry.guid)
    if getattr(request.query, "format", "") == "serialized" and entry.definition.format == "PROTOBUF":
        view.schema = await request.app.schemas.compute(lambda: rules.parse(state, entry.definition).serialized)
    return view


async def get_schema(request: Request) -> ConfluentSchema:
    """Get a schema by its identifier."""
    state = await request.app.schemas.read()
    wanted = request.params["guid"].lower() if "guid" in request.params else id_in(request)
    view = await _view(request, state, *visible_uses(request, state, wanted)[0])
    return msgspec.structs.replace(view, subject=None, version=None)


async def get_version(request: Request) -> ConfluentSchema:
    """Get a version of a subject, or `latest`."""
    name, state = _subject(request), await request.app.schemas.read()
    return await _view(request, state, name, state.version(name, version_in(request), request.query.deleted))


async def get_text(request: Request) -> Response:
    """Get only the text of a schema."""
    view = await (get_schema if "id" in request.params else get_version)(request)
    headers = [("content-type", "text/plain; charset=utf-8"), ("x-content-type-options", "nosniff"), ("vary", "accept")]
    return Response(200, headers, view.schema.encode())


async def get_by_metadata(request: Request) -> ConfluentSchema:
    """Get the latest version whose metadata has a property."""
    name, state, options = _subject(request), await request.app.schemas.read(), request.query
    for version in reversed(state.subject(name, options.deleted).versions.values()):
        properties = (state.entries[version.id].definition.metadata or {}).get("properties")
        matches = isinstance(properties, dict) and properties.get(options.key) == options.value
        if matches and (options.deleted or not version.deleted):
            return await _view(request, state, name, version)
    raise refusal(ErrorCode.NO_SCHEMA, f"no version of {name} has the metadata {options.key}={options.value}")


async def lookup(request: Request) -> ConfluentSchema:
    """Find the version of a subject that has a schema."""
    name, state = _subject(request), await request.app.schemas.read()
    found = await request.app.schemas.compute(rules.lookup, state, name, _definition(request), request.query.deleted)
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
    prefix = request.query.prefix.removeprefix(":*:")  # Confluent's wildcard for all contexts
    return [name for name in state.names(deleted=True) if name.startswith(prefix) and visible(request, name)]


async def list_versions(request: Request) -> list[int]:
    """List the versions of a subject."""
    name, state = _subject(request), await request.app.schemas.read()
    versions = state.subject(name, request.query.shows(deleted=True)).versions.values()
    return _page(request, [version.number for version in versions if request.query.shows(version.deleted)])


async def _uses(request: Request) -> list[ConfluentUse]:
    uses = visible_uses(request, await request.app.schemas.read(), id_in(request))
    return [ConfluentUse(name, version.number) for name, version in uses if request.query.shows(version.deleted)]


async def list_versions_of_schema(request: Request) -> list[ConfluentUse]:
    """List the versions that have a schema."""
    return _page(request, await _uses(request))


async def list_subjects_of_schema(request: Request) -> list[str]:
    """List the subjects that have a schema."""
    return _page(request, sorted({use.subject for use in await _uses(request)}))


async def list_referrers(request: Request) -> list[int]:
    """List the ids of the schemas that refer to a version."""
    name, state = _subject(request), await request.app.schemas.read()
    found = state.referrers(name, state.version(name, version_in(request), deleted=True).number)
    return _page(request, sorted({version.id for _, version in found if request.query.shows(version.deleted)}))


async def list_formats(_: Request) -> list[str]:
    """List the schema formats."""
    return list(FORMATS)


async def list_contexts(_: Request) -> list[str]:
    """List the contexts; there is only the default one."""
    return ["."]


async def register(request: Request) -> ConfluentSchema:
    """Register a schema under a subject."""
    name, definition, log = _subject(request, Action.SEND), _definition(request), request.app.schemas
    schema_id, number = (max(each or 0, 0) for each in (request.input.id, request.input.version))
    if schema_id:
        require(request, Action.MANAGE, GLOBAL)  # all subjects share the ids
        state, version = await log.write(
            lambda now: rules.import_version(now, name, definition, schema_id, number or None)
        )
    else:
        state, version = await log.write(lambda now: rules.register(now, name, definition))
    # Confluent's Python client caches the text of this answer, and can parse Protobuf only in the form that it sent.
    return msgspec.structs.replace(await _view(request, state, name, version), schema=definition.text)


async def check(request: Request) -> ConfluentVerdict:
    """Test a schema's compatibility."""
    name, state = _subject(request), await request.app.schemas.read()
    against = None
    if "version" in request.params and ((number := version_in(request)) or state.get(name).live):
        against = state.version(name, number)
    found = await request.app.schemas.compute(rules.check, state, name, _definition(request), against)
    return ConfluentVerdict(not found, [str(each) for each in found] if request.query.verbose else None)


async def delete_subject(request: Request) -> list[int]:
    """Delete a subject."""
    name, permanent = _subject(request, Action.MANAGE), request.query.permanent
    return (await request.app.schemas.write(lambda state: rules.delete_subject(state, name, permanent)))[1]


async def delete_version(request: Request) -> int:
    """Delete a version."""
    name, number, permanent = _subject(request, Action.MANAGE), version_in(request), request.query.permanent
    return (await request.app.schemas.write(lambda state: rules.delete_version(state, name, number, permanent)))[1]


async def get_config(request: Request) -> ConfluentConfig:
    """Get the compatibility mode that applies."""
    return ConfluentConfig((await request.app.schemas.read()).compatibility(_subject(request)))


async def put_config(request: Request) -> ConfluentNewConfig:
    """Set the compatibility mode."""
    name = _subject(request, Action.MANAGE)
    mode = (request.input.compatibility or request.input.compatibility_level or "").upper()
    await request.app.schemas.write(lambda state: (rules.configure(state, name, mode), None))
    return ConfluentNewConfig(mode)


async def delete_config(request: Request) -> ConfluentConfig:
    """Return to the default compatibility mode, and get the previous one."""
    name = _subject(request, Action.MANAGE)
    _, old = await request.app.schemas.write(lambda now: (rules.configure(now, name, None), now.compatibility(name)))
    return ConfluentConfig(old)


async def get_mode(request: Request) -> ConfluentMode:
    """Get the access mode that applies."""
    return ConfluentMode((await request.app.schemas.read()).mode(_subject(request)))


async def put_mode(request: Request) -> ConfluentMode:
    """Set the access mode."""
    name, mode = _subject(request, Action.MANAGE), request.input.mode.upper()
    await request.app.schemas.write(lambda state: (rules.set_mode(state, name, mode, request.query.force), None))
    return ConfluentMode(mode)


async def delete_mode(request: Request) -> ConfluentMode:
    """Return to the default access mode, and get the previous one."""
    name = _subject(request, Action.MANAGE)
    _, old = await request.app.schemas.write(lambda state: (rules.set_mode(state, name, None), state.mode(name)))
    return ConfluentMode(old)


_SUBJECT = "/subjects/{subject}"
_VERSION = _SUBJECT + "/versions/{version}"
_OPERATIONS = [
    Operation("GET", "/contexts", list_contexts, _NoOptions, list[str]),
    Operation("GET", "/schemas", list_schemas, _ListOptions, list[ConfluentSchema]),
    Operation("GET", "/schemas/types", list_formats, _NoOptions, list[str]),
    Operation("GET", "/schemas/guids/{guid}", get_schema, _SchemaOptions, ConfluentSchema),
    Operation("GET", "/schemas/ids/{id}", get_schema, _SchemaOptions, ConfluentSchema),
    Operation("GET", "/schemas/ids/{id}/schema", get_text, _SchemaOptions, bytes),
    Operation("GET", "/schemas/ids/{id}/subjects", list_subjects_of_schema, _ListOptions, list[str]),
    Operation("GET", "/schemas/ids/{id}/versions", list_versions_of_schema, _ListOptions, list[ConfluentUse]),
    Operation("GET", "/subjects", list_subjects, _ListOptions, list[str]),
    Operation("POST", _SUBJECT, lookup, _SchemaOptions, ConfluentSchema, ConfluentSchema),
    Operation("DELETE", _SUBJECT, delete_subject, _DeleteOptions, list[int]),
    Operation("GET", f"{_SUBJECT}/metadata", get_by_metadata, _MetadataOptions, ConfluentSchema),
    Operation("GET", f"{_SUBJECT}/versions", list_versions, _ListOptions, list[int]),
    Operation("POST", f"{_SUBJECT}/versions", register, _NoOptions, ConfluentSchema, ConfluentSchema),
    Operation("GET", _VERSION, get_version, _SchemaOptions, ConfluentSchema),
    Operation("DELETE", _VERSION, delete_version, _DeleteOptions, int),
    Operation("GET", f"{_VERSION}/schema", get_text, _SchemaOptions, bytes),
    Operation("GET", f"{_VERSION}/referencedby", list_referrers, _ListOptions, list[int]),
    Operation("POST", f"/compatibility{_SUBJECT}/versions", check, _CheckOptions, ConfluentVerdict, ConfluentSchema),
    Operation("POST", f"/compatibility{_VERSION}", check, _CheckOptions, ConfluentVerdict, ConfluentSchema),
]
for _scope in ("", "/{subject}"):
    _OPERATIONS += [
        Operation("GET", f"/config{_scope}", get_config, _NoOptions, ConfluentConfig),
        Operation("PUT", f"/config{_scope}", put_config, _NoOptions, ConfluentNewConfig, ConfluentNewConfig),
        Operation("DELETE", f"/config{_scope}", delete_config, _NoOptions, ConfluentConfig),
        Operation("GET", f"/mode{_scope}", get_mode, _NoOptions, ConfluentMode),
        Operation("PUT", f"/mode{_scope}", put_mode, _ModeOptions, ConfluentMode, ConfluentMode),
        Operation("DELETE", f"/mode{_scope}", delete_mode, _NoOptions, ConfluentMode),
    ]

CONFLUENT = Api("confluent", MEDIA_TYPE, _OPERATIONS, lambda code, text: {"error_code": code, "message": text})
