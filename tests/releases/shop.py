"""An application with tasks, which both a release and today's code run. It may only use what 0.4.0 has,
except in the methods that declare further tasks.

`python shop.py SETTINGS SOURCE NAME [ARGUMENT...]` awaits the function NAME of SOURCE with a shop and the arguments,
and prints its result as JSON. SETTINGS has the shop's arguments as JSON.
"""

import asyncio
import json
import sys
from decimal import Decimal
from typing import Any

import msgspec

import openmessaging as oms
from openmessaging import jobs
from openmessaging.jobs import current_job, group

PATIENCE = 120.0
"""The timeout of waits, in seconds. It is well above the 30 seconds for which a killed worker keeps its jobs."""
HOUR = 3600.0
JOB_FIELDS = (
    *("id", "state", "attempt", "progress", "result", "error", "task", "queue", "args", "kwargs"),
    *("enqueued_at", "due_at", "ended_at"),
)
ATTEMPT_FIELDS = ("number", "worker", "started_at", "ended_at", "error", "exception", "traceback")


class Shop:
    """The app and its tasks. Each task returns its argument, but some only do so once the shop is `upgraded`.

    `options` are passed to the app.
    """

    def __init__(self, url: str, *, upgraded: bool, **options: Any) -> None:
        self.url = url
        self.app = app = oms.App(url, **options)
        self.calls: list[Any] = []
        """The argument of each call that this process has begun."""
        self.exports_may_end = asyncio.Event()
        self.exports_may_end.set()
        self._is_upgraded = upgraded

        @app.task(name="echo")
        async def echo(value):
            self.calls.append(value)
            return value

        @app.task(name="fails_until_upgrade")
        async def fails_until_upgrade(value):
            self.calls.append(value)
            if not upgraded:
                raise oms.Reject("out of paper")
            return value

        @app.task(name="retries_until_upgrade", retry=oms.Backoff(initial=1, factor=1, max_delivery=1000))
        async def retries_until_upgrade(value):
            self.calls.append(value)
            if not upgraded:
                raise ConnectionError("the printer is off")
            return value

        @app.task(name="hangs_until_upgrade")
        async def hangs_until_upgrade(value):
            self.calls.append(value)
            if not upgraded:
                current_job().progress({"page": 3})
                await asyncio.Event().wait()
            return value

        @app.task(name="always_raises", retry=oms.Backoff(initial=HOUR, maximum=HOUR))
        async def always_raises(value):
            self.calls.append(value)
            raise ValueError("no such page")

        @app.task(name="alert")
        async def alert(job_id, error):
            self.calls.append(f"alert for {job_id}")

        self.echo = echo
        self.fails_until_upgrade = fails_until_upgrade
        self.retries_until_upgrade = retries_until_upgrade
        self.hangs_until_upgrade = hangs_until_upgrade
        self.always_raises = always_raises
        self.alert = alert

    def export_with_limit(self, **limit: Any) -> Any:
        """Declare a task with a limit for each customer. It needs 0.5.0."""

        @self.app.task(name="export", limit=jobs.Limit(key="customer", **limit))
        async def export(customer, month):
            self.calls.append(f"{customer} {month}")
            await self.exports_may_end.wait()

        return export

    def debounced_index(self) -> Any:
        """Declare a task that is debounced for each page. It needs 0.5.0."""

        @self.app.task(name="index", debounce=jobs.Debounce(0.5, key="page", max_wait=HOUR))
        async def index(page, title):
            self.calls.append(f"{page} {title}")

        return index

    def resumable_report(self) -> Any:
        """Declare a task that saves a checkpoint and stops, or returns it once the shop is upgraded. It needs 0.5.0."""

        @self.app.task(name="report", retry=oms.Backoff(initial=1, factor=1, max_delivery=1000))
        async def report(end):
            job = current_job()
            if self._is_upgraded:
                return repr(await job.aload_checkpoint())

            await job.asave_checkpoint({"page": 3, "total": Decimal("0.10")})
            if end == "failed":
                raise oms.Reject("out of paper")
            if end == "retrying":
                raise ConnectionError("the printer is off")

            job.progress("saved")
            while not job.stopping:  # noqa: ASYNC110 - a job has no event for this
                await asyncio.sleep(0.05)
            return job.suspend()

        return report

    async def wait_for(self, job_id: str, state: str, progress: Any = None) -> None:
        """Wait until a job has this state and progress."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + PATIENCE
        while True:
            job = await self.app.job(job_id)
            if job.state == state and job.progress == progress:
                return
            assert loop.time() < deadline, f"not {state}: {job}"
            await asyncio.sleep(0.05)

    async def result(self, job_id: str) -> Any:
        return await self.app.job_result(job_id, timeout=PATIENCE)

    async def describe(self, job_id: str) -> dict[str, Any]:
        """All that 0.4.0 tells about a job, as JSON values."""
        job = await self.app.job(job_id)
        fields = {name: getattr(job, name) for name in JOB_FIELDS}
        fields["attempts"] = [{name: getattr(attempt, name) for name in ATTEMPT_FIELDS} for attempt in job.attempts]
        return json.loads(msgspec.json.encode(fields))


async def main(settings: str, source: str, name: str, *arguments: str) -> None:
    names = {"asyncio": asyncio, "oms": oms, "group": group, "HOUR": HOUR, "PATIENCE": PATIENCE}
    exec(source, names)
    result = await names[name](Shop(**json.loads(settings)), *arguments)
    print(json.dumps(result))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
