"""Drives the job table of one queue as senders and workers do, one call at a time."""

import uuid
from contextlib import asynccontextmanager

import openmessaging as oms
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.records import Report
from openmessaging.model.jobs.table import Adoption, JobUpdate, JobWrites, LeaseAction, MessageWrite, RecordWrite
from openmessaging.model.jobs.types import JobState
from openmessaging.model.message import Record
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from tests.waiting import ENDLESS

QUEUE = "default://tasks"
GROUP = "workers"
SPEC = SubscriptionSpec(QUEUE, GROUP, GroupConfig(invisible_time=ENDLESS))

_ACTIONS = {"running": LeaseAction.RENEW, "retrying": LeaseAction.REDELIVER, "waiting": LeaseAction.REDELIVER}


def message(job_id, key=None, task="sync", priority=5, call=b"{}", **properties):
    properties |= {"task.name": task, "task.id": job_id}
    if key is not None:
        properties["task.key"] = key

    headers = {"messageId": uuid.uuid4().hex, "bornTimestamp": 1, "priority": priority}
    return MessageWrite(QUEUE, Record(call, None, properties, headers))


def id_of(job):
    return job.record.properties["task.id"]


def update_of(job, state, **options):
    report = Report(JobState(state), ENDLESS, job.attempt, task=job.record.properties["task.name"])
    writes = JobWrites(records=[RecordWrite(QUEUE, id_of(job), report)])
    action = _ACTIONS.get(state, LeaseAction.ACKNOWLEDGE)
    return JobUpdate(id_of(job), job.receipt, action, job.attempt, writes=writes, **options)


class Jobs:
    def __init__(self, driver, source):
        self.driver = driver
        self.table = driver.job_table
        self.source = source
        self.claimed = {}

    async def send(self, *messages):
        await self.table.enqueue(QUEUE, GROUP, [JobWrites(messages=list(messages))], JobConditions())

    async def claim(self, limit=100):
        """Claim jobs, and return their ids."""
        claimed = {id_of(job): job for job in await self.source.claim(limit, "host:1")}
        self.claimed |= claimed
        return list(claimed)

    async def report(self, job_id, state="done", **options):
        [status] = await self.source.update([update_of(self.claimed[job_id], state, **options)])
        return status

    async def call_of(self, job_id):
        return (await self.table.get(QUEUE, job_id, 0)).call


@asynccontextmanager
async def open_jobs(url):
    async with oms.connect(url) as mq:
        driver = await mq.get_driver()
        source = await driver.job_table.subscribe(SPEC)
        while await driver.job_table.adopt(QUEUE, GROUP, is_worker=True) is Adoption.IMPORTING:
            pass

        try:
            yield Jobs(driver, source)
        finally:
            await source.close()
