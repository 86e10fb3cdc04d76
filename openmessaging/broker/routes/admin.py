"""Administration of routes: create, delete, pause, describe, and explain what they would do with a message."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from openmessaging.broker.draft import queue_named
from openmessaging.broker.engine import Engine
from openmessaging.broker.replay.admin import ReplayAdmin
from openmessaging.broker.routes import decisions
from openmessaging.broker.routes.output import changed_record
from openmessaging.broker.state import State
from openmessaging.filters import compile_condition
from openmessaging.model.batch import decode, with_own
from openmessaging.model.driver.routing import (
    KEY,
    Assign,
    Explanation,
    Operator,
    Route,
    RouteInfo,
    Sample,
    Transform,
    Verdict,
)
from openmessaging.model.message import Record
from openmessaging.routing.steps import Subject, near, step_of
from openmessaging.routing.text import show_operator
from openmessaging.routing.validation import check_operators


class RouteAdmin(ReplayAdmin):
    """The driver's route operations; each change returns once it is durable."""

    def create_route(self, route: Route, start: str) -> None:
        """Create a route. Raises as `decisions.decide_create`, and `Code.BAD_PARAMETER` for an invalid position."""
        check_operators(route.operators)  # outside the lock: it may import the parser
        starts = self._offsets(route.source, start) if route.source in self.runner.engine.queues else None
        self.runner.change(lambda engine, now_ms: decisions.decide_create(engine, now_ms, route, start, starts))
        self.runner.alarm.on_soon()  # wake maintenance

    def delete_route(self, name: str) -> None:
        """Remove a route with its group. Raises `Code.DESTINATION_NOT_FOUND`."""
        self.runner.change(lambda engine, now_ms: decisions.decide_delete(engine, now_ms, name))

    def pause_route(self, name: str, paused: bool) -> RouteInfo:
        """Pause or resume a route. Raises `Code.DESTINATION_NOT_FOUND`."""
        self.runner.change(lambda engine, now_ms: decisions.decide_pause(engine, now_ms, name, paused))
        self.runner.alarm.on_soon()
        return self.describe_route(name)

    def seen_by_route(self, name: str, digests: list[bytes]) -> list[int | None]:
        """The store time that a route remembers for each digest. Raises `Code.DESTINATION_NOT_FOUND`."""
        with self.runner.lock:
            return list(map(decisions.route_named(self.runner.engine, name).seen.get, digests))

    def list_routes(self, namespace: str) -> list[RouteInfo]:
        """The routes of a namespace, by name. Raises `Code.NAMESPACE_NOT_FOUND`."""

        def look(engine: Engine) -> list[RouteInfo]:
            engine.check_namespace(namespace)
            routes = sorted(engine.routes.by_name.items())
            prefix = f"{namespace}://"
            return [decisions.describe(engine, route) for name, route in routes if name.startswith(prefix)]

        return self.runner.read(look)

    def describe_route(self, name: str) -> RouteInfo:
        """Describe a route. Raises `Code.DESTINATION_NOT_FOUND`."""
        return self.runner.read(lambda engine: decisions.describe(engine, decisions.route_named(engine, name)))

    def explain_route(self, queue: str, message: bytes) -> list[Explanation]:
        """Dry-run a message through a queue's routes. Raises as `explain`."""
        return self.runner.read(lambda engine: explain(engine, self.runner.clock.now_ms(), queue, message))


def explain(state: State, now_ms: int, queue: str, message: bytes) -> list[Explanation]:
    """Dry-run a message (an encoded batch of one) through a queue's routes, operator by operator.

    Raises `Code.DESTINATION_NOT_FOUND` for a missing queue, `Code.STORAGE_SERVICE_ERROR` for an invalid batch.
    """
    queue_named(state, queue)
    header, shared, records = decode(message)
    return explained(
        lambda source: [(route.definition, route.seen) for route in state.routes.of_queue(source)],
        lambda source: state.queues[source].config.get("filter"),
        now_ms,
        queue,
        with_own(header, shared, records[0], 0),
    )


def explained(
    routes_of: Callable[[str], Iterable[tuple[Route, Mapping[bytes, int]]]],
    filter_of: Callable[[str], str | None],
    now_ms: int,
    queue: str,
    record: Record,
) -> list[Explanation]:
    """Dry-run a self-contained record, given each queue's filter, and its routes with the digests they have seen."""
    found: list[Explanation] = []
    for route, seen in routes_of(queue):
        subject = _subject(queue, now_ms, record)
        steps = _queue_filter(filter_of(queue), subject)
        for number, operator in enumerate(route.operators):
            if steps and steps[-1].verdict == "drops":
                break
            steps.append(_verdict(seen, operator, number, subject, now_ms))
            if isinstance(operator, Transform):
                break
        dropped = bool(steps) and steps[-1].verdict == "drops"
        targets = [] if dropped else list(route.targets)
        then: list[Explanation] = []
        if not route.functions:
            for target in targets:
                then += explained(routes_of, filter_of, now_ms, target, changed_record(record, subject))
        found.append(Explanation(route.name, queue, steps, targets, then))
    return found


def _queue_filter(text: str | None, subject: Subject) -> list[Verdict]:
    """The verdict of the queue's own filter, as a first step."""
    if not text:
        return []
    good = compile_condition(text).matches(subject.properties, subject.header)
    return [Verdict(f"filter of the queue: {text}", "passes" if good else "drops")]


def _verdict(seen: Mapping[bytes, int], operator: Operator, number: int, subject: Subject, now_ms: int) -> Verdict:
    text, step = show_operator(operator), step_of(operator, number)
    if step is None:
        return Verdict(text, "unknown", "the function decides, where it runs; then follow the operators behind it")
    if isinstance(operator, Sample) and not subject.text(operator.by):
        return Verdict(text, "unknown", "the id decides, which the message gets when it is sent")
    before = subject.key, dict(subject.properties or {})
    if not step(subject, lambda digest, window: near(seen.get(digest), now_ms, window)):
        return Verdict(text, "drops")
    if isinstance(operator, Assign):
        return _changes(text, operator, before, subject)
    return Verdict(text, "passes")


def _changes(text: str, operator: Assign, before: tuple[str | None, dict[str, Any]], subject: Subject) -> Verdict:
    old: dict[str, Any] = {**before[1], KEY: before[0]}
    new: dict[str, Any] = {**(subject.properties or {}), KEY: subject.key}
    changed = [name for name in operator.values if old.get(name) != new.get(name)]
    detail = ", ".join(f"{name}: {_shown(old.get(name))} -> {_shown(new.get(name))}" for name in changed)
    return Verdict(text, "changes", detail) if changed else Verdict(text, "passes")


def _shown(value: Any) -> str:
    return "nothing" if value is None else repr(value)


def _subject(queue: str, now_ms: int, record: Record) -> Subject:
    """A message as it would be right after it was stored."""
    headers = record.headers or {}
    known = {**headers, "destination": queue, "storeTimestamp": headers.get("storeTimestamp", now_ms)}
    read: Callable[[str], Any] = known.get
    return Subject(record.message_key, record.properties, read)
