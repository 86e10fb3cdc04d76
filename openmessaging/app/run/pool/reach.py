"""Finds the sockets and files that functions use, by reading their bytecode. It runs none of that code.

A search starts at the functions, and follows each name in their code: global variables, closures, attributes and the
app's other functions. When it comes to an object of a library, such as a database connection, it collects the
descriptors inside that object. It misses what the code finds by a computed name, as with `getattr`.

`may_use` errs towards too many descriptors, and decides which process gets a connection. `relies_on` errs towards too
few, because a worker refuses to start on its word.
"""

from __future__ import annotations

import dis
import gc
import inspect
import site
import sys
import sysconfig
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, partial
from types import (
    CellType,
    CodeType,
    FrameType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any

from openmessaging.app.run.pool import libraries
from openmessaging.app.run.pool.control_flow import ControlFlow
from openmessaging.system.descriptors import Descriptor

_MAX_OBJECTS = 20_000
"""A search ends after this many objects."""
_MAX_ITEMS = 100
"""A larger collection is taken for data, and its items are not searched."""
_MAX_DEPTH = 8
"""How many references may lie between a library's object and its socket."""
_IMPLICIT_METHODS = ("__call__", "__enter__", "__exit__", "__aenter__", "__aexit__", "__getattr__", "__getitem__")
"""Python calls these methods although the code does not name them."""
_RECONNECTING = {"connect", "reconnect", "ping", "create_connection", "cache_clear"}
"""Code that has one of these names may replace a connection that it finds closed."""
_CACHED_FUNCTION = type(cache(len))
_NAMING_OPCODES = {*dis.hasname, *dis.hasconst}
_LIBRARY_FOLDERS = (sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages())


def may_use(functions: Iterable[object]) -> set[Descriptor]:
    """Return the descriptors inside all library objects that the functions refer to."""
    search = _Search(functions)
    return search.descriptors(lambda _kind: True)


def relies_on(functions: Iterable[object], *, in_every_call: bool) -> set[Descriptor]:
    """Return the descriptors that the functions use, and that neither they nor their libraries would open again.

    With `in_every_call`, a use counts only if the function cannot return without it.
    """
    functions = list(functions)
    whole = _Search(functions)
    if whole.names & _RECONNECTING:
        return set()

    # A variable that the code assigns to may hold a new connection by the time that it is used.
    search = _Search(functions, skipped=whole.assigned, in_every_call=in_every_call)

    def is_needed(kind: type) -> bool:
        # Code that only passes an object on, or looks at its attributes, does not miss the connection.
        methods = search.names.difference(_IMPLICIT_METHODS)
        is_called = any(callable(getattr(kind, name, None)) for name in methods)
        return is_called and libraries.stays_closed(kind, whole.names)

    return search.descriptors(is_needed)


def is_library(module_name: object) -> bool:
    """Return whether a module is one of ours, of Python or of an installed package, or is not imported."""
    module = sys.modules.get(str(module_name))
    if module is None or _package_of(module_name) in ("openmessaging", *sys.builtin_module_names):
        return True
    return str(getattr(module, "__file__", None)).startswith(_LIBRARY_FOLDERS)


class _Search:
    """A search for the objects that functions refer to. Creating it runs the search.

    It checks classes with `type`, because `isinstance` would make a lazy proxy create its object.

    Args:
        functions: The functions and other objects at which to start.
        skipped: The variables and attributes not to follow, written as in `assigned`.
        in_every_call: Whether to read only the instructions that a function cannot return without.
    """

    def __init__(self, functions: Iterable[object], skipped: Iterable[str] = (), in_every_call: bool = False) -> None:
        self.names = set(_IMPLICIT_METHODS)
        """The names and strings in the code. Any of them may be the name of an attribute, or the key of a dict."""
        self.assigned: set[str] = set()
        """The global variables (`db`) and attributes (`.db`) that the code assigns to."""

        self._skipped = set(skipped)
        self._in_every_call = in_every_call

        self._unread = list(functions)
        self._seen: dict[int, object] = {}
        """Maps `id()` to each object already searched. The reference keeps Python from reusing that id."""
        self._packages = {_package_of(getattr(each, "__module__", None)) for each in self._unread}

        self._library_objects: list[object] = []
        self._namespaces: list[dict[Any, Any]] = []
        """The members of the modules, classes, instances and dicts found. Only those in `names` are followed."""
        self._dicts: list[dict[Any, Any]] = []
        """The plain dicts in `_namespaces`. The code may look up a computed key in one of these."""
        self._held_by_us: set[int] = set()
        """The ids of the attributes of our own objects. They stay out of `_dicts`, as all jobs share `app.state`."""

        self._run()

    def _run(self) -> None:
        # Code that is read later may name a member of an object that was found earlier.
        while self._unread and len(self._seen) < _MAX_OBJECTS:
            self._read_all()

            self._unread = self._unseen(self._named_members())
            if not self._unread:
                self._unread = self._unseen(self._members_by_computed_key())

    def descriptors(self, is_wanted: Callable[[type], bool]) -> set[Descriptor]:
        """Return the descriptors inside the library objects whose class `is_wanted` accepts."""
        found = set()
        for holder in self._library_objects:
            with suppress(Exception):  # An object that raises when it is inspected is left out.
                if is_wanted(type(holder)):
                    found |= self._descriptors_in(holder)
        return found

    def _descriptors_in(self, holder: object) -> set[Descriptor]:
        """Return the descriptors of a library object and of its parts, which are searched breadth first."""
        found = set()
        seen = {id(holder)}
        level = [holder]
        for _ in range(_MAX_DEPTH):
            inner = []
            for each in level:
                if descriptor := _descriptor_of(each):
                    found.add(descriptor)
                else:
                    inner += gc.get_referents(each)[:_MAX_ITEMS]

            level = [each for each in inner if id(each) not in seen and self._is_part(each)][:_MAX_OBJECTS]
            seen.update(map(id, level))
        return found

    def _is_part(self, value: object) -> bool:
        """Return whether a value may be a part of the library object that refers to it, unlike a callback."""
        kind = type(value)
        if issubclass(kind, ModuleType | FunctionType | MethodType | FrameType | type | str | bytes | int):
            return False
        return not _is_ours(kind) and not self._is_of_app(kind.__module__)

    def _read_all(self) -> None:
        while self._unread and len(self._seen) < _MAX_OBJECTS:
            value = self._unread.pop()
            if id(value) not in self._seen:
                self._seen[id(value)] = value
                with suppress(Exception):  # An object that raises when it is inspected is left out.
                    self._read(value)

    def _unseen(self, values: Iterable[object]) -> list[object]:
        return [each for each in values if id(each) not in self._seen]

    def _named_members(self) -> Iterator[object]:
        for namespace in self._namespaces:
            for name in namespace.keys() & self.names:
                if f".{name}" not in self._skipped:
                    yield namespace.get(name)

    def _members_by_computed_key(self) -> Iterator[object]:
        """Yield the values of each dict of which the code names no key, as in `shards[region]`."""
        for members in self._dicts:
            if members.keys().isdisjoint(self.names):
                yield from self._any_of(members.values())

    def _any_of(self, items: Iterable[object]) -> list[object]:
        """Return the items of a collection that are searched if it is not known which one the code picks."""
        if not self._in_every_call:
            return list(items)

        # If the code picks one of several functions or objects of the app, none of them runs in every call.
        return [each for each in items if not callable(each) and not self._is_of_app(type(each).__module__)]

    def _read(self, value: Any) -> None:
        """Find the objects that a value refers to, and queue them to be searched."""
        kind = type(value)
        if value is None or issubclass(kind, str | bytes | int | float):
            return

        if kind is FunctionType:
            self._read_function(value)
        elif kind is MethodType:
            self._unread += [value.__func__, value.__self__]
        elif issubclass(kind, partial | property | staticmethod | classmethod):
            self._read_wrapper(value)
        elif issubclass(kind, ModuleType):
            if self._is_of_app(value.__name__):
                self._namespaces.append(vars(value))
        elif issubclass(kind, type):
            if self._is_of_app(value.__module__):
                self._read_class(value)
                self._unread.append(value.__init__)
        elif kind in (dict, list, tuple):
            self._read_collection(value)
        else:
            self._read_instance(value)

    def _read_function(self, function: FunctionType) -> None:
        cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
        self._unread += function.__defaults__ or ()
        self._unread += (function.__kwdefaults__ or {}).values()

        # A decorator copies `__module__` to its wrapper, whose globals tell where it was really written.
        if self._is_of_app(function.__globals__.get("__name__")):
            self._read_code(function.__code__, function.__globals__, cells)
        else:  # A library's decorator keeps the app's function in one of these places.
            self._unread += [vars(function).get("__wrapped__"), *gc.get_referents(*cells.values())]

    def _read_code(self, code: CodeType, variables: dict[str, Any], cells: dict[str, CellType]) -> None:
        connections = {name for name in code.co_names if libraries.stays_closed(type(variables.get(name)), set())}
        flow = ControlFlow(code, known_true=connections)
        instructions = flow.unavoidable() if self._in_every_call else flow.possible()

        for instruction in instructions:
            name = instruction.argval
            if instruction.opcode in _NAMING_OPCODES and isinstance(name, str):
                self.names.add(name)

            match instruction.opname:
                case "LOAD_CONST" if isinstance(name, CodeType) and not self._in_every_call:
                    self._read_code(name, variables, cells)
                case "LOAD_DEREF" if name in cells:
                    self._unread += gc.get_referents(cells[name])
                case "LOAD_GLOBAL" if name not in self._skipped:
                    self._unread.append(variables.get(name))
                case "IMPORT_NAME":
                    relative = f"{variables.get('__package__')}.{name}".rstrip(".")
                    self._unread += [sys.modules.get(name), sys.modules.get(relative)]
                case "STORE_GLOBAL":
                    self.assigned.add(name)
                case "STORE_ATTR":
                    self.assigned.add(f".{name}")

    def _read_wrapper(self, wrapper: Any) -> None:
        if isinstance(wrapper, partial):
            self._unread += [wrapper.func, *wrapper.args, *wrapper.keywords.values()]
        elif isinstance(wrapper, property):
            self._unread.append(wrapper.fget)
        else:
            self._unread.append(wrapper.__func__)

    def _read_class(self, kind: type) -> None:
        for base in kind.__mro__:
            if self._is_of_app(base.__module__):
                self._namespaces.append({name: each for name, each in vars(base).items() if name != "__init__"})

    def _read_collection(self, collection: dict[Any, Any] | list[Any] | tuple[Any, ...]) -> None:
        if len(collection) > _MAX_ITEMS:
            return

        if isinstance(collection, dict):
            members = collection.copy()
            self._namespaces.append(members)
            if id(collection) not in self._held_by_us:
                self._dicts.append(members)
            self._unread += self._any_of(each for key, each in members.items() if type(key) is not str)
        else:
            self._unread += self._any_of(collection)

    def _read_instance(self, instance: object) -> None:
        kind = type(instance)
        attributes = _attributes_of(instance)
        self._namespaces.append(attributes)
        self._read_class(kind)

        # Our own objects are not unwrapped, since code that enqueues a task does not run its function.
        if _is_ours(kind):
            self._held_by_us.update(map(id, attributes.values()))
        elif kind is _CACHED_FUNCTION:
            self._read_cached_function(instance)
        elif "__wrapped__" in attributes:
            self._unread += [attributes["__wrapped__"], *gc.get_referents(instance)]
        elif not all(self._is_of_app(base.__module__) for base in kind.__mro__[:-1]):
            self._library_objects.append(instance)

    def _read_cached_function(self, cached: Any) -> None:
        """Read the results that `functools.cache` has stored, and the cached function if it may run again."""
        function = inspect.unwrap(cached)
        for held in gc.get_referents(cached):
            if held is not cached.__wrapped__ and held is not vars(cached):
                self._unread.append(held)

        has_results = cached.cache_info().currsize > 0
        takes_arguments = function.__code__.co_argcount > len(function.__defaults__ or ())
        if not has_results or (takes_arguments and not self._in_every_call):
            self._unread.append(cached.__wrapped__)

    def _is_of_app(self, module_name: object) -> bool:
        """Return whether a module is the app's own: it is not installed, or is in the package of the functions."""
        package = _package_of(module_name)
        if package == "openmessaging" or package in sys.stdlib_module_names:
            return False
        return package in self._packages or not is_library(module_name)


def _package_of(module_name: object) -> str:
    return str(module_name).partition(".")[0]


def _is_ours(kind: type) -> bool:
    return _package_of(kind.__module__) == "openmessaging"


def _attributes_of(instance: object) -> dict[str, Any]:
    """Return what an object stores in its dict and its slots, without calling its own methods."""
    attributes = {}
    with suppress(AttributeError):
        attributes.update(object.__getattribute__(instance, "__dict__"))

    for base in type(instance).__mro__:
        for name, member in vars(base).items():
            if type(member) is MemberDescriptorType:
                with suppress(AttributeError):
                    attributes[name] = member.__get__(instance)
    return attributes


def _descriptor_of(value: object) -> Descriptor | None:
    """Return the descriptor of a socket, a file or a connection, or None if a value has no open one."""
    fileno = getattr(type(value), "fileno", None)
    if fileno is None:
        return None

    try:
        return Descriptor.of(fileno(value))
    except Exception:  # Each library has its own error for a closed connection.
        return None
