"""The cost of asking about a job at a state URL, when that has few jobs and when it has very many."""

from measurements.common import Table, log_row, main, run, scaled
from measurements.job_tables import AT_ONCE, CAPTION, FEW, NAMES, Urls, compare
from openmessaging.testing.servers import SYSTEMS, Nats

QUESTIONS = ("a lookup", "a unique enqueue")


def rows_of(system: str, jobs: int) -> list[tuple[str | float, ...]]:
    with Nats() as quiet_broker, Nats() as busy_broker, SYSTEMS[system]() as quiet, SYSTEMS[system]() as busy:
        costs = run(compare(Urls(quiet_broker.url, quiet.url), Urls(busy_broker.url, busy.url), jobs, QUESTIONS))

    rows: list[tuple[str | float, ...]] = []
    for question, (few, many) in costs.items():
        times = few.ms, many.ms, many.ms / few.ms
        cpu_times = few.cpu_ms, many.cpu_ms, many.cpu_ms / few.cpu_ms
        rows.append((f"{NAMES[system]}: {question}", *times, *cpu_times))
        log_row(rows[-1])
    return rows


def measure(scale: float) -> list[Table]:
    jobs = scaled(200_000, scale, 2 * AT_ONCE)
    rows = [row for system in NAMES for row in rows_of(system, jobs)]

    caption = f"{CAPTION} The broker is NATS. CPU time is that of the app's process."
    columns = ("state URL", f"{FEW:,} jobs", f"{jobs:,} jobs", "ratio", f"CPU, {FEW:,}", f"CPU, {jobs:,}", "ratio")
    return [Table(caption, columns, rows)]


if __name__ == "__main__":
    main(measure)
