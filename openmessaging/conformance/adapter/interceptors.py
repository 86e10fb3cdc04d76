"""Scripted interceptors that record their calls."""

from __future__ import annotations

from itertools import count
from typing import Any

from openmessaging.model.message import Message
from openmessaging.runtime.interceptor import ConsumerInterceptor, InterceptContext, ProducerInterceptor

_order = count()


class Watch:
    """A recording interceptor.

    Settings: `name`; `refuse`, raise in `pre`; `fail`, raise in `post`; `properties`, names and values to add.
    """

    def __init__(self, settings: dict[str, Any]) -> None:
        self.name = str(settings.get("name", ""))
        self.events: list[list[str]] = []
        self._settings = settings

    def note(self, hook: str, message: Message, context: InterceptContext) -> None:
        """Record a call, and raise if configured to."""
        if hook == "pre":
            context.attributes.setdefault("seen", []).append(self.name)
            for name, text in self._settings.get("properties", {}).items():
                message.properties[name] = text
        seen = "+".join(context.attributes.get("seen", []))
        self.events.append([hook, self.name, message.data.decode(errors="replace"), str(next(_order)), seen])
        if self._settings.get("refuse") and hook == "pre":
            raise ValueError("refused by an interceptor")
        if self._settings.get("fail") and hook == "post":
            raise ValueError("failed after the fact")

    def on_error(self, message: Message, context: InterceptContext, error: BaseException) -> None:  # noqa: ARG002
        """Record a failure."""
        self.note("error", message, context)


class ProducerWatch(Watch, ProducerInterceptor):
    """Records sends."""

    def pre_send(self, message: Message, context: InterceptContext) -> None:
        """Record the start of a send."""
        self.note("pre", message, context)

    def post_send(self, message: Message, context: InterceptContext) -> None:
        """Record a success."""
        self.note("post", message, context)


class ConsumerWatch(Watch, ConsumerInterceptor):
    """Records receives."""

    def pre_receive(self, message: Message, context: InterceptContext) -> None:
        """Record the start of a receive."""
        self.note("pre", message, context)

    def post_receive(self, message: Message, context: InterceptContext) -> None:
        """Record a success."""
        self.note("post", message, context)
