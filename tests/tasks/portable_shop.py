"""An app with a few tasks, for any system.

It has a file of its own, because an app's check takes advice from all the code in the files of its tasks.
"""

import asyncio
from types import SimpleNamespace

import openmessaging as oms
from openmessaging.jobs import current_job

ONCE, THRICE = (oms.Backoff(0.01, max_delivery=count) for count in (1, 3))


def shop_on(url, queue, attributes=None, **options):
    app = oms.App(url, attributes, group=queue, tasks={"queue": queue, "retry": ONCE, **options})
    calls, gate = [], asyncio.Event()

    @app.task(name="double", run_in="thread")
    def double(n):
        calls.append(n)
        return 2 * n

    @app.task(name="flaky", retry=THRICE)
    async def flaky(needs):
        calls.append((needs, current_job().attempt))
        if current_job().attempt < needs:
            raise ValueError("no luck")

    @app.task(name="held")
    async def held(n):
        calls.append(n)
        await gate.wait()

    @app.task(name="alarm")
    async def alarm(job_id, error):
        calls.append(error)

    return SimpleNamespace(**locals())
