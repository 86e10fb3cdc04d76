"""The parameters of a task: checks and writes arguments at the sender, and reads them in the worker."""

from __future__ import annotations

import inspect
import sys
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import cached_property, lru_cache, partial
from typing import Any, NamedTuple

from msgspec import Raw, json

from openmessaging.model.arguments.conversion import from_numpy, is_numpy_scalar, with_article
from openmessaging.model.arguments.signatures import signature_of
from openmessaging.model.formats.pydantic_types import is_pydantic
from openmessaging.model.formats.secrets import names_secret
from openmessaging.model.jobs.call import SecretPaths, TaskCall, read_call
from openmessaging.runtime.listener import Retry, function_of, name_of
from openmessaging.tasks.arguments import models, values
from openmessaging.tasks.arguments.annotations import Convert, converter, resolved
from openmessaging.tasks.arguments.masking import WHOLE_VALUE, find_secrets


class Arguments(NamedTuple):
    """What a task is called with."""

    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class ArgumentMismatch(Retry):
    """A call has missing or unknown arguments. As a `Retry`, it passes the app's rules for exceptions."""


class TaskResult(NamedTuple):
    """What a task has returned, as JSON."""

    data: bytes
    secrets: SecretPaths


class Parameters:
    """The parameters of a function. `names` are the local names at its definition, for annotations that are text."""

    def __init__(self, function: Callable[..., Any], names: Mapping[str, Any]) -> None:
        self._function = function
        self._names = names
        self._signature = signature_of(function)
        self._places = lru_cache(64)(self._bind)
        self.check_forwarded: Callable[[TaskCall], object] | None = None
        """For a function that passes its arguments on to another, raises TypeError if they do not fit that one."""

    @property
    def signature(self) -> inspect.Signature:
        """The function's signature, with types for its annotations."""
        written = self._signature
        typed = [each.replace(annotation=self._resolved(each.annotation)) for each in written.parameters.values()]
        return written.replace(parameters=typed, return_annotation=self._resolved(written.return_annotation))

    @property
    def names(self) -> list[str]:
        """The names of the parameters, in order."""
        return list(self._signature.parameters)

    def write(self, args: Sequence[Any], kwargs: Mapping[str, Any], ahead: int = 0) -> TaskCall:
        """Encode the arguments that follow `ahead` others. Raises TypeError for what would not arrive as it is."""
        names = self._places(ahead + len(args), *kwargs)[ahead:]
        call = TaskCall()

        for index, (name, value) in enumerate(zip(names, args, strict=False)):
            data, secrets = self._write(name, value)
            call.args.append(data)
            if secrets or name in self._secret_names:
                call.secret_args[index] = secrets

        for name, (keyword, value) in zip(names[len(args) :], kwargs.items(), strict=True):
            call.kwargs[keyword], secrets = self._write(name, value)
            if secrets or name in self._secret_names:
                call.secret_kwargs[keyword] = secrets
        return call

    def mark_secrets(self, body: bytes) -> bytes:
        """Mark the arguments of a call whose annotations name secrets, unless its sender has searched them."""
        if not self._secret_names:
            return body

        call = read_call(body or b"{}")
        places: list[int | str] = [*range(len(call.args)), *call.kwargs]
        with suppress(TypeError):  # If the arguments do not fit, any of them may be the secret.
            names = self._places(len(call.args), *call.kwargs)
            places = [place for place, name in zip(places, names, strict=True) if name in self._secret_names]

        for place in places:
            if isinstance(place, int):
                call.secret_args.setdefault(place, WHOLE_VALUE)
            else:
                call.secret_kwargs.setdefault(place, WHOLE_VALUE)
        return json.encode(call)

    def mismatch(self, call: TaskCall) -> str | None:
        """Say which argument of a call is missing or unknown, if one is."""
        try:
            self._places(len(call.args), *call.kwargs)
            if self.check_forwarded is not None:
                self.check_forwarded(call)
        except TypeError as failure:
            return str(failure)
        return None

    def read(self, call: TaskCall) -> Arguments:
        """Decode arguments. Raises TypeError if they do not fit the parameters, ValueError for a wrong value."""
        count = len(call.args)
        places = self._places(count, *call.kwargs)
        args = tuple(map(self._read, places, call.args, strict=False))
        if not call.kwargs:
            return Arguments(args, {})

        keyword_values = map(self._read, places[count:], call.kwargs.values(), strict=True)
        return Arguments(args, dict(zip(call.kwargs, keyword_values, strict=True)))

    def bind(self, call: TaskCall) -> inspect.BoundArguments:
        """Decode the arguments of a call, and add the defaults. Raises as `read`."""
        args, kwargs = self.read(call)
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return bound

    def by_name(self, call: TaskCall) -> dict[str, Any]:
        """The written arguments of a call, the same whether they were given by place, by name or by default."""
        found = self._signature.bind(*call.args, **call.kwargs).arguments
        for name, each in self._signature.parameters.items():
            if name in found and each.default is not each.empty:
                with suppress(TypeError):
                    if values.write(each.default) == bytes(found[name]):
                        del found[name]
        return found

    def result(self, value: Any) -> Any:
        """A result as the annotated type, or else as it is: the work is done, whatever the annotation says."""
        try:
            return self._converters["return"](value)
        except TypeError, ValueError:
            return value

    def write_result(self, value: Any) -> TaskResult:
        """Encode a result. Raises TypeError, also for a model that would come back with other content."""
        data = values.write(value)
        may_have_model = type(value) not in values.PLAIN and "pydantic" in sys.modules
        if may_have_model and self._signature.return_annotation is not self._signature.empty:
            with suppress(ValueError):  # whoever reads it is told
                if change := describe_change(value, self.result(values.read(data)), needs_class=False):
                    raise TypeError(change)
        return TaskResult(data, self._result_secrets(value, data))

    def _result_secrets(self, value: Any, data: bytes) -> SecretPaths:
        """Return where `data`, an encoded result, has secrets. The annotation may make one of a plain string."""
        if "return" in self._secret_names:
            with suppress(ValueError):
                value = [value, self.result(values.read(data))]
        return find_secrets(value, data)

    def _bind(self, count: int, *keywords: str) -> list[str]:
        """The parameter of each argument. Raises TypeError."""
        try:
            bound = self._signature.bind(*range(count), **{name: at for at, name in enumerate(keywords, count)})
        except TypeError as cause:
            raise TypeError(f"{name_of(self._function)}(): {cause}") from None
        names: dict[int, str] = {}
        for name, at in bound.arguments.items():
            names |= dict.fromkeys(at.values() if isinstance(at, dict) else at if isinstance(at, tuple) else [at], name)
        return [names[at] for at in range(len(names))]

    def _write(self, name: str, value: Any) -> tuple[Raw, SecretPaths]:
        try:
            data = values.write(value)
        except TypeError as cause:
            raise TypeError(f"{self._place(name)}: {cause}. Convert it, or send its id") from None
        if type(value) in self._plain_types[name]:
            return Raw(data), []

        try:
            arrived = self._read(name, data)
        except ValueError as cause:
            raise TypeError(str(cause)) from None
        if change := describe_change(value, arrived):
            raise TypeError(f"{self._place(name)}: {change}. Name its class in the annotation, or convert it")

        # The annotation may make a secret of a plain string, or the reverse.
        return Raw(data), find_secrets([value, arrived], data)

    def _read(self, name: str, data: bytes | Raw) -> Any:
        try:
            value = values.read(data)
            if type(value) in self._plain_types[name]:
                return value
            if value is None and self._signature.parameters[name].default is None:
                return None
            return self._converters[name](value)
        except (TypeError, ValueError) as cause:
            raise ValueError(f"{self._place(name)}: {cause}") from None

    def _place(self, name: str) -> str:
        return f"{name_of(self._function)}(), argument {name}"

    @cached_property
    def _converters(self) -> dict[str, Convert]:
        return {name: converter(annotation) for name, annotation in self._annotations.items()}

    @cached_property
    def _plain_types(self) -> dict[str, set[object]]:
        """For each parameter, the types whose values need no conversion and cannot be secrets."""
        return {
            name: {kind for kind in values.PLAIN if annotation is kind or annotation is Any}
            for name, annotation in self._annotations.items()
        }

    @cached_property
    def _secret_names(self) -> set[str]:
        return {name for name, annotation in self._annotations.items() if names_secret(annotation)}

    @cached_property
    def _annotations(self) -> dict[str, Any]:
        """Made at the first use, when the classes that follow the function in its file exist too."""
        annotations = {name: each.annotation for name, each in self._signature.parameters.items()}
        annotations["return"] = self._signature.return_annotation
        return {name: self._resolved(each) for name, each in annotations.items()}

    def _resolved(self, annotation: Any) -> Any:
        module = getattr(function_of(inspect.unwrap(self._function)), "__globals__", {})
        return resolved(annotation, {**module, **self._names})


def describe_change(sent: Any, arrived: Any, *, needs_class: bool = True, in_model: bool = False) -> str:
    """Compare a value with its copy after encoding and decoding, and describe the first change that matters.

    Args:
        sent: The original value.
        arrived: The decoded copy.
        needs_class: Whether it matters that an object loses its class, as a dataclass that arrives as a dict does.
        in_model: Whether the value is inside a pydantic model, where any change of content matters.

    Returns:
        The description, or an empty string if the value arrives intact.
    """
    if type(sent) in values.PLAIN and (not in_model or sent == arrived):
        return ""

    if is_numpy_scalar(sent) and type(arrived) is not type(sent):
        with suppress(TypeError):
            sent = from_numpy(sent)

    fields = values.fields_of(sent)
    is_validated = is_pydantic(type(sent))

    if type(arrived) is not type(sent):
        loses_class = _depends_on_class(sent, is_record=fields is not None or is_validated)
        if loses_class or (in_model and sent != arrived):
            return _change_of_class(sent, arrived) if needs_class or in_model else ""

    if models.is_model(sent):
        return _change_of_model(sent, arrived)

    sent, arrived = _as_sequences(sent, arrived, fields)
    are_sequences = isinstance(sent, list | tuple | deque) and isinstance(arrived, list | tuple | deque)
    if are_sequences and len(sent) == len(arrived):
        compare = partial(describe_change, needs_class=needs_class, in_model=in_model or is_validated)
        return next(filter(None, map(compare, sent, arrived, strict=False)), "")

    if in_model and _differs(sent, arrived):
        return "its value would change"
    return ""


def _depends_on_class(value: Any, *, is_record: bool) -> bool:
    """Return whether a value is no longer the same without its class. A record is a dataclass, Struct or model."""
    has_class = is_record or isinstance(value, Enum) or hasattr(value, "_fields")
    # A member of an enum of strings or numbers, such as Django's choices, equals its value.
    return has_class and not isinstance(value, str | int)


def _change_of_class(sent: Any, arrived: Any) -> str:
    kind = dict if isinstance(arrived, models.Fields) else type(arrived)
    return f"{with_article(type(sent))} would arrive as {with_article(kind)}"


def _as_sequences(sent: Any, arrived: Any, fields: dict[str, Any] | None) -> tuple[Any, Any]:
    """Turn two records, mappings or sets into lists whose items correspond. Other values are returned as they are."""
    if fields is not None:
        return list(fields.values()), [getattr(arrived, name, None) for name in fields]

    if isinstance(sent, Mapping) and isinstance(arrived, dict):
        return list(sent.items()), list(arrived.items())

    if isinstance(sent, set | frozenset) and isinstance(arrived, set | frozenset):
        # Equal members can differ in their class, so each is paired with its own copy.
        copy_of = {each: each for each in arrived}
        common = [each for each in sent if each in copy_of]
        return [*common, *sent - arrived], [*map(copy_of.get, common), *arrived - sent]

    return sent, arrived


def _change_of_model(sent: Any, arrived: Any) -> str:
    before, after = models.values_of(sent), models.values_of(arrived)
    for name, value in before.items():
        change = describe_change(value, after.get(name), in_model=True)
        if not change and name != "root" and (name in sent.model_fields_set) != (name in arrived.model_fields_set):
            change = "whether it was set would be lost"
        if change:
            return f"{type(sent).__name__}.{name}: {change}"
    return ""


def _differs(sent: Any, arrived: Any) -> bool:
    """Whether two values are known to differ, which NaN, arrays and objects without `__eq__` are not."""
    equals: object = type(sent).__eq__
    return equals is not object.__eq__ and (sent != arrived) is True and sent == sent
