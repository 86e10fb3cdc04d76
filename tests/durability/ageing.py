"""Many jobs pass through `oms serve` with default settings, beside a table, dead letters, long retries, far delays,
backups and kills. Run `python -m tests.durability.ageing`.

The disk must follow the live bytes, maintenance may rewrite half of what was sent, memory must stay flat, and the last
backup must restore whole.
"""

from __future__ import annotations

import argparse
import json
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import httpx

from openmessaging import blocking
from openmessaging.testing.servers import OmsServer
from tests.released import ROOT, oms
from tests.waiting import PATIENCE, until

MB = 1_000_000
SEGMENT = 64 << 20
JOB, ROW, ROWS, KILLS = 50_000, 1_000, 50_000, 5
MONTH = 30 * 86_400
PATIENT = {"OPERATION_TIMEOUT": int(PATIENCE * 1000)}


def size_of(directory: Path) -> int:
    size = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            size += path.stat().st_blocks * 512
    return size


def metric(server: OmsServer, name: str) -> float:
    lines = httpx.get(f"{server.http_url}/metrics", timeout=PATIENCE).text.splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def back_up(server: OmsServer) -> None:
    target = server.folder / "backup"
    oms(ROOT, "backup", str(target), "--url", server.url)
    for old in sorted(target.glob("series-*"), key=lambda each: int(each.name.partition("-")[2]))[:-1]:
        shutil.rmtree(old)


def work(producer, consumer, number: int) -> None:
    """Pass 10 MB of jobs, of which one fails for good or is put off; also change ten rows and delay a message."""
    for part in range(10):
        producer.send([producer.create_message("jobs", bytes(JOB)) for _ in range(20)])
        for place in range(20):
            message = consumer.receive(PATIENCE)
            if part or place:
                message.ack()
            elif number % 4:
                message.reject("no such user")
            else:
                message.nack(delay=MONTH)
    keys = [str(key % ROWS) for key in range(10 * number, 10 * number + 10)]
    producer.send([producer.create_message("table", b"n" * ROW, key=key) for key in keys])
    producer.send(producer.create_message("jobs", bytes(ROW), delay=MONTH))


def check_contents(url: str, rounds: int) -> None:
    with blocking.connect(url, PATIENT) as mq:
        manager, retries = mq.resource_manager(), len(range(0, rounds, 4))
        rows = {each.message_key: each.data for each in mq.table("table")}
        assert rows == {str(key): (b"n" if key < 10 * rounds else b"o") * ROW for key in range(ROWS)}
        assert sum(1 for _ in manager.browse("jobs.workers.dead-letter")) == rounds - retries
        assert manager.describe_queue("jobs").delayed == rounds
        assert manager.describe_group("jobs", "workers").lag == retries
        assert {each.offset for each in manager.browse("jobs")} >= set(range(0, 200 * rounds, 800))


def run(server: OmsServer, gigabytes: float, backup_interval: float) -> None:
    per_life = -int(-100 * gigabytes // (KILLS + 1))
    rounds, rewritten, peak, backups, memory = 0, 0.0, 0, [], []
    with blocking.connect(server.url, PATIENT) as mq, mq.create_producer() as producer:
        mq.resource_manager().create_queue("table", compact=True)
        for first in range(0, ROWS, 100):
            producer.send([producer.create_message("table", b"o" * ROW, key=str(first + x)) for x in range(100)])
    backup_at = time.monotonic()
    for life in range(KILLS + 1):
        if life:
            rewritten += metric(server, "oms_store_rewritten_bytes_total")
            server.kill()
            server.start()
        with (
            ThreadPoolExecutor(1) as timer,
            blocking.connect(server.url, PATIENT) as mq,
            mq.create_producer() as producer,
            mq.create_pull_consumer("jobs", "workers") as consumer,
        ):
            for step in range(per_life):
                work(producer, consumer, rounds)
                rounds, peak = rounds + 1, max(peak, size_of(server.store))
                if time.monotonic() >= backup_at:
                    backup_at += backup_interval
                    backups.append(timer.submit(back_up, server))
                if step in (per_life // 3, per_life - 1):
                    memory.append(metric(server, "process_resident_memory_bytes"))
        print(f"{rounds / 100:.1f} GB: {size_of(server.store) // MB} MB on disk, {memory[-1] / MB:.0f} MB of memory")
    for each in backups:
        each.result()
    live = ROWS * ROW + rounds * (JOB + ROW)
    until(lambda: size_of(server.store) <= 2 * live + 3 * SEGMENT)
    share = (rewritten + metric(server, "oms_store_rewritten_bytes_total")) / (rounds * 10 * MB)
    print(f"{live // MB} MB live; on disk {size_of(server.store) // MB} MB at rest, {peak // MB} MB at most")
    print(f"{share:.2f} of the bytes were rewritten; {len(backups)} backups")
    assert share <= 0.5
    assert max(memory) <= 1.5 * memory[0], memory
    check_contents(server.url, rounds)
    back_up(server)
    restored = str(server.folder / "restored")
    assert json.loads(oms(ROOT, "restore", str(server.folder / "backup"), "--store", restored, "--json"))["verified"]
    check_contents(restored, rounds)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gigabytes", type=float, default=20)
    parser.add_argument("--backup-interval", type=float, default=60, help="seconds")
    with OmsServer(http=True) as started:
        run(started, **vars(parser.parse_args()))
