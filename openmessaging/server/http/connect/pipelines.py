"""Endpoints for pipelines: apply, validate, status, pause, resume, restart, offsets, delete."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from openmessaging.model.errors import bad_argument
from openmessaging.server.http.connect import views
from openmessaging.server.http.connect.cluster import as_admin, as_viewer
from openmessaging.server.http.protocol.request import Request, Response, respond
from openmessaging.server.http.protocol.router import Route, tagged

PIPELINE = "/v1/connect/pipelines/{name}"


async def list_pipelines(request: Request) -> views.PipelineList:
    """GET /v1/connect/pipelines"""
    client = await as_viewer(request)
    return _as({"pipelines": await client.pipelines()}, views.PipelineList)


async def list_workers(request: Request) -> views.WorkerList:
    """GET /v1/connect/workers"""
    client = await as_viewer(request)
    return _as({"workers": await client.workers()}, views.WorkerList)


async def list_plugins(request: Request) -> dict[str, list[str]]:
    """GET /v1/connect/plugins"""
    await as_viewer(request)
    from openmessaging.server.http.connect import definitions

    return await asyncio.to_thread(definitions.types)


async def validate(request: Request) -> views.PipelineValidation:
    """POST /v1/connect/validate"""
    await as_admin(request)
    from openmessaging.server.http.connect import definitions

    _, faults, unchecked = await asyncio.to_thread(definitions.check, {"name": "unnamed", **request.input})
    return views.PipelineValidation(not faults, _as(faults, list[views.PipelineFault]), unchecked)


async def apply(request: Request) -> Response:
    """PUT /v1/connect/pipelines/{name}"""
    client, name = await as_admin(request), request.params["name"]
    from openmessaging.server.http.connect import definitions

    if request.input.setdefault("name", name) != name:
        raise bad_argument(
            "the name in the body differs from the name in the path", next_step="Leave it out", field="name"
        )
    pipeline, faults, _ = await asyncio.to_thread(definitions.check, request.input)
    if faults:
        raise bad_argument("\n".join(map(str, faults)), field="body")
    replaced = await client.apply(pipeline)
    return respond(request, await asyncio.to_thread(definitions.shown, pipeline), 201 if replaced is None else 200)


async def definition(request: Request) -> dict[str, Any]:
    """GET /v1/connect/pipelines/{name}"""
    client = await as_admin(request)
    from openmessaging.server.http.connect import definitions

    return await asyncio.to_thread(definitions.shown, await client.get(request.params["name"]))


async def delete(request: Request) -> None:
    """DELETE /v1/connect/pipelines/{name}"""
    client = await as_admin(request)
    await client.delete(request.params["name"])


async def status(request: Request) -> views.PipelineView:
    """GET /v1/connect/pipelines/{name}/status"""
    client = await as_viewer(request)
    return _as(await client.status(request.params["name"]), views.PipelineView)


async def pause(request: Request) -> Response:
    """PUT /v1/connect/pipelines/{name}/pause"""
    client = await as_admin(request)
    await client.pause(request.params["name"])
    return Response(202)


async def resume(request: Request) -> Response:
    """PUT /v1/connect/pipelines/{name}/resume"""
    client = await as_admin(request)
    await client.resume(request.params["name"])
    return Response(202)


async def restart(request: Request) -> views.RestartedTasks:
    """POST /v1/connect/pipelines/{name}/restart"""
    client, query = await as_admin(request), request.query
    return views.RestartedTasks(await client.restart(request.params["name"], query.task, only_failed=query.only_failed))


async def offsets(request: Request) -> views.PipelineOffsets:
    """GET /v1/connect/pipelines/{name}/offsets"""
    client = await as_admin(request)
    return _as(await client.offsets(request.params["name"]), views.PipelineOffsets)


async def set_offsets(request: Request) -> None:
    """PATCH /v1/connect/pipelines/{name}/offsets"""
    client = await as_admin(request)
    from openmessaging.connectors.worker import Offsets

    await client.set_offsets(request.params["name"], _as(request.input, Offsets))


async def reset_offsets(request: Request) -> None:
    """DELETE /v1/connect/pipelines/{name}/offsets"""
    client = await as_admin(request)
    await client.reset_offsets(request.params["name"], request.query.only)


def _as[T](value: object, kind: type[T]) -> T:
    return msgspec.convert(value, kind, from_attributes=True)


ROUTES: list[Route] = tagged(
    "connect",
    Route(
        name="listPipelines", method="GET", path="/v1/connect/pipelines", handler=list_pipelines,
        answer=views.PipelineList,
        summary="List the pipelines with their status",
    ),
    Route(
        name="listPipelineWorkers", method="GET", path="/v1/connect/workers", handler=list_workers,
        answer=views.WorkerList,
        summary="List the workers",
    ),
    Route(
        name="listPlugins", method="GET", path="/v1/connect/plugins", handler=list_plugins, answer=views.PluginList,
        summary="List the types of sources, transforms, sinks and converters",
    ),
    Route(
        name="validatePipeline", method="POST", path="/v1/connect/validate", handler=validate,
        input=views.PipelineDefinition, input_as_dict=True, answer=views.PipelineValidation,
        summary="Find the faults of a definition",
    ),
    Route(
        name="applyPipeline", method="PUT", path=PIPELINE, handler=apply, input=views.PipelineDefinition,
        input_as_dict=True, answer=views.PipelineDefinition, other_statuses=(201,), errors=(409,),
        summary="Create or replace a pipeline",
        description="Workers run the code and read the files that it names, so this needs `admin *`.",
    ),
    Route(
        name="getPipeline", method="GET", path=PIPELINE, handler=definition, answer=views.PipelineDefinition,
        errors=(1404,),
        summary="Show a pipeline's definition, with its references unresolved",
    ),
    Route(
        name="deletePipeline", method="DELETE", path=PIPELINE, handler=delete, status=204, errors=(1404,),
        summary="Delete a pipeline; its queues and offsets stay",
    ),
    Route(
        name="getPipelineStatus", method="GET", path=f"{PIPELINE}/status", handler=status, answer=views.PipelineView,
        errors=(1404,),
        summary="Show the status of a pipeline and its tasks",
    ),
    Route(
        name="pausePipeline", method="PUT", path=f"{PIPELINE}/pause", handler=pause, status=202, errors=(1404,),
        summary="Pause a pipeline",
    ),
    Route(
        name="resumePipeline", method="PUT", path=f"{PIPELINE}/resume", handler=resume, status=202, errors=(1404,),
        summary="Resume a pipeline",
    ),
    Route(
        name="restartPipeline", method="POST", path=f"{PIPELINE}/restart", handler=restart, query=views.RestartQuery,
        answer=views.RestartedTasks, status=202, errors=(1404,),
        summary="Restart tasks of a pipeline",
    ),
    Route(
        name="getPipelineOffsets", method="GET", path=f"{PIPELINE}/offsets", handler=offsets,
        answer=views.PipelineOffsets, errors=(1404,),
        summary="Show a pipeline's offsets",
    ),
    Route(
        name="setPipelineOffsets", method="PATCH", path=f"{PIPELINE}/offsets", handler=set_offsets,
        input=views.PipelineOffsets, status=204, errors=(1404, 409),
        summary="Set offsets of a paused pipeline",
    ),
    Route(
        name="resetPipelineOffsets", method="DELETE", path=f"{PIPELINE}/offsets", handler=reset_offsets,
        query=views.OffsetResetQuery, status=204, errors=(1404, 409),
        summary="Reset the offsets of a paused pipeline",
    ),
)  # fmt: skip
