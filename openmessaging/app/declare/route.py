"""Routes that call a function of an app."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from openmessaging.app.declare.callee import Callee, decoder_of
from openmessaging.app.declare.signature import bad, signature
from openmessaging.model.driver.routing import Operator, Transform
from openmessaging.model.errors import Code, OMSDestinationException, error
from openmessaging.model.spi import Backoff
from openmessaging.routing.text import read_operator
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.listener import ListenerContext


class AppRoute(Callee, frozen=True, eq=False):
    """A route function with its settings; see `App.route`."""

    title: str
    """The route's name, under which the function is also registered."""
    targets: tuple[str, ...]
    operators: tuple[Operator | str, ...]
    start: str
    trace: bool
    retry: Backoff

    async def provide(self, access_point: AccessPoint) -> None:
        """Create the route if missing. Raises `ErrorKind.ALREADY_EXISTS` if it exists with different settings."""
        manager = access_point.resource_manager()
        operators = [read_operator(each) if isinstance(each, str) else each for each in self.operators]
        operators.append(Transform(self.title))
        (source,) = self.queues
        try:
            await manager.create_routing(
                self.title, source, self.targets, operators, start=self.start, trace=self.trace, retry=self.retry
            )
        except OMSDestinationException as failure:
            if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                raise
            there = (await manager.describe_routing(self.title)).route
            full = access_point.full
            wanted = full(source), [full(each) for each in self.targets], operators, self.trace, self.retry
            if (there.source, there.targets, there.operators, there.trace, there.backoff) != wanted:
                text = f"the route {self.title} already exists with different settings"
                step = "Delete it (`oms route delete`), which discards its position, or use another name"
                raise error(Code.DESTINATION_ALREADY_EXISTS, text, next_step=step) from None


def route(function: Callable[..., Any], names: Mapping[str, Any] | None, **settings: Any) -> AppRoute:
    """Create a route. Raises `ErrorKind.BAD_ARGUMENT` for an unfillable parameter or an invalid operator."""
    made = AppRoute(function=function, signature=signature(function, names), **settings)
    for parameter in made.signature.parameters:
        if isinstance(parameter.kind, type) and issubclass(parameter.kind, ListenerContext):
            raise bad(function, parameter.name, "a route has no such context", "Take an oms.Message")
    for operator in made.operators:
        if isinstance(operator, str):
            read_operator(operator)
    decoder_of(made)
    return made
