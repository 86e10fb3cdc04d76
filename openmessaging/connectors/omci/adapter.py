"""Gives OMCI's classes the form of a pipeline's sources, transforms, sinks and converters."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from typing import Any, ClassVar

from openmessaging.connectors import converters, interface
from openmessaging.connectors.omci.components import (
    Converter,
    RecordConverter,
    SinkConnector,
    SourceConnector,
    Transform,
)
from openmessaging.connectors.omci.config import Config
from openmessaging.connectors.omci.data import from_plain, from_record, to_plain, to_plain_value, to_record
from openmessaging.connectors.omci.lifecycle import ConnectorAndTask, start, starting, working
from openmessaging.connectors.omci.sink import SinkAdapter
from openmessaging.connectors.omci.source import run_source
from openmessaging.records.record import Record

_BASES: dict[str, tuple[type[Any], ...]] = {
    "source": (SourceConnector,),
    "sink": (SinkConnector,),
    "transform": (Transform,),
    "converter": (RecordConverter, Converter),
}


def adapt(kind: str, cls: type[Any]) -> Any:
    """Wrap an OMCI class as an ordinary source, transform, sink or converter.

    A pipeline does this by itself for the classes that it names.

    Args:
        kind: `source`, `transform`, `sink` or `converter`.
        cls: The OMCI class.

    Returns:
        A function or class that accepts any settings.

    Raises:
        ValueError: The class is of another kind, or it has abstract methods.
    """
    if not issubclass(cls, _BASES[kind]):
        raise ValueError(f"{cls.__name__} is not a {kind}. Name a subclass of {_BASES[kind][0].__name__}")
    if inspect.isabstract(cls):
        raise ValueError(f"{cls.__name__} must define {', '.join(sorted(cls.__abstractmethods__))}")
    if kind == "source":
        return _source(cls)
    base = {"sink": SinkAdapter, "transform": _TransformAdapter, "converter": _ConverterAdapter}[kind]
    return type(cls.__name__, (base,), {"adapted": cls, "__doc__": cls.__doc__, "__module__": cls.__module__})


def _source(cls: type[SourceConnector]) -> Any:
    def source(context: interface.Context, /, **settings: Any) -> Iterator[list[Any]]:
        yield from run_source(ConnectorAndTask(cls, settings), context, finite=cls.finite)

    def validate(**settings: Any) -> None:
        try:
            ConnectorAndTask(cls, settings)
        except interface.ConnectException as cause:
            raise ValueError(str(cause)) from None

    source.__name__, source.__doc__ = cls.__name__, cls.__doc__
    vars(source).update(parallel=True, validate=validate)
    return source


class _TransformAdapter:
    adapted: ClassVar[type[Transform]]

    def __init__(self, **settings: Any) -> None:
        self._config = Config(settings)
        self._stop: ExitStack | None = None
        with starting(self.adapted):
            self._transform = self.adapted()
            self._transform.validate(self._config)

    def __call__(self, record: Record) -> Record | None:
        if self._stop is None:  # not in the constructor, which lint calls
            with ExitStack() as stops:
                start(self._transform, self._config, stops)
                self._stop = stops.pop_all()
        with working():
            result = self._transform.do_transform(from_record(record))
        if result is None:
            return None
        made = to_record(result)
        if made.queue is not None and made.queue == (record.extensions or {}).get("topic"):
            # The record came with this extension, so the transform did not mean to route it.
            made.extensions = {**(made.extensions or {}), "topic": made.queue}
            made.queue = None
        made.partition, made.offset, made.queue = record.partition, record.offset, made.queue or record.queue
        return made

    def stop(self) -> None:
        stop, self._stop = self._stop, None
        if stop is not None:
            stop.close()


class _ConverterAdapter(converters.Converter):
    adapted: ClassVar[type[RecordConverter | Converter[Any]]]

    def __init__(self, **settings: Any) -> None:
        self._converter = self.adapted()
        if isinstance(self._converter, RecordConverter):
            self._converter.configure(Config(settings))
        elif settings:
            raise ValueError(f"{self.adapted.__name__} takes no settings. Extend RecordConverter for that")

    def write(self, record: Record, queue: str, properties: dict[str, str]) -> bytes:
        with working():
            if isinstance(self._converter, Converter):
                return self._converter.object_to_byte(record.data)
            return self._converter.from_connect_data(queue, properties, *from_plain(record.schema, record.data))

    def read(self, body: bytes, queue: str, properties: Mapping[str, Any]) -> Record:
        with working():
            if isinstance(self._converter, Converter):
                return Record(to_plain_value(self._converter.byte_to_object(body)))
            schema, data = to_plain(*self._converter.to_connect_data(queue, properties, body))
        return Record(data, schema=schema)
