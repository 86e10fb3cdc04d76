"""The message that calls a task, as AsyncAPI describes one.

A value that JSON lacks has a tagged form beside its plain one, so only its type is named: `spec/tasks.md` has both.
"""

from __future__ import annotations

import inspect
import re
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from openmessaging.model.jobs.call import JOB_ID, TASK
from openmessaging.tasks.arguments.values import PLAIN
from openmessaging.tasks.definition import TaskDefinition

_TYPES = {str: "string", int: "integer", float: "number", bool: "boolean", NoneType: "null"}


def task_message(task: TaskDefinition) -> dict[str, Any]:
    """The Message Object of a task. No argument is required in the schema, since it may come by place or by name."""
    args: dict[str, Any] = {"type": "array", "items": [], "additionalItems": False}
    kwargs: dict[str, Any] = {"type": "object", "properties": {}, "additionalProperties": False}
    signature = task.parameters.signature
    for name, each in signature.parameters.items():
        schema = _schema(each.annotation)
        schema = {"anyOf": [schema, {"type": "null"}]} if each.default is None and "type" in schema else schema
        if each.kind is each.VAR_POSITIONAL:
            args["additionalItems"] = schema
        if each.kind is each.VAR_KEYWORD:
            kwargs["additionalProperties"] = schema
        if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD):
            args["items"].append({"title": name, **schema})
        if each.kind in (each.KEYWORD_ONLY, each.POSITIONAL_OR_KEYWORD):
            kwargs["properties"][name] = schema
    args["items"] = args["items"] or args.pop("additionalItems")  # the list may not be empty
    headers = {TASK: {"type": "string", "const": task.name}, JOB_ID: {"type": "string"}}
    return {
        "name": task.name,
        "title": f"{task.name}{_without_values(signature)}",
        "contentType": "application/json",
        "headers": {"type": "object", "properties": headers, "required": [TASK]},
        "payload": {"type": "object", "properties": {"args": args, "kwargs": kwargs}},
    }


def _without_values(signature: inspect.Signature) -> str:
    """A signature as text. A default may be a secret from the settings."""
    hidden = [it if it.default is it.empty else it.replace(default=...) for it in signature.parameters.values()]
    return re.sub(r"= ?Ellipsis", "= …", str(signature.replace(parameters=hidden)))


def _schema(kind: Any) -> dict[str, Any]:
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is Annotated:
        return _schema(arguments[0])
    if origin in (Union, UnionType):
        return {"anyOf": [_schema(each) for each in arguments]}
    if origin is Literal and all(type(each) in PLAIN for each in arguments):
        return {"enum": list(arguments)}
    if origin is list and arguments:
        return {"type": "array", "items": _schema(arguments[0])}
    if isinstance(kind, type) and kind in _TYPES:
        return {"type": _TYPES[kind]}
    return {} if kind is Any else {"description": inspect.formatannotation(kind)}
