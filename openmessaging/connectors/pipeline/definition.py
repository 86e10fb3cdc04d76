"""The definition of a pipeline, read from a dict or a file and written back.

Only its shape is checked here. Types and settings of connectors are checked by `lint`, which imports them.
"""

from __future__ import annotations

import os
import re
import zlib
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, Literal, get_args

import msgspec

from openmessaging.connectors import secrets
from openmessaging.connectors.pipeline.document import Document
from openmessaging.connectors.secrets import Keys
from openmessaging.connectors.validation import Fault, InvalidPipeline, typed, unknown
from openmessaging.model.destination import split_name
from openmessaging.model.errors import OMSRuntimeException

Kind = Literal["source", "transform", "sink", "converter"]
Stage = Literal["poll", "convert", "transform", "produce", "put"]
Tolerance = Literal["none", "all"]
Retries = Annotated[int, msgspec.Meta(ge=0)] | Literal["forever"]
Tasks = Annotated[int, msgspec.Meta(ge=1, le=1024)]

KEYS = ("name", "source", "transforms", "queue", "converter", "sink", "sinks", "errors", "tasks", "tests", "directory")
NAME = r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}"
"""Names of pipelines and sinks become parts of the names of queues and consumer groups, on any messaging system."""
MAX_DEPTH = 64
SINK = "sink"
"""The name of the sink under the key `sink`."""


class Step(msgspec.Struct, frozen=True):
    """A source, transform or converter: its type, and its settings with references unresolved."""

    type: str
    settings: dict[str, Any] = {}
    when: str | None = None
    """A JMESPath predicate. A transform or sink applies only to the records for which it is true."""

    def to_dict(self) -> dict[str, Any]:
        """The step as in a pipeline file."""
        return {"type": self.type, **self.settings, **_given(when=self.when)}


class Batch(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The limits of a sink's batch; the first one reached ends it. None leaves a limit to the sink or the worker."""

    count: Annotated[int, msgspec.Meta(ge=1)] | None = None
    bytes: Annotated[int, msgspec.Meta(ge=1)] | None = None
    seconds: Annotated[float, msgspec.Meta(ge=0, le=86_400)] | None = None


class Sink(Step, frozen=True):
    """A sink, with the transforms that apply only to it and the sink that takes what it fails to write."""

    batch: Batch = Batch()
    transforms: tuple[Step, ...] = ()
    fallback: Sink | None = None

    def to_dict(self) -> dict[str, Any]:
        """The sink as in a pipeline file."""
        return Step.to_dict(self) | _given(
            batch=msgspec.to_builtins(self.batch),
            transforms=[each.to_dict() for each in self.transforms],
            fallback=self.fallback and self.fallback.to_dict(),
        )


class StageErrors(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The error handling of one stage, where it differs from the pipeline's."""

    tolerance: Tolerance | None = None
    retries: Retries | None = None
    dead_letter_queue: str | None = None


class Errors(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """What happens to a record that fails."""

    tolerance: Tolerance = "none"
    retries: Retries = 0
    dead_letter_queue: str | None = None
    stages: dict[Stage, StageErrors] = {}

    def at(self, stage: Stage) -> Errors:
        """The error handling of a stage, with its overrides applied."""
        return msgspec.structs.replace(self, stages={}, **msgspec.to_builtins(self.stages.get(stage, {})))


class Pipeline(msgspec.Struct, frozen=True, kw_only=True):
    """The definition of a pipeline: a source, transforms, a queue and sinks.

    Create one with `load` or `from_dict`.

    ```python
    pipeline = Pipeline.from_dict(
        {"name": "orders", "source": {"type": "file", "path": "orders.csv"}, "sink": "stdout"}
    )
    ```
    """

    name: str
    """The pipeline's name, under which its offsets are stored."""
    source: Step | None = None
    """The source. Without one, the sinks read what other programs send to the queues."""
    transforms: tuple[Step, ...] = ()
    """The transforms, in order. They run before the queue if there is a source, and otherwise after it."""
    queues: tuple[str, ...]
    """The queues. The sinks read all of them. A source writes to the first, unless a record names another."""
    converter: Step = Step("json")
    """The converter between records and messages."""
    sinks: dict[str, Sink] = {}
    """The sinks, by name. Each is a consumer group of its own."""
    errors: Errors = Errors()
    """What happens to a record that fails."""
    tasks: int = 1
    """The number of tasks of each sink, and of a source that can split its input. From 1 to 1,024."""
    tests: tuple[dict[str, Any], ...] = ()
    """The test cases, as they are written in the file."""
    directory: str | None = None
    """Where the modules of `module:attribute` types are looked for first. `load` uses the file's directory."""

    @staticmethod
    def load(file: str | os.PathLike[str]) -> Pipeline:
        """Read a pipeline from a YAML or JSON file.

        Only the structure is checked. `lint` also checks the types and settings of the connectors.

        Args:
            file: The path of the file.

        Raises:
            InvalidPipeline: The file cannot be read, or its structure is wrong. The exception lists all faults.
        """
        document = Document(file)
        pipeline, faults = parse(document)
        if faults:
            raise InvalidPipeline(document.locate(faults))
        return pipeline

    @staticmethod
    def from_dict(definition: Mapping[str, Any]) -> Pipeline:
        """Create a pipeline from a dict.

        Only the structure is checked. `lint` also checks the types and settings of the connectors.

        Args:
            definition: The same keys and values as in a pipeline file. `name` is required.

        Raises:
            InvalidPipeline: The structure is wrong. The exception lists all faults.
        """
        pipeline, faults = parse(definition)
        if faults:
            raise InvalidPipeline(faults)
        return pipeline

    def to_dict(self) -> dict[str, Any]:
        """Return the content of the pipeline's file. Defaults are left out, and references are not resolved."""
        sinks = {name: sink.to_dict() for name, sink in self.sinks.items()}
        return _given(
            name=self.name,
            source=self.source and self.source.to_dict(),
            transforms=[each.to_dict() for each in self.transforms],
            queue=self.queue if len(self.queues) == 1 else list(self.queues),
            converter=self.converter != Step(_default_converter(self.source, self.sinks)) and self.converter.to_dict(),
            **(sinks if list(sinks) == [SINK] else {"sinks": sinks}),
            errors=msgspec.to_builtins(self.errors),
            tasks=self.tasks != 1 and self.tasks,
            tests=list(self.tests),
            directory=self.directory,
        )

    @property
    def queue(self) -> str:
        """The queue that the source writes to."""
        return self.queues[0]

    def steps(self) -> Iterator[tuple[Keys, Kind, Step]]:
        """Yield the path in `to_dict()`, the kind and the step of each source, transform, converter and sink."""
        if self.source:
            yield ("source",), "source", self.source
        for index, step in enumerate(self.transforms):
            yield ("transforms", index), "transform", step
        yield ("converter",), "converter", self.converter
        for name, sink in self.sinks.items():
            yield from _sink_steps((SINK,) if list(self.sinks) == [SINK] else ("sinks", name), sink)


def _sink_steps(path: Keys, sink: Sink) -> Iterator[tuple[Keys, Kind, Step]]:
    yield path, "sink", sink
    for index, step in enumerate(sink.transforms):
        yield (*path, "transforms", index), "transform", step
    if sink.fallback:
        yield from _sink_steps((*path, "fallback"), sink.fallback)


def default_name(file: Path) -> str:
    """The stem of a file as a name. If that loses characters, a checksum keeps different stems apart."""
    stem = re.sub(r"[ .]", "-", file.stem)
    if re.fullmatch(NAME, stem):
        return stem
    kept = "-".join(re.findall(r"[A-Za-z0-9]+", stem))[:50] or "pipeline"
    return f"{kept}-{zlib.crc32(os.fsencode(stem)):08x}"


def _default_converter(source: Step | None, sinks: Mapping[str, Sink]) -> str:
    """JSON, except from one messaging system to another, where bodies must stay as they are."""
    ends = [source] if source else sinks.values()
    return "bytes" if all(each.type == "queue" and each.settings.get("format") != "json" for each in ends) else "json"


def _given(**values: Any) -> dict[str, Any]:
    return {key: value for key, value in values.items() if value}


def parse(definition: Document | Mapping[str, Any]) -> tuple[Pipeline, list[Fault]]:
    """As much of a pipeline as can be read, and the faults of its shape. An unreadable step has an empty type."""
    if isinstance(definition, Document):
        parser = _Parser(Path(definition.file))
        return parser.pipeline(definition.value), definition.faults + parser.faults
    parser = _Parser(None)
    return parser.pipeline(definition), parser.faults


class _Parser:
    """Reads on after a fault, with a default in place of the faulty value."""

    def __init__(self, file: Path | None) -> None:
        self.file = file
        self.faults: list[Fault] = []

    def pipeline(self, definition: Any) -> Pipeline:
        if not isinstance(definition, Mapping):
            return self.other("a pipeline must be a mapping with `source` or `sink`. `oms connect create` writes one")
        if _is_deeper(definition, MAX_DEPTH):
            return self.other(f"it is nested more than {MAX_DEPTH} levels deep")
        if "connector.class" in str(definition.get("config", list(definition))):
            return self.other("this configures Kafka Connect or RocketMQ Connect. `oms connect translate` converts it")
        # As in Compose files, x- keys hold YAML anchors.
        top = self.mapping({k: v for k, v in definition.items() if not re.match(r"x-|\$schema$", str(k))}, (), KEYS)
        if not self.faults and not (top.get("source") or SINK in top or top.get("sinks")):
            self.faults.append(Fault((), "a pipeline needs a `source`, a `sink` or both"))
        name = self.name(top.get("name", self.file and default_name(self.file)), ("name",))
        source = None if top.get("source") is None else self.step(top["source"], ("source",))
        sinks = self.sinks(top)
        pipeline = Pipeline(
            name=name,
            source=source,
            transforms=self.transforms(top.get("transforms"), ("transforms",)),
            queues=self.queues(top.get("queue", name)),
            converter=self.step(top.get("converter") or _default_converter(source, sinks), ("converter",)),
            sinks=sinks,
            errors=self.errors(top.get("errors")),
            tasks=self.value(top.get("tasks", 1), ("tasks",), Tasks) or 1,
            tests=tuple(self.typed(top.get("tests") or [], ("tests",), list[dict[str, Any]]) or ()),
            directory=self.value(top.get("directory"), ("directory",), str | None),
        )
        # Without modules of its own, a pipeline stays the same wherever its file lies.
        if self.file and any(_names_module(step) for _, _, step in pipeline.steps()):
            directory = os.path.abspath(self.file.parent / (pipeline.directory or ""))
            return msgspec.structs.replace(pipeline, directory=directory)
        return pipeline

    def other(self, message: str) -> Pipeline:
        self.faults.append(Fault((), message))
        return Pipeline(name="", queues=("",))

    def name(self, value: Any, path: Keys) -> str:
        name = self.value("" if value is None else value, path, str)
        if name is not None and not re.fullmatch(NAME, name):
            problem = f"{name!r} cannot be a name" if name else "missing"
            self.faults.append(Fault(path, f"{problem}. Give a name of up to 64 ASCII letters, digits, - and _"))
            return "unnamed"
        return name or "unnamed"

    def queues(self, value: Any) -> tuple[str, ...]:
        names = self.value(value, ("queue",), str | Annotated[list[str], msgspec.Meta(min_length=1)])
        queues = (names,) if isinstance(names, str) else tuple(dict.fromkeys(names or ["unnamed"]))
        for queue in queues:
            self.check_queue(queue, ("queue",))
        return queues

    def check_queue(self, name: str, path: Keys) -> None:
        try:
            split_name(name)
        except OMSRuntimeException as cause:
            self.faults.append(Fault(path, ". ".join(filter(None, (cause.reason, cause.next_step)))))

    def step(self, value: Any, path: Keys, *, conditional: bool = False) -> Step:
        settings = {"type": value} if isinstance(value, str) else self.typed(value, path, dict[str, Any])
        if settings is None:
            return Step("")
        if "type" not in settings:
            self.faults.append(Fault(path, "`type` is missing. `oms connect plugins` lists the types"))
            return Step("")
        settings = dict(settings)
        given = settings.pop("type")
        # Unquoted, the name of the null sink is YAML's null.
        name = "null" if given is None else self.value(given, (*path, "type"), str)
        if name == "":
            self.faults.append(Fault((*path, "type"), "it is empty. `oms connect plugins` lists the types"))
        when = self.value(settings.pop("when", None), (*path, "when"), str | None) if conditional else None
        return Step(name or "", settings, when)

    def transforms(self, value: Any, path: Keys) -> tuple[Step, ...]:
        items = self.typed(value, path, list[Any] | None) or ()
        return tuple(self.step(item, (*path, index), conditional=True) for index, item in enumerate(items))

    def sinks(self, top: dict[str, Any]) -> dict[str, Sink]:
        if SINK not in top:
            named = self.mapping(top.get("sinks"), ("sinks",))
            if "source" in named:
                self.faults.append(
                    Fault(("sinks", "source"), "this name is reserved for the source's tasks. Choose another")
                )
            return {self.name(name, ("sinks", name)): self.sink(each, ("sinks", name)) for name, each in named.items()}
        if "sinks" in top:
            self.faults.append(Fault(("sinks",), "there is also a `sink`. Move it here, under a name"))
        return {SINK: self.sink(top[SINK], (SINK,))}

    def sink(self, value: Any, path: Keys) -> Sink:
        if value is None:
            self.faults.append(Fault(path, 'it is empty. Give it a `type`; the type "null" discards the records'))
            return Sink("")
        step = self.step(value, path, conditional=True)
        batch = self.section(Batch, step.settings.pop("batch", None), (*path, "batch"))
        transforms = self.transforms(step.settings.pop("transforms", None), (*path, "transforms"))
        given = step.settings.pop("fallback", None)
        fallback = None if given is None else self.sink(given, (*path, "fallback"))
        return Sink(step.type, step.settings, step.when, batch, transforms, fallback)

    def errors(self, value: Any) -> Errors:
        given = self.mapping(value, ("errors",))
        path = ("errors", "stages")
        overrides = self.mapping(given.pop("stages", None), path, get_args(Stage))
        stages = {stage: self.section(StageErrors, each, (*path, stage)) for stage, each in overrides.items()}
        return msgspec.structs.replace(self.section(Errors, given, ("errors",)), stages=stages)

    def section[Section: msgspec.Struct](self, struct: type[Section], value: Any, path: Keys) -> Section:
        if value is None or value == {}:
            return struct()
        types = {field.name: field.type for field in msgspec.structs.fields(struct)}
        given = self.mapping(value, path, types)
        values = {key: self.value(item, (*path, key), types[key]) for key, item in given.items()}
        if values.get("dead_letter_queue") is not None:
            self.check_queue(values["dead_letter_queue"], (*path, "dead_letter_queue"))
        return struct(**{key: item for key, item in values.items() if item is not None})

    def mapping(self, value: Any, path: Keys, keys: Iterable[str] = ()) -> dict[str, Any]:
        given = dict(self.typed(value, path, dict[str, Any] | None) or {})
        for key in [key for key in given if keys and key not in keys]:
            self.faults.append(Fault((*path, key), unknown("key", key, keys)))
            del given[key]
        return given

    def value(self, value: Any, path: Keys, annotation: Any) -> Any:
        """A value outside the settings of connectors. All workers must agree on it, so it is resolved at once.

        That is done only for a file: a dict may come from a client, who must not read this process's environment.
        """
        try:
            return typed(secrets.resolve(value) if self.file else value, annotation)
        except ValueError as cause:
            self.faults.append(Fault(path, str(cause)))
            return None

    def typed(self, value: Any, path: Keys, annotation: Any) -> Any:
        try:
            return typed(value, annotation)
        except ValueError as cause:
            self.faults.append(Fault(path, str(cause)))
            return None


def _is_deeper(value: Any, levels: int) -> bool:
    items = value.values() if isinstance(value, Mapping) else value if isinstance(value, list | tuple) else ()
    return any(levels == 0 or _is_deeper(item, levels - 1) for item in items)


def _names_module(step: Step) -> bool:
    """Whether a step's type or one of its settings, such as the source of dlt, has the form `module:attribute`."""
    texts = (each for each in (step.type, *step.settings.values()) if isinstance(each, str))
    return any(re.fullmatch(r"[\w.-]+:[^\W\d][\w.]*", text) for text in texts)
