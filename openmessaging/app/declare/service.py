"""A service: a function that answers requests, with its queue and settings."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, get_args

from openmessaging.app.declare.callee import Callee, decoder_of
from openmessaging.app.declare.signature import bad, signature
from openmessaging.model.errors import Code, error
from openmessaging.model.spi import Backoff
from openmessaging.runtime.listener import ListenerContext, yields


class Service(Callee, frozen=True, eq=False):
    """A function that answers requests. Created by `App.service`, where the settings are described."""

    concurrency: int
    retry: Backoff | None
    invisible_time: float

    @property
    def queue(self) -> str:
        """The request queue."""
        return self.queues[0]

    @property
    def streams(self) -> bool:
        """Whether it answers with a stream: a generator."""
        return yields(self.function)

    @property
    def answer(self) -> Any:
        """The type of an answer; in a stream, of each item."""
        result = self.signature.result
        return (*get_args(result), Any)[0] if self.streams else result

    @property
    def may_yield(self) -> bool:
        """Whether it may be a generator."""
        return True

    def refusal(self, why: str) -> Exception:
        """Reply with `Code.BAD_REQUEST`."""
        return error(Code.BAD_REQUEST, why, next_step="Send a body of the type that the service reads")


def service(function: Callable[..., Any], names: Mapping[str, Any] | None, **settings: Any) -> Service:
    """Create a service. Raises `ErrorKind.BAD_ARGUMENT` for an unfillable parameter."""
    made = Service(function=function, signature=signature(function, names), **settings)
    for parameter in made.signature.parameters:
        if isinstance(parameter.kind, type) and issubclass(parameter.kind, ListenerContext):
            raise bad(function, parameter.name, "a service has no such context", "Take an oms.Request")
    decoder_of(made)  # report an unsupported type now, not at the first request
    return made
