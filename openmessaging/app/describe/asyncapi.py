"""Generates the AsyncAPI 3.0 document of an app.

Source: AsyncAPI specification 3.0.0. An operation of action `receive` is a listener, one of action `send` a publisher;
a listener's result is its operation's reply. A service is an operation of action `receive`, and its reply goes to the
address in the request. A route receives from its source and sends to each of its targets. Settings that AsyncAPI lacks
are in fields that begin with `x-oms-`. A task receives a message of its own from each of its queues.
"""

from __future__ import annotations

import inspect
import itertools
import re
from typing import TYPE_CHECKING, Any, get_args

import msgspec

from openmessaging.app.declare.signature import without_none
from openmessaging.app.describe.task_message import task_message
from openmessaging.model.driver.rpc import REPLY_TO
from openmessaging.model.formats.codec import Codec, JsonCodec, is_pydantic, schema_of_custom
from openmessaging.model.message import Message
from openmessaging.routing.text import show_operator
from openmessaging.runtime.drivers import resolve

if TYPE_CHECKING:
    from openmessaging.app.declare.callee import Callee
    from openmessaging.app.declare.declared import Declared
    from openmessaging.app.declare.listener import Listener
    from openmessaging.app.declare.route import AppRoute
    from openmessaging.app.declare.service import Service
    from openmessaging.streaming.windows.definition import Definition
    from openmessaging.tasks.definition import TaskDefinition

REFERENCE = "#/components/schemas/{name}"


def document(app: Declared) -> dict[str, Any]:
    """The document of an app, which need not run. Raises `ErrorKind.BAD_URL` for an app with a bad URL."""
    return _Writer(app).document()


class _Writer:
    def __init__(self, app: Declared) -> None:
        self._app = app
        self._channels: dict[str, dict[str, Any]] = {}
        self._operations: dict[str, dict[str, Any]] = {}
        self._messages: dict[str, dict[str, Any]] = {}
        self._queues: dict[str, object] = {}
        """By channel."""
        self._kinds: dict[str, tuple[Any, str]] = {}
        """By message: its type and media type."""

    def document(self) -> dict[str, Any]:
        app = self._app
        for listener in app.listeners:
            for queue in listener.queues:
                self._listener(listener, queue)
        for service in app.services:
            self._service(service)
        for route in app.routes:
            self._route(route)
        for window in app.windows:
            self._window(window, JsonCodec())
        for publisher in app.publishers:
            operation = {
                "action": "send",
                **self._exchange(publisher.queue, publisher.kind, publisher.codec),
                **_described(publisher.description),
            }
            self._operations[self._free(f"send-{publisher.queue}")] = operation
        payloads, schemas = _schemas({name: kind for name, (kind, _) in self._kinds.items()})
        for name, payload in payloads.items():
            self._messages[name]["payload"] = payload
        for task in app.tasks.by_name.values():  # after the schemas of types, of which its message has none
            self._task(task)
        return {
            "asyncapi": "3.0.0",
            "info": {"title": app.title, "version": app.version, **_described(app.description)},
            "defaultContentType": app.codec.content_type,
            "servers": self._servers(),
            "channels": self._channels,
            "operations": self._operations,
            "components": {"messages": self._messages, "schemas": schemas},
        }

    def _servers(self) -> dict[str, Any]:
        where = resolve(self._app.url, self._app.attributes)
        hosts = [f"{host}:{port}" for host, port in where.addresses] or [where.driver]
        return {
            f"server-{number}": {"host": host, "protocol": f"oms-{where.driver}"}
            for number, host in enumerate(hosts, 1)
        }

    def _receiving(self, callee: Callee, queue: str) -> dict[str, Any]:
        return {
            "action": "receive",
            "summary": callee.name,
            **_described(inspect.getdoc(callee.function) or ""),
            **self._exchange(queue, Any if callee.body is None else callee.body, callee.codec),
        }

    def _listener(self, listener: Listener, queue: str) -> None:
        operation = {
            **self._receiving(listener, queue),
            "x-oms-group": listener.group,
            "x-oms-order": listener.order,
            "x-oms-max-delivery": listener.retry.max_delivery,
        }
        if listener.filter:
            operation["x-oms-filter"] = listener.filter
        if listener.sends_to is not None:
            operation["reply"] = self._exchange(listener.sends_to, listener.result, listener.codec)
        name = listener.name if len(listener.queues) == 1 else f"{listener.name}-{queue}"
        self._operations[self._free(name)] = operation

    def _task(self, task: TaskDefinition) -> None:
        message = _name(self._kinds, task.name, (task, ""))
        self._messages[message] = task_message(task)
        for queue in task.queues:
            self._operations[self._free(task.name if len(task.queues) == 1 else f"{task.name}-{queue}")] = {
                "action": "receive",
                "summary": task.name,
                **_described(inspect.getdoc(task.function) or ""),
                **self._references(queue, message),
                "x-oms-task": task.name,
                "x-oms-group": self._app.tasks.group,
                "x-oms-max-delivery": task.options.retry.max_delivery,
            }

    def _service(self, service: Service) -> None:
        """A request with its reply; the requester's mailbox is known from the request only."""
        operation = {
            **self._receiving(service, service.queue),
            "x-oms-group": service.group,
            "reply": {
                "address": {"location": f"$message.header#/{REPLY_TO}"},
                **self._exchange(f"{service.queue}-reply", without_none(service.answer), service.codec, None),
            },
        }
        if service.streams:
            operation["x-oms-stream"] = True
        self._operations[self._free(service.name)] = operation

    def _route(self, route: AppRoute) -> None:
        """Add a route. A function that returns a message may send a body of any type."""
        result = without_none(route.signature.result)
        kind = Any if result is Message or get_args(result) == (Message,) else result
        (source,) = route.queues
        operation = {**self._receiving(route, source), "x-oms-route": route.title}
        if route.operators:
            operation["x-oms-operators"] = [
                each if isinstance(each, str) else show_operator(each) for each in route.operators
            ]
        self._operations[self._free(route.title)] = operation
        for target in route.targets:
            operation = {"action": "send", **self._exchange(target, kind, route.codec), "x-oms-route": route.title}
            self._operations[self._free(f"{route.title}-to-{target}")] = operation

    def _window(self, window: Definition, codec: Codec) -> None:
        named = {"x-oms-window": window.name}
        for queue in window.queues:
            operation = {"action": "receive", **self._exchange(queue, window.schemas.get(queue) or Any, codec), **named}
            self._operations[self._free(f"{window.name}-from-{queue}")] = operation
        operation = {"action": "send", **self._exchange(window.sends_to, Any, codec), **named}
        self._operations[self._free(f"{window.name}-to-{window.sends_to}")] = operation

    def _exchange(self, queue: str, kind: Any, codec: Codec, address: str | None = "") -> dict[str, Any]:
        """Register a channel and a message type, and return references to both. `address` is None if dynamic."""
        return self._references(queue, self._message(queue, kind, codec), address)

    def _references(self, queue: str, message: str, address: str | None = "") -> dict[str, Any]:
        channel = _name(self._queues, queue, (queue, address))
        found = self._channels.setdefault(channel, {"address": queue if address == "" else address, "messages": {}})
        found["messages"][message] = {"$ref": f"#/components/messages/{message}"}
        return {
            "channel": {"$ref": f"#/channels/{channel}"},
            "messages": [{"$ref": f"#/channels/{channel}/messages/{message}"}],
        }

    def _message(self, queue: str, kind: Any, codec: Codec) -> str:
        named = isinstance(kind, type) and kind.__module__ != "builtins"
        content = {bytes: "application/octet-stream", str: "text/plain"}.get(kind, codec.content_type)
        name = _name(self._kinds, kind.__name__ if named else f"{queue}-{_title(kind)}", (kind, content))
        self._messages[name] = {"name": name, "contentType": content, "payload": {}}
        return name

    def _free(self, name: str) -> str:
        """An unused operation id."""
        wanted = _identifier(name)
        numbered = (f"{wanted}-{number}" if number > 1 else wanted for number in itertools.count(1))
        return next(each for each in numbered if each not in self._operations)


def _name(taken: dict[str, Any], wanted: str, thing: object) -> str:
    """A stable, unique identifier for `thing`."""
    name = wanted = _identifier(wanted)
    number = 1
    while taken.setdefault(name, thing) != thing:
        number += 1
        name = f"{wanted}-{number}"
    return name


def _schemas(kinds: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """The schemas of types and their definitions. Generated together, so that classes with equal names stay
    distinct."""
    found: dict[str, Any] = {name: {"type": "string"} for name, kind in kinds.items() if kind in (bytes, str)}
    models = {name: kind for name, kind in kinds.items() if is_pydantic(kind)}
    others = {name: kind for name, kind in kinds.items() if name not in found and name not in models}
    schemas, shared = msgspec.json.schema_components(
        others.values(), ref_template=REFERENCE, schema_hook=schema_of_custom
    )
    found.update(zip(others, schemas, strict=True))
    if models:
        from pydantic import TypeAdapter

        inputs: Any = [(name, "validation", TypeAdapter(kind)) for name, kind in models.items()]
        for prefix in ("", "pydantic."):
            template = REFERENCE.replace("{name}", f"{prefix}{{model}}")
            theirs, definitions = TypeAdapter.json_schemas(inputs, ref_template=template)
            named = {prefix + name: schema for name, schema in definitions.get("$defs", {}).items()}
            if shared.keys().isdisjoint(named):
                break
        found.update({name: schema for (name, _), schema in theirs.items()})
        shared = {**shared, **named}
    return _as_draft_7(found), _as_draft_7(shared)


def _as_draft_7(schema: Any) -> Any:
    """Rewrite tuple keywords for JSON Schema draft 7, which AsyncAPI uses."""
    if isinstance(schema, list):
        return [_as_draft_7(each) for each in schema]
    if not isinstance(schema, dict):
        return schema
    if isinstance(schema.get("prefixItems"), list):
        schema = {**schema, "items": schema["prefixItems"], "additionalItems": schema.get("items", True)}
        del schema["prefixItems"]
    return {name: _as_draft_7(each) for name, each in schema.items()}


def _identifier(name: str) -> str:
    return re.sub(r"[^\w.\-]+", "-", name).strip("-") or "-"


def _title(kind: Any) -> str:
    return kind.__name__ if isinstance(kind, type) else str(kind).replace("typing.", "")


def _described(text: str) -> dict[str, str]:
    return {"description": text} if text else {}
