"""The paths of Kafka Connect, RocketMQ Connect and the OMS connect runtime, as aliases of the endpoints of pipelines.

A connector there is a pipeline here. A path that Kafka Connect has answers in its shape, and one that only the others
have in RocketMQ Connect's `{status, body}`. What they change with GET takes POST or PUT.
"""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from openmessaging.model.errors import Code, error
from openmessaging.server.http.connect import monitoring, pipelines, views
from openmessaging.server.http.connect.cluster import as_admin
from openmessaging.server.http.problem import HttpError
from openmessaging.server.http.protocol.request import Request, Response, respond
from openmessaging.server.http.protocol.router import Handler, Route

CONNECTOR = "/connectors/{name}"


class _NewConnector(msgspec.Struct, forbid_unknown_fields=True):
    name: str
    config: dict[str, Any]


class _ListQuery(msgspec.Struct, forbid_unknown_fields=True):
    expand: Literal["status"] | None = None


class _ConfigQuery(msgspec.Struct, forbid_unknown_fields=True):
    config: str | None = None


class _RestartQuery(views.RestartQuery):
    include_tasks: bool = True
    """Without effect: a pipeline consists only of tasks."""


async def _names(request: Request) -> list[str]:
    return [each.name for each in (await pipelines.list_pipelines(request)).pipelines]


async def _statuses(request: Request) -> dict[str, Any]:
    return {each.name: {"status": _status_of(each)} for each in (await pipelines.list_pipelines(request)).pipelines}


async def _list(request: Request) -> object:
    return await (_statuses(request) if request.query.expand else _names(request))


async def _status(request: Request) -> dict[str, Any]:
    return _status_of(await pipelines.status(request))


def _status_of(pipeline: views.PipelineView) -> dict[str, Any]:
    tasks = [
        {"id": number, "name": task.id, "state": _state(task.state), "worker_id": task.worker}
        | ({"trace": task.error} if task.error else {})
        for number, task in enumerate(pipeline.tasks)
    ]
    worker = next((task.worker for task in pipeline.tasks if task.worker), None)
    return {
        "name": pipeline.name,
        "type": "source" if any(task.kind == "source" for task in pipeline.tasks) else "sink",
        "connector": {"state": _state(pipeline.state), "worker_id": worker},
        "tasks": tasks,
    }


def _state(state: str) -> str:
    return "RUNNING" if state in ("RETRYING", "FINISHED") else state


async def _tasks(request: Request) -> list[dict[str, Any]]:
    pipeline = await pipelines.status(request)
    return [{"id": {"connector": pipeline.name, "task": number}, "config": {}} for number in range(len(pipeline.tasks))]


async def _task(request: Request) -> Any:
    for task in (await _status(request))["tasks"]:
        if request.params["task"] in (str(task["id"]), task["name"]):
            return task
    reason = f"there is no task {request.params['task']:.80}"
    raise error(Code.DESTINATION_NOT_FOUND, reason, next_step="See the connector's status")


async def _restart_task(request: Request) -> None:
    client = await as_admin(request)
    await client.restart(request.params["name"], (await _task(request))["name"])


async def _describe(request: Request) -> dict[str, Any]:
    if request.query and request.query.config is not None:
        step = "POST the configuration as the body"
        raise HttpError(405, Code.BAD_REQUEST, "GET changes nothing here", next_step=step, headers=[("allow", "POST")])
    config = await pipelines.definition(request)
    tasks = [each["id"] for each in await _tasks(request)]
    return {
        "name": config["name"],
        "config": config,
        "tasks": tasks,
        "type": "source" if "source" in config else "sink",
    }


async def _configs(request: Request) -> dict[str, Any]:
    await as_admin(request)
    found = {}
    for name in await _names(request):
        request.params["name"] = name
        found[name] = await pipelines.definition(request)
    return found


async def _create(request: Request) -> Response:
    await as_admin(request)
    new: _NewConnector = request.input
    if new.name in await _names(request):
        reason = f"the pipeline {new.name} exists"
        raise error(Code.DESTINATION_ALREADY_EXISTS, reason, next_step=f"PUT /connectors/{new.name}/config changes it")
    request.params["name"], request.input = new.name, new.config
    return await _configure(request)


async def _configure(request: Request) -> Response:
    applied = await pipelines.apply(request)
    return respond(request, await _describe(request), applied.status)


async def _plugins(request: Request) -> list[dict[str, str]]:
    types = await pipelines.list_plugins(request)
    return [{"class": name, "type": kind} for kind in ("source", "sink") for name in types[kind]]


async def _workers(request: Request) -> list[str]:
    return list(await _allocation(request))


async def _allocation(request: Request) -> dict[str, list[str]]:
    return {worker.id: worker.tasks for worker in (await pipelines.list_workers(request)).workers}


def _for_all(handler: Handler) -> Handler:
    async def handle(request: Request) -> Response:
        await as_admin(request)
        for name in await _names(request):
            request.params["name"] = name
            await handler(request)
        return Response(202)

    return handle


def _wrapped(handler: Handler) -> Handler:
    async def handle(request: Request) -> dict[str, Any]:
        return {"status": 200, "body": await handler(request)}

    return handle


def _alias(method: str, path: str, handler: Handler, **more: Any) -> Route:
    return Route(method=method, path=path, handler=handler, summary="Alias for other runtimes", hidden=True, **more)


# `stop` deletes in RocketMQ Connect and only halts in Kafka Connect. This is the meaning that loses nothing.
_ACTIONS = {"pause": pipelines.pause, "resume": pipelines.resume, "stop": pipelines.pause}
ROUTES: list[Route] = [
    _alias("GET", "/ready", monitoring.ready, public=True),
    _alias("GET", "/connectors", _list, query=_ListQuery),
    _alias("POST", "/connectors", _create, input=_NewConnector),
    _alias("GET", CONNECTOR, _describe, query=_ConfigQuery),
    _alias("POST", CONNECTOR, _configure, input=views.Definition),
    _alias("DELETE", CONNECTOR, pipelines.delete),
    _alias("GET", f"{CONNECTOR}/config", pipelines.definition),
    _alias("PUT", f"{CONNECTOR}/config", _configure, input=views.Definition),
    _alias("GET", f"{CONNECTOR}/status", _status),
    _alias("POST", f"{CONNECTOR}/restart", pipelines.restart, query=_RestartQuery, status=202),
    _alias("GET", f"{CONNECTOR}/tasks", _tasks),
    _alias("GET", f"{CONNECTOR}/tasks/{{task}}/status", _task),
    _alias("POST", f"{CONNECTOR}/tasks/{{task}}/restart", _restart_task),
    _alias("GET", f"{CONNECTOR}/offsets", pipelines.offsets),
    _alias("PATCH", f"{CONNECTOR}/offsets", pipelines.set_offsets, input=views.PipelineOffsets),
    _alias("DELETE", f"{CONNECTOR}/offsets", pipelines.reset_offsets, query=views.OffsetResetQuery),
    *(_alias("PUT", f"{CONNECTOR}/{action}", handler) for action, handler in _ACTIONS.items()),
    *(_alias("PUT", f"/connectors/{action}/all", _for_all(handler)) for action, handler in _ACTIONS.items()),
    _alias("GET", "/connector-plugins", _plugins),
    _alias("GET", "/connectors/list", _wrapped(_statuses)),
    _alias("GET", "/getClusterInfo", _wrapped(_workers)),
    _alias("GET", "/getConfigInfo", _wrapped(_configs)),
    _alias("GET", "/getAllocatedInfo", _wrapped(_allocation)),
    _alias("GET", "/allocated/connectors", _wrapped(_configs)),
    _alias("GET", "/allocated/tasks", _wrapped(_allocation)),
    _alias("GET", "/plugin/list", _wrapped(pipelines.list_plugins)),
    _alias("GET", "/plugin/list/connectors", _wrapped(_plugins)),
    _alias("POST", "/plugin/config/validate", _wrapped(pipelines.validate), input=views.Definition),
]
