"""Retries or deletes one failed job."""

from __future__ import annotations

from collections.abc import Callable

from openmessaging.model import dead_letter
from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.call import job_id_of, redrives_of
from openmessaging.model.message import Message
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.admin.dead_letters import MAX_LETTER_BYTES, MAX_LETTERS, Redrive
from openmessaging.runtime.aio.admin.resending import GROUP, HeldLetters
from openmessaging.tasks.store.emulated.lookup import JobLookup

_ANY_NUMBER = 1_000_000
"""The usual limit of redrives stops loops. Whoever retries a single job has looked at it."""


async def retry(driver: Driver, jobs: JobLookup, job_id: str) -> bool:
    """Send a job's dead letter back, and return whether it has one.

    Raises the errors of `ResourceManager.redrive`, and `ErrorKind.FORBIDDEN`.
    """
    if await jobs.dead_letter_queue(job_id) is None:
        return False

    return await send_back(driver, jobs, 1, lambda letter: job_id_of(letter) == job_id) > 0


async def send_back(driver: Driver, jobs: JobLookup, limit: int, is_wanted: Callable[[Message], bool]) -> int:
    """Send up to `limit` wanted dead letters back, and return their number. Raises as `retry`."""

    def is_chosen(letter: Message) -> bool:
        # A letter returns to the queue that it names, on which the sender of a forged one may have no rights.
        origin = letter.properties.get(f"{dead_letter.PREFIX}queue", jobs.queue)
        return origin == jobs.queue and is_wanted(letter)

    redrive = Redrive(driver, None, is_chosen, None, limit, _ANY_NUMBER)
    report = await redrive.run(jobs.queue, jobs.group, None)
    for each in report.refused:
        text = f"the job stays a dead letter: {each.reason}"
        raise error(Code.FORBIDDEN, text, next_step=f"Check that this account may send to {jobs.queue}")
    return report.redriven


async def delete(driver: Driver, jobs: JobLookup, job_id: str) -> None:
    """Make a failed job unknown, and take its dead letter away from every later redrive."""
    queue = await jobs.dead_letter_queue(job_id)
    if queue is None:
        await jobs.forget(job_id, 0)
        return
    async with HeldLetters(driver, queue, MAX_LETTERS, MAX_LETTER_BYTES) as held:
        own = [each for each in held.letters if job_id_of(each.message) == job_id]
        if not own and len(held.letters) < (await driver.describe_group(queue, GROUP)).lag:
            step = "Try again when no redrive runs. If there are very many, redrive or purge them"
            raise error(
                Code.STORAGE_SERVICE_BUSY, f"some dead letters of {jobs.queue} cannot be reached", next_step=step
            )
        await jobs.forget(job_id, max((redrives_of(each.message) for each in own), default=0))
        held.drop(own)
