"""Jobs on a bad day: real workers go through an incident while their jobs run or wait for a retry.

These cases belong to the section `jobs`. They are skipped for an implementation without a worker.
"""

from __future__ import annotations

import asyncio

from openmessaging.conformance.case import Skip, case, equal, that
from openmessaging.conformance.deployment import HELD, deploy
from openmessaging.conformance.kit import Kit
from openmessaging.tasks.store.interface import LEASE_SECONDS

RULE = "spec/tasks.md, the job store; a delivery is not ownership"
TIME_LIMIT = 240.0
BEYOND_A_LEASE = LEASE_SECONDS + 3
BACK_OFFS = {"short": 20.0, "long": BEYOND_A_LEASE}
"""Seconds by label. A system may keep a wait that is shorter than a lease in another way than a longer one."""
ROUNDING = 0.05
"""Seconds by which a retry may seem early, because due times are rounded and come from another clock."""


@case("jobs.connection-cut", RULE, alone=True, seconds=TIME_LIMIT)
async def _(kit: Kit) -> None:
    """When a worker's connections are cut, its jobs run on alone, end once, and use up no attempt."""
    deployment = await deploy(kit)
    point, proxy = await kit.proxied(**kit.attributes_for_jobs())
    await deployment.start_worker("cut off", point=point)
    await deployment.start_held_jobs()

    proxy.cut()
    await deployment.wait_until_working("cut off")

    # A worker knows which jobs it runs itself. Another can only learn that from their records.
    await deployment.start_worker("other")
    await deployment.wait_until_working("other")
    proxy.cut()
    await deployment.wait_until_working("other")

    await deployment.expect_one_end("cut off")


@case("jobs.server-restart", RULE, restarts=True, seconds=TIME_LIMIT)
async def _(kit: Kit) -> None:
    """When the server is killed and restarted, running jobs run on alone, end once, and use up no attempt."""
    if not kit.system.restarts:
        raise Skip("the kit cannot restart this system's server")

    deployment = await deploy(kit)
    await deployment.start_worker("busy", slots=len(HELD))
    await deployment.start_held_jobs()
    await deployment.start_worker("idle")
    await deployment.wait_until_working("idle")

    await kit.system.restart()
    await deployment.wait_until_working("idle")

    await deployment.expect_one_end("busy")


@case("jobs.worker-added", RULE, waits=True, seconds=TIME_LIMIT)
async def _(kit: Kit) -> None:
    """A worker that joins gets new jobs, and none of those that another worker runs."""
    deployment = await deploy(kit)
    await deployment.start_worker("busy", slots=len(HELD))
    await deployment.start_held_jobs()

    await deployment.start_worker("added")
    await deployment.wait_until_working("added")

    await deployment.expect_one_end("added")


@case("jobs.worker-removed", RULE, "keep", waits=True, seconds=TIME_LIMIT)
async def _(kit: Kit) -> None:
    """The jobs that a stopping worker interrupts move to another worker, end once there, and use up no attempt."""
    deployment = await deploy(kit)
    removed = await deployment.start_worker("removed")
    await deployment.start_held_jobs()

    await deployment.start_worker("staying")
    await deployment.stop_worker(removed)
    for label in HELD:
        await deployment.wait_for_run(label, lambda run: run.worker == "staying")

    await deployment.expect_one_end("staying", outcomes=("stopped", "returned"))


@case("jobs.long-job", RULE, waits=True, seconds=TIME_LIMIT)
async def _(kit: Kit) -> None:
    """A job that outlasts its lease and the broker's own limit for a delivery runs alone, and ends once."""
    async with kit.system.impatient() as connection:
        if connection is None:
            raise Skip("the kit cannot shorten this system's time limit for a delivery")

        try:
            deployment = await deploy(kit, **connection)
            await deployment.start_worker("patient")
            await deployment.start_held_jobs()

            await asyncio.sleep(BEYOND_A_LEASE)

            await deployment.expect_one_end("patient")
        finally:
            await kit.close()  # The workers must leave before their server does.


@case("jobs.deploy-in-back-off", RULE, "keep", waits=True, seconds=TIME_LIMIT)
async def _(kit: Kit) -> None:
    """When workers are replaced twice while a job waits for its retry, the wait is no shorter and costs no attempt."""
    deployment = await deploy(kit)
    worker = await deployment.start_worker("version 1", grace=LEASE_SECONDS)
    for label, seconds in BACK_OFFS.items():
        await deployment.enqueue(label, retry_after=seconds, max_delivery=2)
    for label in BACK_OFFS:
        await deployment.wait_for_run(label, lambda run: run.outcome == "raised")

    for name in ("version 2", "version 3"):
        await deployment.stop_worker(worker)
        worker = await deployment.start_worker(name, grace=LEASE_SECONDS)
        await deployment.wait_until_working(name)

    for label, seconds in BACK_OFFS.items():
        await deployment.wait_for_run(label, lambda run: run.outcome == "returned")
        failed, retry, *_ = await deployment.runs(label)
        waited = retry.began - failed.ended
        that(waited >= seconds - ROUNDING, f"a back-off of {seconds:g} s was over after {waited:.1f} s")
        await deployment.expect_done(label, attempt=2)

    for label in BACK_OFFS:
        equal([run.attempt for run in await deployment.runs(label)], [1, 2], f"attempts of the job {label!r}")
