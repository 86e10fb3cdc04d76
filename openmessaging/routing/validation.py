"""Validation of routes: operators, targets and cycles."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from openmessaging.model.destination import check_name
from openmessaging.model.driver.routing import KEY, Assign, Deduplicate, Operator, Route, Sample, Transform
from openmessaging.model.errors import OMSRuntimeException, bad_argument, bad_format
from openmessaging.model.key_value import KeyValue
from openmessaging.routing.steps import step_of

MAX_TARGETS = 8
MAX_OPERATORS = 32
MAX_SECONDS = 366 * 86_400.0
_DEAD = ".dead-letter"


def check_operators(operators: Sequence[Operator]) -> None:
    """Validate a route's operators.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a range or syntax error, OMSMessageFormatException
    (`Code.BAD_REQUEST`) for an invalid property name.
    """
    if len(operators) > MAX_OPERATORS:
        step = "Move the remaining operators to a second route that follows this one"
        raise bad_argument(
            f"{len(operators)} operators, the limit is {MAX_OPERATORS}", next_step=step, field="operators"
        )
    for number, operator in enumerate(operators):
        _check(operator)
        step_of(operator, number)


def _check(operator: Operator) -> None:
    match operator:
        case Sample():
            _require(
                0 < operator.share <= 1, f"sample: the share must be above 0 and at most 1, not {operator.share!r}"
            )
        case Deduplicate():
            good = 0 < operator.window <= MAX_SECONDS
            _require(
                good, f"deduplicate: the window must be above 0 seconds and at most a year, not {operator.window!r}"
            )
        case Transform():
            _require(operator.function.isprintable() and operator.function != "", "call: a function needs a name")
        case Assign():
            _require(bool(operator.values), "set: nothing is assigned")
            for name in operator.values:
                if name.startswith("header.") and name != KEY:
                    raise bad_format("operators", f"{name} cannot be set", next_step=f"Set a property, or {KEY}")
                KeyValue({name: 0})


def _require(good: bool, text: str) -> None:
    if not good:
        raise bad_argument(text, field="operators")


def check_route(route: Route, others: Iterable[Route]) -> None:
    """Validate a route against the existing ones.

    Raises as `check_operators`, and OMSRuntimeException (`Code.BAD_PARAMETER`) for no, too many or duplicate targets,
    or for a cycle, which the error spells out.
    """
    check_operators(route.operators)
    check_name(route.group, "group")
    if route.name.partition("://")[0] != route.source.partition("://")[0]:
        step = "Leave the namespace out of the route's name"
        raise bad_argument(f"{route.name} is not in the namespace of {route.source}", next_step=step, field="name")
    if not 0 < len(route.targets) <= MAX_TARGETS or len(set(route.targets)) < len(route.targets):
        text = f"a route has 1 to {MAX_TARGETS} different targets, not {', '.join(route.targets) or 'none'}"
        raise bad_argument(text, field="targets")
    if way := find_cycle(route, list(others)):
        raise _cycle_error(route, way)


def find_cycle(route: Route, others: Sequence[Route]) -> list[tuple[str, str]] | None:
    """The path from a route's target back to its source, as (edge, queue) pairs; None if there is no cycle."""
    routes = [route, *others]
    sources = {each.source for each in routes}
    ways: dict[str, list[tuple[str, str]]] = {target: [(route.name, target)] for target in route.targets}
    open_ends = list(ways)
    dead = {each for each in sources if each.endswith(_DEAD) and each.startswith(f"{route.source}.")}
    for each in sorted(dead):  # the route's own dead letters go there
        ways.setdefault(each, [("dead letters", each)])
        open_ends.append(each)
    while open_ends:
        queue = open_ends.pop(0)
        if queue == route.source:
            return ways[queue]
        for name, following in _edges(queue, routes, sources):
            if following not in ways:
                ways[following] = [*ways[queue], (name, following)]
                open_ends.append(following)
    return None


def _edges(queue: str, routes: Sequence[Route], sources: set[str]) -> list[tuple[str, str]]:
    """The edges between queues: routes, and dead-lettering into queues that a route reads."""
    found = [(each.name, target) for each in routes if each.source == queue for target in each.targets]
    dead = [each for each in sources if each.endswith(_DEAD) and each.startswith(f"{queue}.")]
    return found + [("dead letters", each) for each in sorted(dead)]


def _cycle_error(route: Route, way: Sequence[tuple[str, str]]) -> OMSRuntimeException:
    steps = " ".join(f"-> {queue} ({name})" for name, queue in way)
    text = f"messages would go round in a circle: {route.source} {steps}"
    step = "Leave one of these routes out, or send dead letters back with `oms dead-letter redrive`, which has a limit"
    return bad_argument(text, next_step=step, field="targets")
