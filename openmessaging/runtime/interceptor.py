"""Interceptors: user hooks around sending and receiving, shared by the asyncio and blocking APIs.

`pre` hooks run in the order of adding, `post` and `on_error` hooks in reverse. A raise in `pre` stops the send (or
fails the delivery); one in `post` or `on_error` is logged. Hooks are plain functions and must not block.

Source: runtime interface, "interceptors"; `on_error` and the order are this project's.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from operator import attrgetter
from typing import Any, Literal

import msgspec

from openmessaging.model.message import Message
from openmessaging.runtime.failures import is_interrupt

logger = logging.getLogger("openmessaging")
PRE_SEND, POST_SEND, PRE_RECEIVE, POST_RECEIVE, ON_ERROR = map(
    attrgetter, ("pre_send", "post_send", "pre_receive", "post_receive", "on_error")
)
NOTHING = nullcontext()
"""The default of `ConsumerInterceptor.around`."""


class InterceptContext:
    """The context that all hooks share for one message. Keep your own values in its dict `attributes`."""

    __slots__ = ("attributes",)

    def __init__(self) -> None:
        self.attributes: dict[str, Any] = {}


class ProducerInterceptor:
    """The base class for code that runs around every send of a producer.

    Override the hooks that you need, and pass an instance to `Producer.add_interceptor`:

    ```python
    class Stamp(oms.interceptors.ProducerInterceptor):
        def pre_send(self, message, context):
            message.properties["source"] = "web"
    ```

    Hooks are plain functions, and must not block. The `pre_send` hooks run in the order in which the interceptors were
    added, and the other hooks in reverse order.
    """

    def pre_send(self, message: Message, context: InterceptContext) -> None:
        """Run before the message is encoded. This hook may change the message, or raise to stop the send."""

    def post_send(self, message: Message, context: InterceptContext) -> None:
        """Run after a successful send, when the message has its id and offset. An exception here is only logged."""

    def on_error(self, message: Message, context: InterceptContext, error: BaseException) -> None:
        """Run after a failed send. An exception here is only logged."""


class ReceiveInfo(msgspec.Struct, frozen=True):
    """The description of a receive or a listener call, which `ConsumerInterceptor.around` gets."""

    operation: Literal["receive", "process"]
    """`process` for the call of a listener or a service, and `receive` for a pull consumer."""
    messages: Sequence[Message]
    """The messages of the call."""
    group: str
    """The consumer group."""


Reception = ReceiveInfo  # its name up to 0.2.0


class ConsumerInterceptor:
    """The base class for code that runs around every message of a consumer.

    Override the hooks that you need, and pass an instance to the consumer's `add_interceptor`.

    Hooks are plain functions, and must not block. The `pre_receive` hooks run in the order in which the interceptors
    were added, and `post_receive` and `on_error` in reverse order.
    """

    def around(self, reception: ReceiveInfo) -> AbstractContextManager[object]:  # noqa: ARG002
        """Return a context manager that wraps one call and its other hooks, in the listener's task or thread."""
        return NOTHING

    def pre_receive(self, message: Message, context: InterceptContext) -> None:
        """Run before the listener, or before a pull consumer returns the message. An exception fails the delivery."""

    def post_receive(self, message: Message, context: InterceptContext) -> None:
        """Run after the listener has returned. For a pull consumer, this runs right after `pre_receive`."""

    def on_error(self, message: Message, context: InterceptContext, error: BaseException) -> None:
        """Run after the listener or a `pre_receive` hook has raised an exception."""


def around(
    interceptors: Sequence[ConsumerInterceptor],
    operation: Literal["receive", "process"],
    messages: Sequence[Message],
    group: str,
) -> AbstractContextManager[object]:
    """Enter the `around` context managers of all interceptors."""
    if not interceptors:
        return NOTHING
    reception = ReceiveInfo(operation, messages, group)
    stack = ExitStack()
    try:
        for interceptor in interceptors:
            stack.enter_context(interceptor.around(reception))
    except BaseException:
        stack.close()
        raise
    return stack


def run_pre[I](interceptors: Sequence[I], hook: Callable[[I], Any], message: Message) -> InterceptContext:
    """Run the `pre` hooks of a message in order; exceptions propagate."""
    context = InterceptContext()
    for interceptor in interceptors:
        hook(interceptor)(message, context)
    return context


def run_post[I](interceptors: Sequence[I], hook: Callable[[I], Any], *arguments: Any) -> None:
    """Run the `post` or `on_error` hooks in reverse; exceptions are logged."""
    for interceptor in reversed(interceptors):
        try:
            hook(interceptor)(*arguments)
        except BaseException as failure:
            if is_interrupt(failure):
                raise
            logger.exception("interceptor %r failed in a post or on_error hook, which is ignored", interceptor)


class SendHooks:
    """The interceptor calls of one send: `pre_send` on creation, the others on `finish` or at the end of a `with`."""

    __slots__ = ("_interceptors", "_sent")

    def __init__(self, interceptors: Sequence[ProducerInterceptor], messages: Sequence[Message]) -> None:
        self._interceptors = fixed = tuple(interceptors)
        self._sent = [(message, run_pre(fixed, PRE_SEND, message)) for message in messages] if fixed else ()

    def finish(self, failure: BaseException | None) -> None:
        """Run `post_send`, or `on_error` after a failure."""
        for message, context in self._sent:
            if failure is None:
                run_post(self._interceptors, POST_SEND, message, context)
            else:
                run_post(self._interceptors, ON_ERROR, message, context, failure)

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, failure: BaseException | None, _trace: object) -> None:
        self.finish(failure)


Server = tuple[str, int] | None
"""Host and port of a connection; None for an embedded store."""
for_producers: list[Callable[[Server], ProducerInterceptor]] = []
for_consumers: list[Callable[[Server], ConsumerInterceptor]] = []
"""Factories of the interceptors that every new producer and consumer starts with; set by `tracing.instrument`."""
