"""A griffe extension for the site, which shows `**options: Unpack[SomeTypedDict]` as separate keyword parameters.

An option's text comes from the function's own `Args:`, or else from the docstring under the field of the `TypedDict`.
Griffe's `unpack_typeddict` cannot be used, because it drops inherited fields and repeats the options of `Args:`.
"""

from typing import Any

import griffe


class ShowOptions(griffe.Extension):
    """Expands the options of each function. The site does not show overloads."""

    def on_function(self, *, func: griffe.Function, **_: Any) -> None:
        """Replace the function's `**` parameter by the options, in its signature and in its docstring."""
        overloads = func.overloads or []
        # The implementation may have `**fields: Any`, where only an overload names the `TypedDict`.
        options = next(filter(None, map(options_of, [func, *overloads])), None)
        rest = rest_of(func)
        if options is None or rest is None:
            return

        # The docstring is parsed while the signature has both the options and the `**` parameter, since it names both.
        add_parameters(func, options)
        describe(func, rest.name, options)
        del func.parameters[-1]


def rest_of(function: griffe.Function) -> griffe.Parameter | None:
    """Return a function's `**` parameter, if it has one."""
    return next((each for each in function.parameters if each.kind is griffe.ParameterKind.var_keyword), None)


def options_of(function: griffe.Function) -> list[griffe.Attribute]:
    """Return the fields of the `TypedDict` that a function unpacks, including inherited ones."""
    rest = rest_of(function)
    annotation = rest.annotation if rest else None
    if not isinstance(annotation, griffe.ExprSubscript) or annotation.canonical_path != "typing.Unpack":
        return []

    assert isinstance(annotation.slice, griffe.Expr)
    declared = function.modules_collection[annotation.slice.canonical_path]
    classes = [*reversed(declared.mro()), declared]
    return [member for each in classes for member in each.members.values() if member.is_attribute]


def add_parameters(function: griffe.Function, options: list[griffe.Attribute]) -> None:
    """Insert the options that a function does not name before its `**` parameter."""
    *named, rest = function.parameters
    keyword_only = griffe.ParameterKind.keyword_only
    added = [
        griffe.Parameter(option.name, annotation=option.annotation, kind=keyword_only, default="...")
        for option in options
        if option.name not in function.parameters
    ]
    function.parameters = griffe.Parameters(*named, *added, rest)


def describe(function: griffe.Function, rest: str, options: list[griffe.Attribute]) -> None:
    """Give each option an entry under `Args:`. A docstring without that section refers to another, and is left."""
    sections = function.docstring.parsed if function.docstring else []
    for section in sections:
        if not isinstance(section, griffe.DocstringSectionParameters):
            continue

        section.value = [entry for entry in section.value if entry.name.lstrip("*") != rest]
        described = {entry.name for entry in section.value}
        for option in options:
            if option.name not in described:
                text = option.docstring.value if option.docstring else ""
                entry = griffe.DocstringParameter(option.name, description=text, annotation=option.annotation)
                section.value.append(entry)
