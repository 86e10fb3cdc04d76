"""A release's senders and workers run beside today's, and against today's server.

As in `test_jobs.py`, the release runs a function of each test, and only public behaviour is asserted.
"""

import asyncio
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.released import FOURTH, ROOT, environment, run, server, since
from tests.releases.upgrading import on

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("then", since(FOURTH), indirect=True)]
on_shared_systems = on("directory", "server", "redis", "redis-cluster", "postgresql")


@on("server")
async def test_a_released_sender_and_worker_use_todays_server(release, shop):
    async def scenario(shop):
        async with shop.app:
            await shop.echo.step("twice").then(shop.echo.using(job_id="done")).aenqueue()
            await shop.fails_until_upgrade.using(job_id="failed").aenqueue("failed")
            await shop.always_raises.using(job_id="retrying", unique=True).aenqueue("retrying")
            await shop.hangs_until_upgrade.using(job_id="cancelled").aenqueue("cancelled")
            await shop.wait_for("cancelled", "running", {"page": 3})
            await shop.app.cancel_job("cancelled")

            states = ("done", "failed", "retrying", "cancelled")
            for state in states:
                await shop.wait_for(state, state)
            assert await shop.result("done") == "twice"
            assert (await shop.always_raises.using(unique=True).aenqueue("retrying")).id == "retrying"

        async with shop.app.sending():
            return [await shop.describe(state) for state in states]

    jobs = release.run(scenario)
    async with shop.app.sending():
        assert [await shop.describe(job["id"]) for job in jobs] == jobs


@on_shared_systems
async def test_todays_sender_follows_and_cancels_the_job_of_a_released_worker(release, shop):
    async def worker(shop):
        async with shop.app:
            print("ready")
            await asyncio.Event().wait()

    with release.killed_afterwards(worker):
        async with shop.app.sending():
            handle = await shop.hangs_until_upgrade.aenqueue("report")
            await shop.wait_for(handle.id, "running", {"page": 3})
            assert await handle.acancel()
            await shop.wait_for(handle.id, "cancelled")


FLEET = """
import json, os, sys
import openmessaging as oms
from openmessaging.jobs import group

app = oms.App({url!r}, tasks=dict(queue=["shared", "old", "new", "nobody"]))

@app.task
def sign(names: list[str]) -> list[str]:
    return [*names, os.environ["WORKER"]]

@app.task
def pack(parcel: str) -> str:
    with open("packed", "a") as file:
        file.write(parcel + "\\n")
    return parcel

if __name__ == "__main__":
    old, new = sign.using(queue="old"), sign.using(queue="new")
    signed = group([old.step([]).then(new), new.step([]).then(old)]).enqueue()
    packed = group(pack.step(parcel) for parcel in sys.argv[1:]).enqueue()
    unique = pack.using(unique=True, queue="nobody").enqueue("unique")
    print(json.dumps([signed.result(100), packed.result(100), unique.id]))
"""


@contextmanager
def running_worker(sources: Path, name: str, directory: Path) -> Iterator[None]:
    """`oms run` for the queue `shared`, and for the queue `name` that no other worker reads."""
    command = [sys.executable, "-m", "openmessaging.cli", "run", "fleet:app", "--only", f"shared,{name}"]
    variables = environment(sources) | {"WORKER": name}
    with subprocess.Popen([*command, "--concurrency", "2"], cwd=directory, env=variables) as process:
        try:
            yield
        finally:
            process.terminate()


@on_shared_systems
def test_workers_and_senders_of_both_versions_share_jobs_steps_and_unique_keys(then, url, tmp_path):
    (tmp_path / "fleet.py").write_text(FLEET.format(url=url))
    all_parcels = []
    unique_ids = set()

    with running_worker(then, "old", tmp_path), running_worker(ROOT, "new", tmp_path):
        for sender, sources in (("old", then), ("new", ROOT)):
            parcels = [f"{sender}-{number}" for number in range(20)]
            signed, packed, unique_id = json.loads(run(sources, "fleet.py", *parcels, directory=tmp_path))
            assert signed == [["old", "new"], ["new", "old"]]
            assert packed == parcels
            all_parcels += parcels
            unique_ids.add(unique_id)

    assert sorted((tmp_path / "packed").read_text().split()) == sorted(all_parcels)
    assert len(unique_ids) == 1


ENQUEUE = (
    "import sys; sys.path += ['.']; import fleet\n"
    "print(*(fleet.pack.enqueue(f'{sys.argv[1]}-{n}').id for n in range(200)))"
)
RESULTS = (
    "import sys; sys.path += ['.']; import fleet\n"
    "print(*(fleet.pack.handle(job_id).result(100) for job_id in sys.argv[1:]))"
)


def test_the_order_of_the_upgrade_guide_loses_no_job_and_no_result(then, tmp_path):
    expected = {}

    def enqueue(sources, stage):
        ids = run(sources, "-c", ENQUEUE, stage, directory=tmp_path).split()
        expected.update({job_id: f"{stage}-{number}" for number, job_id in enumerate(ids)})

    def check_results(sources):
        assert run(sources, "-c", RESULTS, *expected, directory=tmp_path).split() == list(expected.values())

    with server(then, tmp_path / "server") as broker, ExitStack() as old_worker:
        (tmp_path / "fleet.py").write_text(FLEET.format(url=broker.url))
        old_worker.enter_context(running_worker(then, "old", tmp_path))
        enqueue(then, "before")

        with running_worker(ROOT, "new", tmp_path):
            enqueue(then, "both-workers")
            old_worker.close()
            enqueue(then, "new-worker")
            check_results(then)

            enqueue(then, "during-restart")
            broker.stop()
            broker.environment["PYTHONPATH"] = str(ROOT)
            broker.start()
            enqueue(then, "new-server")

            enqueue(ROOT, "new-sender")
            check_results(then)
            check_results(ROOT)

    assert set((tmp_path / "packed").read_text().split()) == set(expected.values())
