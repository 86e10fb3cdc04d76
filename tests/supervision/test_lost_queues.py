"""Under `oms run`, work goes on after a worker's queue, group or whole store has gone."""

import shutil
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.storage.lock import holder
from openmessaging.testing.servers import SYSTEMS
from openmessaging.testing.servers.oms import OmsServer, child_environment
from tests.waiting import PATIENCE, until, until_async

pytestmark = pytest.mark.slow

SERVERS = {**SYSTEMS, "oms": OmsServer}
APP = """
import pathlib
import openmessaging as oms

app = oms.App({url!r})
"""
CRON = """
@app.cron(every=1)
def tick() -> None:
    pathlib.Path("tick").touch()
"""
WORK = """
@app.{declaration}
def work(word: str) -> None:
    pathlib.Path(word).touch()
"""
DECLARATIONS = {
    "listener": "listener('listener')",
    "task": "task(name='work', queue='task')",
    "service": "service('service')",
}
"""Each runs in a worker of its own, on a queue of its name, so that the restart of one cannot cure another."""


class Deployment(ExitStack):
    """A system and its workers."""

    def __init__(self, system: str, folder: Path) -> None:
        super().__init__()
        self.system = system
        self.folder = folder
        self.server = None if system == "directory" else self.enter_context(SERVERS[system]())
        self.url = str(folder / "store") if self.server is None else self.server.url

    def start_worker(self, module: str, function: str) -> subprocess.Popen[bytes]:
        (self.folder / f"{module}.py").write_text(APP.format(url=self.url) + function)
        command = [sys.executable, "-m", "openmessaging.cli", "run", f"{module}:app"]
        process = self.enter_context(subprocess.Popen(command, cwd=self.folder, env=child_environment()))
        self.callback(process.kill)
        if self.server is None:  # A worker owns the directory, and not the test's own sender.
            until(lambda: holder(Path(self.url)))
        return process

    def start_workers(self) -> list[subprocess.Popen[bytes]]:
        return [self.start_worker(kind, WORK.format(declaration=each)) for kind, each in DECLARATIONS.items()]

    async def all_work(self, word: str) -> None:
        app = oms.App(self.url)

        @app.task(name="work", queue="task")
        def work(word: str) -> None: ...

        async def idle_kinds() -> list[str]:
            if not (self.folder / f"service-{word}").exists():
                with suppress(oms.OMSRuntimeException):  # Unlike a message, a request does not wait for its worker.
                    await app.request("service", f"service-{word}", timeout=2)
            return [kind for kind in DECLARATIONS if not (self.folder / f"{kind}-{word}").exists()]

        async with app.sending():
            await app.send("listener", f"listener-{word}")
            job = await work.aenqueue(f"task-{word}")
            await until_async(idle_kinds, lambda idle: not idle)
            await job.aresult(PATIENCE)

    def delete_queues(self) -> None:
        with blocking.connect(self.url) as mq:
            for queue in DECLARATIONS:
                mq.resource_manager().delete_queue(queue)

    def delete_groups(self) -> None:
        with blocking.connect(self.url) as mq:
            manager = mq.resource_manager()
            for queue in DECLARATIONS:
                [group] = manager.list_groups(queue)
                manager.delete_group(queue, group.name)

    def wipe_store(self) -> None:
        if self.system == "oms":
            self.server.kill()
            shutil.rmtree(self.server.store)
            self.server.start()
        elif self.system == "redis":
            with pytest.importorskip("redis").Redis("127.0.0.1", self.server.port) as client:
                client.flushall()
        else:
            address = self.url.removeprefix("oms:")
            psycopg = pytest.importorskip("psycopg")
            with psycopg.connect(address, autocommit=True) as connection:
                while True:
                    with suppress(psycopg.errors.DeadlockDetected):  # Workers lock the tables in another order.
                        connection.execute("DROP SCHEMA openmessaging CASCADE")
                        return


def cases(*values):
    """Return a test's parameters for each server."""
    others = [pytest.param(name, *values, marks=pytest.mark.system(name)) for name in ("postgresql", "redis")]
    return [pytest.param("oms", *values), *others]


@pytest.mark.parametrize(
    ("system", "loss"),
    [
        ("directory", Deployment.delete_queues),
        ("directory", Deployment.delete_groups),
        *cases(Deployment.delete_queues),
        *cases(Deployment.delete_groups),
        *cases(Deployment.wipe_store),
    ],
)
async def test_listeners_tasks_and_services_work_again(system, loss, tmp_path):
    with Deployment(system, tmp_path) as deployment:
        deployment.start_workers()
        await deployment.all_work("before")

        loss(deployment)

        await deployment.all_work("after")


@pytest.mark.parametrize("system", cases())
def test_cron_goes_on_after_the_store_has_lost_its_schedules(system, tmp_path):
    def wait_for_ticks():
        for _ in range(3):  # One may have been on its way.
            (tmp_path / "tick").unlink(missing_ok=True)
            until((tmp_path / "tick").exists, seconds=2 * PATIENCE)

    with Deployment(system, tmp_path) as deployment:
        deployment.start_worker("clock", CRON)
        wait_for_ticks()

        deployment.wipe_store()

        wait_for_ticks()


@pytest.mark.skipif(sys.platform == "win32", reason="Windows does not move a directory with open files")
async def test_workers_exit_when_their_directory_is_replaced_and_leave_the_new_store_alone(tmp_path):
    with Deployment("directory", tmp_path) as deployment:
        workers = deployment.start_workers()
        await deployment.all_work("before")

        with blocking.connect(tmp_path / "new") as mq:
            mq.send("listener", "in-the-new-store")
        (tmp_path / "store").rename(tmp_path / "old")
        (tmp_path / "new").rename(tmp_path / "store")
        assert [worker.wait(PATIENCE) for worker in workers] == [1, 1, 1]

        deployment.start_workers()
        await deployment.all_work("after")
        until((tmp_path / "in-the-new-store").exists)
