"""The handler that answers a request with a service's function."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from openmessaging.app.declare.callee import Watch
from openmessaging.app.declare.service import Service
from openmessaging.app.run.handler import apply_rules, handler
from openmessaging.model.formats.codec import encode
from openmessaging.model.message import Message
from openmessaging.runtime.listener import Reject, Retry
from openmessaging.runtime.rpc import Request

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared


def answering(of: Service, app: Declared, watch: Watch) -> Callable[[Request], Any]:
    """Build the endpoint's handler, which calls the function, applies exception rules and encodes the reply."""
    handle: Callable[[Request, Any], Any] = handler(of, app, app.dependency_overrides, watch)
    rules = (of.rules, app.rules)
    write = partial(_written, of)

    async def answer(request: Request) -> Any:
        try:
            result = await handle(request, None)
        except Exception as failure:
            result = await _apply_rules(rules, failure, request)
        return _each(write, result) if inspect.isasyncgen(result) else write(result)

    return answer


async def _apply_rules(rules: Any, failure: Exception, request: Request) -> Any:
    """Apply the exception rules. `Reject` and `Retry` do not apply to requests, so they re-raise the original."""
    try:
        return await apply_rules(rules, failure, request)
    except Reject, Retry:
        raise failure from None


def _written(of: Service, result: Any) -> Any:
    return result if result is None or isinstance(result, Message) else encode(of.codec, result)


async def _each(write: Callable[[Any], Any], items: AsyncIterator[Any]) -> AsyncIterator[Any]:
    try:
        async for item in items:
            yield write(item)
    finally:
        await items.aclose()  # type: ignore[attr-defined] # a generator
