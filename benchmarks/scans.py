"""The CPU time of a query over a queue, and how it grows with the queue."""

from __future__ import annotations

import tempfile
import time

import openmessaging.blocking as oms
from benchmarks.common import Table, main, scaled
from openmessaging import streaming

QUERY = "select origin, count(*), avg(delay) from flights group by 1"
BATCH = 500


def cpu_seconds(count: int) -> float:
    with tempfile.TemporaryDirectory() as folder, oms.connect(folder, {"flush": "never"}) as mq:
        with mq.create_producer() as producer:
            for first in range(0, count, BATCH):
                rows = [{"at": n, "origin": f"A{n % 220}", "delay": n % 97} for n in range(first, first + BATCH)]
                producer.send([producer.create_message("flights", row) for row in rows])
        times = []
        for _ in range(3):
            began = time.process_time()
            streaming.sql(mq, QUERY)
            times.append(time.process_time() - began)
        return min(times)


def measure(scale: float) -> list[Table]:
    small = scaled(300_000, scale, BATCH)
    times = {count: cpu_seconds(count) for count in (small, 10 * small)}
    rows = [(count, cpu, cpu * 1e6 / count, cpu / times[small]) for count, cpu in times.items()]
    caption = f"`{QUERY}` on JSON in the embedded store, sent in batches of {BATCH}; the best of three."
    return [Table(caption, ("messages", "CPU s", "CPU s per million", "ratio"), rows)]


if __name__ == "__main__":
    main(measure)
