"""Starts and stops OMCI's components in the standard's order."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Any

from openmessaging.connectors import interface
from openmessaging.connectors.interface import Context
from openmessaging.connectors.omci.components import Component, Connector, SinkTask, SourceConnector, SourceTask
from openmessaging.connectors.omci.config import Config
from openmessaging.connectors.omci.contexts import ConnectorContext, TaskContext
from openmessaging.connectors.omci.errors import ConnectException, ErrorCode


@contextmanager
def working() -> Iterator[None]:
    """Turn the errors that are about a record into ValueError, to which the error tolerance applies."""
    try:
        yield
    except ConnectException as cause:
        if cause.code in (ErrorCode.INVALID_DATA, ErrorCode.NOT_JSON_ELEMENT):
            raise ValueError(str(cause)) from cause
        raise


@contextmanager
def starting(component: type[Any]) -> Iterator[None]:
    """Turn errors into ConnectException, so that no record is blamed for them."""
    try:
        yield
    except interface.ConnectException, ConnectionError, TimeoutError:
        raise
    except Exception as cause:
        raise ConnectException(f"{component.__name__} cannot start: {type(cause).__name__}: {cause}") from cause


def start(component: Component, config: Config, stops: ExitStack) -> None:
    """Start a validated component, and add its `stop` to a stack."""
    stops.callback(component.stop)
    with starting(type(component)):
        component.start(config)


class ConnectorAndTask:
    """A connector and one of its tasks. Creating it validates the connector's settings."""

    def __init__(self, connector: type[Connector], settings: Mapping[str, Any]) -> None:
        self.requests = ConnectorContext()
        self._config = Config(settings)
        self._connector_stop, self._task_stop = ExitStack(), ExitStack()
        with starting(connector):
            self._connector = connector()
            self._connector.init(self.requests)
            self._connector.validate(self._config)

    def start(self) -> None:
        """Start the connector."""
        start(self._connector, self._config, self._connector_stop)

    def next_task(self, context: Context, task_context: Callable[[Config], TaskContext]) -> tuple[Any, Any]:
        """Stop the task and start a new one. Returns it and its context, or Nones if there is no work for it."""
        self._task_stop.close()
        self.requests.reconfiguration_requested = False
        name = type(self._connector).__name__
        with starting(type(self._connector)):
            configs = self._connector.task_configs(context.tasks)
            if len(configs) > context.tasks:
                raise ConnectException(f"{name} asks for {len(configs)} tasks. Set `tasks` to that")
            if context.task >= len(configs):
                return None, None
            task, config = self._connector.task_class()(), Config(configs[context.task])
            wanted = SourceTask if isinstance(self._connector, SourceConnector) else SinkTask
            if not isinstance(task, wanted):
                raise ConnectException(f"{name}.task_class() must return a subclass of {wanted.__name__}")
            given: Any = task_context(config)
            task.init(given)
            task.validate(config)
        start(task, config, self._task_stop)
        return task, given

    def check(self) -> None:
        """Raise the error that the connector has reported."""
        if (error := self.requests.error) is not None:
            raise ConnectException(f"{type(self._connector).__name__} failed: {error}") from error

    def stop(self) -> None:
        """Stop the task, then the connector."""
        with self._connector_stop:
            self._task_stop.close()
