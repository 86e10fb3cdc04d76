"""Finds the pipelines whose sinks could not keep their tables in step with the source's changes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from openmessaging.connectors import plugins, step
from openmessaging.connectors.following.follower import how_to_get_old_rows
from openmessaging.connectors.following.memory import Memory
from openmessaging.connectors.following.rows import Copy, Effect
from openmessaging.connectors.following.search import KeyUnknown, Search
from openmessaging.connectors.pipeline import Pipeline, Sink, Step, copies
from openmessaging.connectors.validation import Fault, InvalidPipeline
from openmessaging.model.destination import is_pattern
from openmessaging.records.record import Record
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

_ROUTERS = ("route", "regex_router")
_SHARED_TABLE = (
    "another sink writes the same table, and a row that changes from one condition to the other could be lost or "
    "stay. Use one sink with `when` on its transforms, or give each sink its own table"
)
_MERGED_QUEUES = (
    "a route spreads a table over queues by a column, and this sink merges them in no particular order, so an older "
    "change could undo a newer one. Put {queue} in its `table`, or remove the route"
)


def check_start(pipeline: Pipeline, *, has_run: bool) -> None:
    """Raise InvalidPipeline if a sink's table cannot be kept in step with the source. This may query the source.

    A pipeline that has run before only gets warnings, since its copy is right as long as the columns that its
    conditions read do not change.
    """
    faults = definition_faults(pipeline)
    if has_run:
        for fault in faults:
            log.warning("%s: %s", pipeline.name, fault)
    elif faults := faults or list(_key_faults(pipeline)):
        raise InvalidPipeline(faults)


def definition_faults(pipeline: Pipeline) -> list[Fault]:
    """Return the faults that show without a connection, for a pipeline whose settings are valid."""
    source = pipeline.source
    if source is None or not (source.type in copies.CDC or copies.rereads(source)):
        return []

    sinks = [(path, each) for path, _, each in pipeline.steps() if isinstance(each, Sink) and copies.keeps_table(each)]
    checks = {_SHARED_TABLE: copies.shares_table, _MERGED_QUEUES: _merges_routes}
    return [Fault(path, text) for path, sink in sinks for text, fails in checks.items() if fails(pipeline, sink)]


def _merges_routes(pipeline: Pipeline, sink: Sink) -> bool:
    reads_several = len(pipeline.queues) > 1 or is_pattern(pipeline.queue)
    if not reads_several or not copies.merges_queues(pipeline, sink) or copies.selects_queues(sink):
        return False
    routers = _built_in(each for each in pipeline.transforms if each.type in _ROUTERS)
    return any(each.reads_columns for each in routers)


def _key_faults(pipeline: Pipeline) -> Iterator[Fault]:
    """Yield a fault for each table whose new key is made from a column that its deletes do not include."""
    if pipeline.source is None or pipeline.source.type not in copies.CDC:
        return
    shared = _built_in(pipeline.transforms)
    sinks = [_of_sink(sink) for sink in pipeline.sinks.values() if copies.keeps_table(sink)]
    if not any(each.effect is Effect.KEYS and each.reads_columns for own in sinks for each in (*shared, *own)):
        return

    from openmessaging.connectors.builtin.verify.origins import find_origins  # it needs SQLAlchemy

    with find_origins(pipeline) as origins:
        for origin in origins:
            row = origin.record(dict.fromkeys(origin.schemas))
            row.queue = pipeline.queue
            if row.key is not None and (name := _lacking_key(row, origin.logs_old_rows, shared, sinks)):
                cause = f"{name} makes the key of {origin.label} from a column whose old value it does not get"
                advice = how_to_get_old_rows(row)
                yield Fault((), f"{cause}, so changed and deleted rows would stay in the copy. {advice}")


def _lacking_key(row: Record, is_logged: bool, shared: list[step.Step], sinks: list[list[step.Step]]) -> str | None:
    """Return the name of a transform that cannot make the key of a row's delete."""
    copy = Copy()
    try:
        search = Search(shared, copy, Memory(), hides_values=True)
        for stored in search.run(row if is_logged else copy.key_only(row), "delete").values():
            for steps in sinks:
                Search(steps, copy, Memory()).run(copy.key_only(stored), "delete")
    except KeyUnknown as failure:
        return failure.name
    except step.TransformError:
        pass  # it may need real values
    return None


def _of_sink(sink: Sink) -> list[step.Step]:
    condition = [step.Step.of_condition(sink.when)] if sink.when else []
    return condition + _built_in(sink.transforms)


def _built_in(transforms: Iterable[Step]) -> list[step.Step]:
    """Bind transforms up to the first that is a user's or has a reference without a value. Those could do anything."""
    steps = []
    with suppress(InvalidPipeline):
        for each in transforms:
            if each.type not in plugins.builtins("transform"):
                break
            steps.append(step.Step(each.type, plugins.bind("transform", each), each.when))
    return steps
