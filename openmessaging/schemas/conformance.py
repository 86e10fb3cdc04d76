"""Tests a registry's REST API against OpenSchema 1.0.0-preview.

Each case works on a subject with a random name, which it deletes afterwards. The codes 50001 and 50002 are not tested,
because a client cannot cause them.
"""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Literal

import msgspec

from openmessaging.schemas.endpoint import Endpoint

MEDIA_TYPE = "application/vnd.openschema.v1+json"


class Outcome(msgspec.Struct):
    """The result of one case."""

    case: str
    result: Literal["passed", "failed", "skipped"]
    detail: str = ""


class _Deviation(Exception):
    pass


class _Skipped(Exception):
    pass


class _Probe:
    """The requests of one case. In a path, `{s}` stands for its subject."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.endpoint = endpoint
        self.subject = f"conformance-{uuid.uuid4().hex}"
        self.scopes = {""}
        """The queries with which the subject was created."""

    async def ask(self, line: str, body: object = None, *, anonymous: bool = False, **expected: Any) -> dict[str, Any]:
        """Send `METHOD path`, and require the expected fields in the answer. An `errorCode` implies its status."""
        method, path = line.replace("{s}", self.subject).split()
        status, media_type, document = await self.endpoint.request(method, path, body, anonymous=anonymous)
        wanted = expected.get("errorCode", 20000) // 100
        if wanted != 200:
            expected["errorMessage"] = str
        if status != wanted or not _matches(document, expected):
            raise _Deviation(f"{line}: expected {wanted} {expected}, got {status} {document!r:.300}")
        if media_type != MEDIA_TYPE and wanted == 200:
            raise _Deviation(f"{line}: expected the media type {MEDIA_TYPE}, got {media_type}")
        return dict(document)

    async def create(self, tenant: str = "default", namespace: str = "default", **fields: Any) -> str:
        """Create or change the subject; return the query of its tenant and namespace."""
        query = f"?tenant={tenant}&namespace={namespace}"
        self.scopes.add(query)
        body = {"tenant": tenant, "namespace": namespace, "subject": self.subject, "status": "released", **fields}
        await self.ask("POST /subjects/{s}/" + query, body | {"format": fields.get("format", "AVRO")}, **body)
        return query

    def avro(self, fields: str) -> dict[str, Any]:
        """A schema record with the named fields, such as `a b?`, where `?` gives a default. No other case has it."""
        made = [{"name": each[0], "type": "int"} | ({"default": 0} if "?" in each else {}) for each in fields.split()]
        return {"schemaDefinition": {"type": "record", "name": self.subject.replace("-", "_"), "fields": made}}

    async def history(self, *versions: str, **fields: Any) -> list[str]:
        """Create the subject with some versions; return their ids."""
        await self.create(**fields)
        return [(await self.ask(_REGISTER, self.avro(each), id=str))["id"] for each in versions]


def _matches(found: Any, expected: Any) -> bool:
    if isinstance(expected, dict):
        return isinstance(found, dict) and all(key in found and _matches(found[key], expected[key]) for key in expected)
    return isinstance(found, expected) if isinstance(expected, type) else bool(found == expected)


_REGISTER = "POST /subjects/{s}/versions"
_CHECK = "POST /compatibility/subjects/{s}/versions/"


async def _subject(probe: _Probe) -> None:
    fields: dict[str, Any] = {"app": "shop", "description": "Orders", "coordinate": "a:b:1", "compatibility": "FULL"}
    await probe.history("a", **fields)
    await probe.create(**fields, status="deprecated")
    times: dict[str, Any] = {"createdTime": object, "lastModifiedTime": object}
    if "schema" in await probe.ask("GET /subjects/{s}", subject=probe.subject, status="deprecated", **fields, **times):
        raise _Deviation("GET /subjects/{s}: the answer includes a schema")
    if probe.subject not in (await probe.ask("GET /subjects", name=list))["name"]:
        raise _Deviation("GET /subjects: a new subject is not listed")


async def _scopes(probe: _Probe) -> None:
    await probe.ask(_REGISTER + await probe.create("conformance", "one"), probe.avro("a"))
    for tenant, namespace in (("conformance", "two"), ("default", "one")):
        await probe.ask(f"GET /subjects/{{s}}?tenant={tenant}&namespace={namespace}", errorCode=40401)
        query = await probe.create(tenant, namespace)
        await probe.ask(_REGISTER + query, probe.avro("b"))
        await probe.ask("GET /subjects/{s}/versions" + query, version=[1])


async def _schema_by_id(probe: _Probe) -> None:
    await probe.create()
    record = probe.avro("a")
    record.update(name="order", comment="The first", serialization="AVRO", validator="v")
    made = (await probe.ask(_REGISTER, record, id=str))["id"]
    await probe.ask(f"GET /schemas/{made}", id=made, version=1, **record)
    await probe.ask(f"GET /schemas/{made}/subject", subject=probe.subject, version=1)


async def _versions(probe: _Probe) -> None:
    first, second = await probe.history("a", "a b?")
    if first == second:
        raise _Deviation(f"{_REGISTER}: two definitions have the same id")
    await probe.ask("GET /subjects/{s}/versions", version=[1, 2])
    for version, schema in (("1", {"id": first, "version": 1}), ("latest", {"id": second, "version": 2})):
        line = f"GET /subjects/{{s}}/versions/{version}/schema"
        await probe.ask(line, subject=probe.subject, format="AVRO", schema=schema)


async def _same_definition(probe: _Probe) -> None:
    first, _ = await probe.history("a", "a b?")
    await probe.ask(_REGISTER, probe.avro("a"), id=first)
    await probe.ask("GET /subjects/{s}/versions", version=[1, 2])


async def _delete(probe: _Probe) -> None:
    await probe.history("a", "a b?", "a c?")
    await probe.ask("DELETE /subjects/{s}/versions/2", version=2)
    await probe.ask("GET /subjects/{s}/versions/2/schema", errorCode=40402)
    await probe.ask("DELETE /subjects/{s}", version=[1, 3])
    await probe.ask("GET /subjects/{s}", errorCode=40401)
    await probe.ask("DELETE /subjects/{s}", errorCode=40401)


async def _config(probe: _Probe) -> None:
    await probe.create()
    await probe.ask("GET /config/{s}", compatibility="BACKWARD")
    for mode in _ALLOWED:
        await probe.ask("PUT /config/{s}", {"compatibility": mode}, compatibility=mode)
        await probe.ask("GET /config/{s}", compatibility=mode)


async def _check(probe: _Probe) -> None:
    await probe.history("a", "a b?", compatibility="BACKWARD")
    await probe.ask(_CHECK + "latest", {"schema": probe.avro("a b")}, isCompatible=True)
    await probe.ask(_CHECK + "1", {"schema": probe.avro("a b")}, isCompatible=False)
    await probe.ask("GET /subjects/{s}/versions", version=[1, 2])


_HISTORY = ("a b", "a b? c?")
_CHANGES = {
    "add-optional": "a b? c? d?",
    "add-required": "a b? c? d",
    "drop-required": "b? c?",
    "require-newer": "a b? c",  # reads version 2, but not version 1
    "drop-older": "a c?",  # is read by version 2, but not by version 1
}
_ALLOWED = {
    "BACKWARD": {"add-optional", "drop-required", "require-newer", "drop-older"},
    "BACKWARD_TRANSITIVE": {"add-optional", "drop-required", "drop-older"},
    "FORWARD": {"add-optional", "add-required", "require-newer", "drop-older"},
    "FORWARD_TRANSITIVE": {"add-optional", "add-required", "require-newer"},
    "FULL": {"add-optional", "require-newer", "drop-older"},
    "FULL_TRANSITIVE": {"add-optional"},
    "NONE": set(_CHANGES),
}


async def _mode(mode: str, change: str, probe: _Probe) -> None:
    await probe.history(*_HISTORY, compatibility=mode)
    if change in _ALLOWED[mode]:
        await probe.ask(_REGISTER, probe.avro(_CHANGES[change]), id=str)
    else:
        await probe.ask(_REGISTER, probe.avro(_CHANGES[change]), errorCode=40901)
        await probe.ask("GET /subjects/{s}/versions", version=[1, 2])


_FORMATS: dict[str, list[Any]] = {
    "JSON": [{"type": "integer"}, {"type": "string"}],
    "PB": [f'syntax = "proto3"; message M {{ {kind} a = 1; }}' for kind in ("int32", "string")],
    **{name: [{"kind": name}] for name in ("NONE", "USER-DEFINED", "Int", "Long", "String", "Map")},
}
"""A definition in each format, and an incompatible one where the format has rules."""


async def _format(format: str, probe: _Probe) -> None:
    first, *incompatible = ({"schemaDefinition": each} for each in _FORMATS[format])
    await probe.create(format=format, compatibility="BACKWARD")
    await probe.ask(_REGISTER, first, id=str)
    await probe.ask("GET /subjects/{s}/versions/1/schema", format=format, schema=first)
    for each in incompatible:
        await probe.ask(_REGISTER, each, errorCode=40901)


async def _unauthorized(probe: _Probe) -> None:
    if not probe.endpoint.authorization:
        raise _Skipped("no credentials were given, so the registry is taken to be open")
    await probe.ask("GET /subjects", anonymous=True, errorCode=40101)
    await probe.ask(_REGISTER, probe.avro("a"), anonymous=True, errorCode=40101)


async def _no_subject(probe: _Probe) -> None:
    for line in (
        *("GET /schemas/2000000000", "GET /schemas/2000000000/subject", "GET /config/{s}", "GET /subjects/{s}"),
        *("GET /subjects/{s}/versions", "GET /subjects/{s}/versions/1/schema"),
        *("DELETE /subjects/{s}", "DELETE /subjects/{s}/versions/1"),
    ):
        await probe.ask(line, errorCode=40401)
    await probe.ask(_CHECK + "1", {"schema": probe.avro("a")}, errorCode=40401)
    await probe.ask("PUT /config/{s}", {"compatibility": "FULL"}, errorCode=40401)


async def _no_version(probe: _Probe) -> None:
    await probe.history("a")
    await probe.ask("GET /subjects/{s}/versions/2/schema", errorCode=40402)
    await probe.ask("DELETE /subjects/{s}/versions/2", errorCode=40402)
    await probe.ask(_CHECK + "2", {"schema": probe.avro("a")}, errorCode=40402)


async def _bad_format(probe: _Probe) -> None:
    await probe.history("a")
    broken = {"schemaDefinition": {"type": "no-such-type"}}
    await probe.ask(_REGISTER, broken, errorCode=42201)
    await probe.ask(_CHECK + "1", {"schema": broken}, errorCode=42201)
    await probe.ask("POST /subjects/{s}/", ["not a subject"], errorCode=42201)
    await probe.ask("PUT /config/{s}", {"compatibility": "SIDEWAYS"}, errorCode=42201)


async def _bad_version(probe: _Probe) -> None:
    await probe.history("a")
    await probe.ask(_CHECK + "first", {"schema": probe.avro("a")}, errorCode=42202)


CASES: dict[str, Callable[[_Probe], Awaitable[None]]] = {
    "subject.create-and-change": _subject,
    "subject.tenants-and-namespaces": _scopes,
    "subject.delete": _delete,
    "schema.by-id": _schema_by_id,
    "schema.versions": _versions,
    "schema.same-definition": _same_definition,
    "compatibility.config": _config,
    "compatibility.check": _check,
    **{f"mode.{mode}.{change}": partial(_mode, mode, change) for mode in _ALLOWED for change in _CHANGES},
    **{f"format.{format}": partial(_format, format) for format in _FORMATS},
    "error.40101": _unauthorized,
    "error.40401": _no_subject,
    "error.40402": _no_version,
    "error.42201": _bad_format,
    "error.42202": _bad_version,
}


async def run(url: str, attributes: Mapping[str, Any] | None = None) -> list[Outcome]:
    """Run all cases against an HTTP URL. Raises OMSRuntimeException if it cannot be reached."""
    endpoint = Endpoint(url, attributes or {}, MEDIA_TYPE)
    outcomes = []
    for name, case in CASES.items():
        probe = _Probe(endpoint)
        try:
            await case(probe)
            outcomes.append(Outcome(name, "passed"))
        except _Deviation as deviation:
            outcomes.append(Outcome(name, "failed", str(deviation)))
        except _Skipped as reason:
            outcomes.append(Outcome(name, "skipped", str(reason)))
        for query in probe.scopes:
            await endpoint.request("DELETE", f"/subjects/{probe.subject}{query}")
    return outcomes
