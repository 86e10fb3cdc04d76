"""The OpenAPI 3.1 document, generated from the routing table, and its endpoint."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Any

import msgspec

from openmessaging.model.errors import CODES
from openmessaging.model.formats.cloud_event_http import BATCHED_TYPE, STRUCTURED_TYPE
from openmessaging.server.http.openapi.schemas import Schemas, query_parameters
from openmessaging.server.http.problem import PROBLEM, STATUS, Problem
from openmessaging.server.http.protocol.request import JSON, MSGPACK, Request, Response
from openmessaging.server.http.protocol.router import Route, Table
from openmessaging.server.http.protocol.streams import EVENT_STREAM

VERSION = "1"
_PREFIX = "/v1/"
_COMMON = (400, 401, 403, 408, 413, 431, 500, 503)
"""Statuses that any request may get."""
_UNLISTED_RESPONSES = (STRUCTURED_TYPE, BATCHED_TYPE)
"""Media types that only a description names. TypeScript's client would make every result a union with them."""
_PHRASES = {
    200: "Success",
    201: "Created",
    202: "Accepted",
    204: "Success",
    400: "Invalid request; see `detail`",
    401: "Missing or invalid credentials",
    403: "Permission denied",
    404: "Not found",
    406: "No acceptable response format",
    408: "The request timed out",
    409: "The resource already exists, or can no longer be changed",
    412: "The resource was modified concurrently",
    413: "The body is too large",
    415: "Unsupported content type or encoding",
    422: "The request is understood, but refused; see `detail`",
    431: "Headers or attributes are too large",
    500: "The server failed",
    502: "A service answered with an error",
    503: "Temporarily unavailable; try again",
    504: "No reply in time; the request may have taken effect",
}
_PATH_PARAMETERS = {
    "cluster": "The id of a Kafka cluster.",
    "group": "The name of the consumer group.",
    "guid": "The schema's globally unique id.",
    "id": "The schema's id in the registry.",
    "jobId": "The id that the job got when it was enqueued.",
    "messageId": "The id that the message got when it was sent.",
    "name": "The name of the pipeline.",
    "namespace": "The name of the namespace.",
    "queue": "The queue's name within `namespace`, or its full name, such as `shop://orders`.",
    "route": "The name of the route.",
    "schedule": "The name of the schedule.",
    "subject": "The name of the subject.",
    "topic": "The name of a Kafka topic.",
    "transactionId": "The id that the transaction got when it was prepared.",
    "version": "The number of a version, from 1, or `latest`.",
}
_ABOUT = (
    "Durable messaging over HTTP. Errors are problem details (RFC 9457) with the code of the OpenMessaging standard. "
    "Bodies are JSON, or MessagePack by content negotiation, and may be compressed with gzip or zstd. Durations are "
    "seconds, times are milliseconds since the epoch."
)


def document(routes: Iterable[Any]) -> dict[str, Any]:
    """Build the document for all routes under `/v1/` that are not hidden."""
    shown = [each for each in routes if isinstance(each, Route) and each.path.startswith(_PREFIX) and not each.hidden]
    schemas = Schemas(shown)
    paths: dict[str, Any] = {}
    for route in sorted(shown, key=lambda each: each.path):
        paths.setdefault(route.path.replace("...}", "}"), {})[route.method.lower()] = _operation(route, schemas)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "OpenMessaging",
            "version": VERSION,
            "description": _ABOUT,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "security": [{}, {"basic": []}, {"bearer": []}],
        "tags": [{"name": name} for name in dict.fromkeys(route.tag for route in shown if route.tag)],
        "paths": paths,
        "components": {
            "schemas": dict(sorted(schemas.components.items())),
            "responses": {str(status): _failure(_PHRASES[status], schemas) for status in (*_COMMON, 406, 415)},
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic"},
                "bearer": {"type": "http", "scheme": "bearer"},
            },
        },
    }


def document_text() -> str:
    """The document of the server's own routes, as `spec/openapi.json` has it."""
    from openmessaging.server.http.routes import all_routes

    return msgspec.json.format(msgspec.json.encode(document(all_routes())), indent=1).decode() + "\n"


async def show(request: Request) -> Response:
    """GET /v1/openapi.json"""
    body = await asyncio.to_thread(_encoded, request.app.table)
    return Response(200, [("content-type", JSON)], body)


@lru_cache(maxsize=1)
def _encoded(table: Table) -> bytes:
    return msgspec.json.encode(document(table.routes))


def _operation(route: Route, schemas: Schemas) -> dict[str, Any]:
    parameters = [_path_parameter(name) for name in re.findall(r"\{(\w+)", route.path)]
    if route.query is not None:
        parameters += query_parameters(route.query)
    for name, about in route.request_headers.items():
        parameters.append({"name": name, "in": "header", "description": about, "schema": {"type": "string"}})
    operation: dict[str, Any] = {
        "operationId": route.name,
        "summary": route.summary,
        "description": f"{route.summary}. {route.description}".rstrip(),
        "responses": _responses(route, schemas),
    }
    if route.tag:
        operation["tags"] = [route.tag]
    if parameters:
        operation["parameters"] = parameters
    if route.input is not None or route.media:
        types = {JSON: route.input, MSGPACK: route.input} if route.input is not None else {}
        content = {kind: {"schema": schemas.of(wanted)} for kind, wanted in {**types, **route.media}.items()}
        operation["requestBody"] = {"required": route.input_required, "content": content}
    return operation


def _path_parameter(name: str) -> dict[str, Any]:
    schema = {"type": "string", "minLength": 1}
    description = _PATH_PARAMETERS.get(name, "")
    return {"name": name, "in": "path", "required": True, "description": description, "schema": schema}


def _responses(route: Route, schemas: Schemas) -> dict[str, Any]:
    """Describe all responses of a route, by status."""
    success = _success(route, schemas)
    responses = {str(route.status): success, **_failures(route, schemas)}

    for status in route.other_statuses:
        content = {} if status == 204 else success
        responses[str(status)] = {**content, "description": _PHRASES[status]}
    return responses


def _success(route: Route, schemas: Schemas) -> dict[str, Any]:
    """Describe the usual response of a route: its body in each media type, and its headers."""
    done: dict[str, Any] = {"description": _PHRASES[route.status]}
    if route.answer is not None or route.answer_media:
        types = {JSON: route.answer, MSGPACK: route.answer} if route.answer is not None else {}
        done["content"] = {
            kind: {"schema": _response_schema(route, kind, wanted, schemas)}
            for kind, wanted in {**types, **route.answer_media}.items()
            if kind not in _UNLISTED_RESPONSES
        }

    if route.answer_headers:
        done["headers"] = {
            name: {"description": about, "schema": {"type": "string"}} for name, about in route.answer_headers.items()
        }
    return done


def _failures(route: Route, schemas: Schemas) -> dict[str, Any]:
    """Describe the error responses of a route, by status. Each names the error codes that lead to it."""
    reasons: dict[int, list[int]] = {status: [] for status in _COMMON}
    if route.input is not None or route.media:
        reasons[415] = []
    if route.answer is not None and not route.answer_media:
        reasons[406] = []
    for code in route.errors:
        reasons.setdefault(STATUS.get(code, code), []).append(code)

    responses: dict[str, Any] = {}
    for status in sorted(reasons):
        codes = [f"{code} {CODES[code]}" for code in reasons[status] if code in CODES]
        if codes or status not in (*_COMMON, 406, 415):
            responses[str(status)] = _failure(", ".join(codes) or _PHRASES[status], schemas)
        else:
            responses[str(status)] = {"$ref": f"#/components/responses/{status}"}
    return responses


def _response_schema(route: Route, media_type: str, body_type: Any, schemas: Schemas) -> dict[str, Any]:
    if media_type == EVENT_STREAM:
        return _event(body_type, schemas)
    if media_type == "text/plain":
        return schemas.of(str)
    if isinstance(body_type, tuple):
        return schemas.merged(f"{route.name[0].upper()}{route.name[1:]}Response", body_type)
    return schemas.of(body_type)


def _event(wanted: Any, schemas: Schemas) -> dict[str, Any]:
    """The schema of one server-sent event, whose data is any text, or the JSON of a type."""
    properties: dict[str, Any] = {
        "event": {"type": "string", "description": "The kind of event."},
        "id": {"type": "string", "description": "The event's id, if it has one."},
        "data": {"type": "string", "description": "The content of the event, as JSON text."},
    }
    if wanted is not str:
        properties["data"] |= {"contentMediaType": JSON, "contentSchema": schemas.of(wanted)}
    return {"title": "ServerSentEvent", "type": "object", "properties": properties, "required": ["data"]}


def _failure(about: str, schemas: Schemas) -> dict[str, Any]:
    return {"description": about, "content": {PROBLEM: {"schema": schemas.of(Problem)}}}


ROUTES: list[Route] = [
    Route(
        method="GET", path="/v1/openapi.json", handler=show, summary="This document", public=True, hidden=True,
        any_node=True,
    )
]  # fmt: skip
