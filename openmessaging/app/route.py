"""Routes that call a function of an app."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, get_args

from openmessaging.app.callee import Callee, Watch, decoder_of
from openmessaging.app.handler import handler
from openmessaging.app.results import has_messages
from openmessaging.app.signature import bad, signature, without_none
from openmessaging.model.codec import encode
from openmessaging.model.errors import Code, OMSDestinationException, error
from openmessaging.model.message import Message
from openmessaging.model.routing import Operator, Transform
from openmessaging.model.spi import Backoff
from openmessaging.routing.text import read_operator
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.listener import ListenerContext, Refusal

if TYPE_CHECKING:
    from openmessaging.app.application import App


class AppRoute(Callee, frozen=True, eq=False):
    """A route function with its settings; see `App.route`."""

    title: str
    """The route's name, under which the function is also registered."""
    targets: tuple[str, ...]
    operators: tuple[Operator | str, ...]
    start: str
    trace: bool
    retry: Backoff

    def refusal(self, why: str) -> Exception:
        """Dead-letter the message."""
        return Refusal(why)

    async def provide(self, access_point: AccessPoint) -> None:
        """Create the route if missing. Raises OMSDestinationException 1406 if it exists with different settings."""
        manager = access_point.resource_manager()
        operators = [*(read_operator(each) if isinstance(each, str) else each for each in self.operators)]
        operators.append(Transform(self.title))
        (source,) = self.queues
        try:
            await manager.create_routing(
                self.title, source, self.targets, operators, start=self.start, trace=self.trace, backoff=self.retry
            )
        except OMSDestinationException as failure:
            if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                raise
            there = (await manager.describe_routing(self.title)).route
            full = access_point.full
            wanted = full(source), [full(each) for each in self.targets], operators, self.trace, self.retry
            if (there.source, there.targets, there.operators, there.trace, there.backoff) != wanted:
                text = f"the route {self.title} is there with other settings"
                step = "Delete it (`oms route delete`), which discards its position, or use another name"
                raise error(1406, text, next_step=step) from None


def route(function: Callable[..., Any], names: Mapping[str, Any] | None, **settings: Any) -> AppRoute:
    """Create a route. Raises OMSRuntimeException 1418 for an unfillable parameter or an invalid operator."""
    made = AppRoute(function=function, signature=signature(function, names), **settings)
    for parameter in made.signature.parameters:
        if isinstance(parameter.kind, type) and issubclass(parameter.kind, ListenerContext):
            raise bad(function, parameter.name, "a route has no such context", "Take an oms.Message")
    for operator in made.operators:
        if isinstance(operator, str):
            read_operator(operator)
    decoder_of(made)
    return made


def routing(made: AppRoute, app: App, watch: Watch) -> Callable[[Message], Any]:
    """Build the function that the router calls."""
    handle = handler(made, app, app.dependency_overrides, watch)
    return partial(_routed, handle, made)


async def _routed(handle: Callable[..., Any], made: AppRoute, message: Message) -> Any:
    """Call the handler, and encode its result unless it is None, a message or a list of messages."""
    result = await handle(message, None)
    if result is None or isinstance(result, Message):
        return result
    if isinstance(result, list | tuple) and all(isinstance(each, Message) for each in result):
        kind = made.signature.result
        if result or has_messages(kind) or not get_args(without_none(kind)):  # an empty `list[int]` is a body
            return result
    return encode(made.codec, result)
