"""Finds the function or class that a type names, and binds it to checked settings.

A type is a built-in name, the name of an entry point in the group `openmessaging.sources` (`.transforms`, `.sinks`,
`.converters`), or `module:attribute`. A module is imported only when its type is used.
"""

from __future__ import annotations

import functools
import hashlib
import importlib
import importlib.util
import inspect
import json
import re
import sys
import threading
import traceback
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType, NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

import msgspec

from openmessaging.connectors import secrets
from openmessaging.connectors.interface import ConnectException, Secret
from openmessaging.connectors.pipeline import Kind, Step
from openmessaging.connectors.validation import Fault, InvalidPipeline, typed, unknown
from openmessaging.model.arguments.signatures import signature_of

KINDS: tuple[Kind, ...] = get_args(Kind)
_PACKAGE = "openmessaging.connectors"
_ARGS = re.compile(r"^Args:\n((?: .*\n?|\n)*)", re.MULTILINE)
_CONNECTORS = {
    "source": {
        "file": "files:read_files",
        "stdin": "stdio:read_stdin",
        "generate": "generate:generate",
        "sql": "sql:query",
        "postgres_cdc": "postgres:changes",
        "mysql_cdc": "mysql:changes",
        "http": "http:poll",
        "webhook": "webhook:listen",
        "queue": "queue:receive",
        "dlt": "dlt:extract",
    },
    "sink": {
        "file": "files:FileSink",
        "stdout": "stdio:write_stdout",
        "null": "stdio:discard",
        "sql": "sql:SqlSink",
        "http": "http:HttpSink",
        "queue": "queue:QueueSink",
        "dlt": "dlt:DltSink",
    },
}
_TABLES = {"transform": "builtin.transforms:TRANSFORMS", "converter": "converters:CONVERTERS"}
_EXTRAS = {
    "connect": ("yaml", "jmespath", "fsspec", "pyarrow", "fastavro", "sqlalchemy"),
    "postgres": ("psycopg2",),
    "mysql": ("pymysql", "backports"),
    "http": ("aiohttp", "httpcore", "httptools"),
    "schemas": ("jsonschema_rs", "referencing", "grpc_tools"),
    "dlt": ("dlt",),
}
_REFRESHING = threading.Lock()
"""Tasks load plugins in threads, and `importlib.invalidate_caches` is not thread-safe."""
_IMPORTING = threading.RLock()
_imported: set[str] = set()


@dataclass(frozen=True)
class Setting:
    """A keyword-only parameter of a plugin, with its description from the `Args:` of the docstring."""

    name: str
    annotation: Any
    required: bool
    default: Any
    secret: bool
    doc: str

    @property
    def type_text(self) -> str:
        """The type in the words of a pipeline file."""
        return _type_text(self.annotation)

    @property
    def default_text(self) -> str:
        """The default as it would be written in a pipeline file; empty if there is none."""
        if self.default is None or self.secret:
            return ""
        return json.dumps(msgspec.to_builtins(self.default, enc_hook=str), ensure_ascii=False)


@dataclass(frozen=True)
class Plugin:
    """A source, transform, sink or converter before it has settings. `target` is its function or class."""

    kind: Kind
    name: str
    target: Any

    @property
    def description(self) -> str:
        """The docstring without its `Args:`."""
        return _ARGS.sub("", inspect.getdoc(self.target) or "").strip()

    @property
    def summary(self) -> str:
        """The first paragraph of the docstring."""
        return " ".join(self.description.partition("\n\n")[0].split())

    @property
    def settings(self) -> Mapping[str, Setting]:
        """The declared settings, by name."""
        return _settings(self.target)

    @property
    def takes_any_setting(self) -> bool:
        """Whether it also takes settings that it does not declare."""
        return any(each.kind is each.VAR_KEYWORD for each in signature_of(self.target).parameters.values())

    def check(self, settings: Mapping[str, Any], *, resolve: bool = True) -> tuple[dict[str, Any], list[Fault]]:
        """Convert settings to their types; returns the good ones, and the faults.

        Without `resolve`, a setting with a reference is left out, and only the form of the reference is checked.
        """
        values, faults = {}, []
        for name, value in settings.items():
            setting = self.settings.get(name)
            try:
                if setting is None and not self.takes_any_setting:
                    raise ValueError(unknown("setting", name, self.settings))
                secrets.check_references(value)
                if resolve or not secrets.has_reference(value):
                    resolved = secrets.resolve({name: value}, secret=bool(setting and setting.secret))[name]
                    values[name] = typed(resolved, setting.annotation if setting else Any)
            except ValueError as cause:
                faults.append(Fault((name,), str(cause)))
        for name, setting in self.settings.items():
            misspelled = any(fault.message.endswith(f"mean {name!r}?") for fault in faults)
            if setting.required and name not in settings and not misspelled:
                about = f": {setting.doc.partition('. ')[0].rstrip('.')}" if setting.doc else ""
                faults.append(Fault((name,), f"missing. The {self.name} {self.kind} needs this setting{about}"))
        return values, faults

    def bind(self, settings: Mapping[str, Any]) -> Any:
        """An instance of the class, or the function with its settings and attributes. Raises InvalidPipeline."""
        values, faults = self.check(settings)
        if faults:
            raise InvalidPipeline(faults)
        try:
            if inspect.isclass(self.target):
                return self.target(**values)
            if hasattr(self.target, "validate"):
                self.target.validate(**values)
            return functools.update_wrapper(functools.partial(self.target, **values), self.target)
        except (ValueError, ConnectException) as cause:
            raise InvalidPipeline([Fault((), str(cause))]) from None
        except Exception as cause:
            raise InvalidPipeline([Fault((), explain(cause))]) from None


def bind(kind: Kind, step: Step, directory: str | None = None) -> Any:
    """The function or instance for a step, with its references resolved. Raises InvalidPipeline."""
    try:
        return find(kind, step.type, directory).bind(step.settings)
    except InvalidPipeline as invalid:
        raise InvalidPipeline([Fault((kind, *each.path), each.message) for each in invalid.faults]) from None


def find(kind: Kind, name: str, directory: str | None = None) -> Plugin:
    """The plugin that a type names; a module is looked for in `directory` first. Raises InvalidPipeline."""
    try:
        target = name if ":" in name else builtins(kind).get(name) or _installed(kind).get(name)
        if target is None:
            raise ValueError(unknown(kind, name, names(kind)))
        return wrap(kind, name, load(target, directory) if isinstance(target, str) else target)
    except ValueError as cause:
        raise InvalidPipeline([Fault(("type",), str(cause))]) from None


def wrap(kind: Kind, name: str, target: Any) -> Plugin:
    """The plugin for a function, a class or an OMCI class. Raises ValueError if it cannot be of that kind."""
    if any(base.__module__.startswith(f"{_PACKAGE}.omci") for base in getattr(target, "__mro__", ())):
        target = load(f"{_PACKAGE}.omci:adapt")(kind, target)
    if not callable(target):
        raise ValueError(f"{name} is not a function or class")
    is_class = inspect.isclass(target)
    first = "self" if is_class else {"source": "context", "sink": "records"}.get(kind, "record")
    try:
        signature_of(target).bind(*([] if is_class else [first]), **_settings(target))
    except TypeError:
        raise ValueError(f"{name} must take ({first}, *, settings): its settings come after the *") from None
    if kind == "sink" and is_class and not hasattr(target, "put"):
        raise ValueError(f"{name} is not a sink: it has no method put(records)")
    if kind == "sink" and (inspect.isgeneratorfunction(target) or inspect.isasyncgenfunction(target)):
        raise ValueError(f"{name} is not a sink: it yields, like a source")
    if kind == "source" and inspect.iscoroutinefunction(target):
        raise ValueError(f"{name} is not a source: it must yield its records")
    if kind == "transform" and (inspect.iscoroutinefunction(target) or inspect.isgeneratorfunction(target)):
        raise ValueError(f"{name} is not a transform: it must be a plain function, without async or yield")
    return Plugin(kind, name, target)


def names(kind: Kind) -> list[str]:
    """The built-in and installed types of a kind."""
    return list({**builtins(kind), **_installed(kind)})


def builtins(kind: Kind) -> Mapping[str, Any]:
    """The built-in types of a kind, each with its function, class or `module:attribute`."""
    if kind in _TABLES:
        return dict(load(f"{_PACKAGE}.{_TABLES[kind]}"))
    return {name: f"{_PACKAGE}.builtin.{target}" for name, target in _CONNECTORS[kind].items()}


def load(target: str, directory: str | None = None) -> Any:
    """Import `module:attribute`. Raises ValueError that says why it cannot be."""
    module, _, attribute = target.partition(":")
    if module.endswith(".py") or not re.fullmatch(r"\w[\w.-]*:[\w.]+", target):
        raise ValueError(f"{target!r} is not module:attribute. For `clean` in steps.py, write steps:clean")
    try:
        found = _import(module, directory)
    except (Exception, SystemExit) as cause:
        if isinstance(cause, ModuleNotFoundError) and f"{module}.".startswith(f"{cause.name}."):
            raise ValueError(
                f"there is no module {module}. Put it in the directory of the pipeline file, or install it"
            ) from None
        raise ValueError(f"cannot import {module}: {explain(cause)}") from None
    for part in attribute.split("."):
        if not hasattr(found, part):
            raise ValueError(unknown("attribute", part, (each for each in dir(found) if not each.startswith("_"))))
        found = getattr(found, part)
    return found


def explain(cause: BaseException) -> str:
    """An exception of a plugin in one line: the extra that is missing, or the place where it was raised."""
    if isinstance(cause, ModuleNotFoundError):
        for extra, libraries in _EXTRAS.items():
            if (cause.name or "").partition(".")[0] in libraries:
                return f'{cause.name} is not installed: pip install "openmessaging[{extra}]"'
    frames = [each for each in traceback.extract_tb(cause.__traceback__) if not each.filename.startswith("<")]
    place = f" ({frames[-1].filename}, line {frames[-1].lineno})" if frames else ""
    return secrets.redact(f"{type(cause).__name__}: {cause}{'' if isinstance(cause, SyntaxError) else place}")


def _installed(kind: Kind) -> dict[str, str]:
    from importlib.metadata import entry_points

    return {each.name: f"{each.module}:{each.attr}" for each in entry_points(group=f"openmessaging.{kind}s")}


def _import_alone(module: str) -> ModuleType:
    """Import one plugin at a time. Python fails two threads that enter a package by different modules."""
    if module not in _imported:  # a loaded plugin must not wait for a slow one
        with _IMPORTING:
            importlib.import_module(module)
        _imported.add(module)
    return importlib.import_module(module)


def _import(module: str, directory: str | None) -> ModuleType:
    if directory is None or module.startswith("openmessaging."):
        return _import_alone(module)
    with _REFRESHING:
        importlib.invalidate_caches()  # a worker may be older than the module
    if directory not in sys.path:
        sys.path.append(directory)  # last, so that a user's queue.py does not replace Python's
    top = module.partition(".")[0]
    beside = PathFinder.find_spec(top, [directory])
    origin = beside.origin if beside else None
    if origin is None or getattr(importlib.util.find_spec(top), "origin", None) == origin:
        return _import_alone(module)
    # The name is taken, perhaps by the steps.py of another pipeline, so the directory becomes a package.
    spec = ModuleSpec(f"_pipeline_{hashlib.sha256(ascii(directory).encode()).hexdigest()[:12]}", None)
    spec.submodule_search_locations = [directory]
    sys.modules.setdefault(spec.name, importlib.util.module_from_spec(spec))
    return _import_alone(f"{spec.name}.{module}")


@functools.lru_cache(maxsize=256)
def _settings(target: Any) -> dict[str, Setting]:
    section = _ARGS.search(inspect.getdoc(target) or "")
    docs = dict(re.findall(r"^ {4}(\w+): (.*(?:\n {5}.*)*)", section[1] if section else "", re.MULTILINE))
    is_class = inspect.isclass(target)
    settings = {}
    for name, each in signature_of(target).parameters.items():
        if each.kind is each.KEYWORD_ONLY or (is_class and each.kind is each.POSITIONAL_OR_KEYWORD):
            annotation = Any if each.annotation is each.empty else _evaluate(each.annotation, target)
            required, doc = each.default is each.empty, " ".join(docs.get(name, "").split())
            default = None if required else each.default
            settings[name] = Setting(name, annotation, required, default, _is_secret(annotation), doc)
    return settings


def _evaluate(annotation: Any, target: Any) -> Any:
    """An annotation as a type. Each is evaluated alone, since others may be imported only for type checkers."""
    function = inspect.unwrap(target.__init__ if inspect.isclass(target) else target)
    scope = getattr(function, "__globals__", None) or getattr(inspect.getmodule(target), "__dict__", {})
    holder = SimpleNamespace(__annotations__={"value": annotation})
    try:
        return get_type_hints(holder, {"Secret": Secret, **scope}, include_extras=True)["value"]
    except NameError:
        return Any


def _is_secret(annotation: Any) -> bool:
    return annotation == Secret or any(map(_is_secret, get_args(annotation)))


def _type_text(annotation: Any) -> str:
    origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if origin is Annotated:
        return "secret" if annotation == Secret else _type_text(arguments[0])
    if origin is Literal:
        return ", ".join(f"`{each}`" for each in arguments)
    if origin in (Union, UnionType):
        return " or ".join(dict.fromkeys(_type_text(each) for each in arguments if each is not NoneType))
    words = {bool: "boolean", int: "integer", float: "number", str: "text", Mapping: "mapping", Collection: "list"}
    for base, word in (*words.items(), (msgspec.Struct, "mapping")):
        if isinstance(origin, type) and issubclass(origin, base):
            return word
    return str(getattr(origin, "__name__", "any")).lower()
