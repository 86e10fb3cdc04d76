"""The differences between series that make a comparison of them unfair."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from openmessaging.benchmark.results.result import Host
from openmessaging.benchmark.results.series import Series, differing, grouped, setting


def cautions(series: Sequence[Series]) -> Iterator[str]:
    """Yield the reasons why the figures of some series may differ although the systems do not."""
    yield from _between_systems(series)
    for each in series:
        yield from _between_repeats(each)


def _between_systems(series: Sequence[Series]) -> Iterator[str]:
    if len(series) > 1:
        yield from _durability(series)
        for key in differing([each.settings for each in series]):
            values = (f"{setting(each.settings[key])} ({each.system})" for each in series if key in each.settings)
            yield f"workloads differ: {key} is {', '.join(values)}"

    machines = {frozenset(_machines(each)) for each in series} - {frozenset()}
    if len(machines) > 1:
        yield f"hosts differ: {_by_text([(each, ' and '.join(_machines(each)) or 'unknown') for each in series])}"

    is_of_java_benchmark = {each.example.details is None for each in series}
    if len(is_of_java_benchmark) > 1:
        yield "load generators differ: only some results are of the Java benchmark, and their hosts are unknown"


def _between_repeats(series: Series) -> Iterator[str]:
    if len({run.durability.level for run in series.runs}) > 1:
        yield f"durability differs: between the repeats on {series.system}"

    details = [run.details for run in series.runs if run.details]
    keys = differing([each.versions for each in details])
    if keys:
        yield f"versions differ: {', '.join(keys)}, between the repeats on {series.system}"

    machines = {frozenset(machine(worker.host) for worker in each.workers) for each in details}
    if len(machines) > 1:
        yield f"hosts differ: between the repeats on {series.system}"


def _durability(series: Sequence[Series]) -> Iterator[str]:
    all_of = [each.durability for each in series]
    parts = zip(*(each.level for each in all_of), strict=True)
    is_different = any(len(set(values) - {None, "unknown"}) > 1 for values in parts)
    settings = [each.settings for each in all_of]
    keys = []
    if set(settings[0]).intersection(*settings):  # the settings of different products do not explain anything
        keys = sorted({key for each in settings for key in each if len({other.get(key) for other in settings}) > 1})
    unknown = [each.system for each in series if not each.durability.is_known]
    # Where the level is not known, the settings from which it follows are all there is to go by.
    if is_different or (keys and unknown):
        levels = _by_text([(each, str(each.durability)) for each in series])
        cause = f"{', '.join(keys)} \N{EM DASH} " if keys else ""
        yield f"durability differs: {cause}{levels}"
    if unknown and not _is_one_server(series):
        yield f"durability unknown: {', '.join(unknown)}"


def _is_one_server(series: Sequence[Series]) -> bool:
    """Whether the series are different clients of one server, and so have the same durability."""
    drivers = [each.example.details.driver if each.example.details else {} for each in series]
    rest = [{key: value for key, value in each.items() if key not in ("name", "driverClass")} for each in drivers]
    clients = {each.get("driverClass") for each in drivers}
    return len(clients) == len(series) and "url" in rest[0] and all(each == rest[0] for each in rest)


def _by_text(described: Sequence[tuple[Series, str]]) -> str:
    texts = dict(described)
    groups = grouped(texts, texts.__getitem__)
    return "; ".join(f"{text} ({', '.join(each.system for each in group)})" for text, group in groups.items())


def _machines(series: Series) -> list[str]:
    workers = (worker for run in series.runs if run.details for worker in run.details.workers)
    return sorted({machine(worker.host) for worker in workers})


def machine(host: Host) -> str:
    """A host by its name and hardware."""
    hardware = f"{host.cores} cores of {host.cpu}, {host.memory_bytes / 2**30:,.0f} GiB, {host.kernel}"
    return f"{host.name} with {hardware}" if host.name else hardware
