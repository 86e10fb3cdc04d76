"""The URLs of AMQP 1.0, whose scheme the clients of RabbitMQ use for another protocol."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote

from openmessaging.model.errors import bad_url
from openmessaging.model.short_urls import Dialect, ServerUrl

FOR_RABBITMQ = "For RabbitMQ, write rabbitmq:// instead of amqp://, and keep the rest of the URL"


class AmqpDialect(Dialect):
    """A URL that only RabbitMQ's clients would write is refused before any connection."""

    driver = "amqp"

    def adjust(self, url: ServerUrl, attributes: Mapping[str, Any]) -> None:  # noqa: ARG002 - the interface
        """Raise `Code.ACCESS_POINT_URL_ILLEGAL` if the path is RabbitMQ's default virtual host."""
        if url.path == "/" or (url.password and unquote(url.path) == "/"):
            raise bad_url(url.shown, "amqp:// is AMQP 1.0 here, for ActiveMQ Artemis", next_step=FOR_RABBITMQ)


dialect = AmqpDialect()
