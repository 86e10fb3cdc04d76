"""Drives a job table directly, as the job store above it does."""

import itertools
from contextlib import AsyncExitStack, contextmanager
from functools import wraps

import msgspec

import openmessaging as oms
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.records import Report
from openmessaging.model.jobs.table import HeldJob, JobUpdate, JobWrites, LeaseAction, MessageWrite, RecordWrite
from openmessaging.model.jobs.types import ENDED, JobState
from openmessaging.model.message import Record
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.runtime.clock import now_ms

GROUP = "workers"


def id_of(job):
    return job.record.properties["task.id"]


def kinds_of_keys(client):
    """Return the kinds of the table's keys, without the marks and signals that expire within minutes."""
    kinds = {key.partition(b"job-")[2].partition(b"/")[0].decode() for key in client.keys("__oms:*job-*")}
    return kinds - {"step", "planned", "wakeups", "endings", "cancellations"}


def commands_since_reset(client):
    stats = client.info("commandstats")
    return sum(each["calls"] for name, each in stats.items() if "config" not in name)


def expire_lease(client, queue, job):
    """Make a lease as old as if its worker had been killed long ago, and let the next claim look at it."""
    client.xclaim(queue, GROUP, "oms-1-grace-0", 0, [job.receipt.entry], idle=1000, justid=True)

    (table,) = client.keys("*job-table/*")
    state = msgspec.msgpack.decode(client.hget(table, "state"))
    client.hset(table, "state", msgspec.msgpack.encode(state | {"check_leases": 0}))


class Jobs:
    """The jobs of one queue."""

    def __init__(self, url, queue):
        self.url = url
        self.queue = f"default://{queue}"
        self.spec = SubscriptionSpec(self.queue, GROUP, GroupConfig(start="earliest", invisible_time=3600))
        self._exits = AsyncExitStack()
        self._numbers = itertools.count()

    async def __aenter__(self):
        mq = await self._exits.enter_async_context(oms.connect(self.url))
        self.driver = await mq.get_driver()
        self.table = self.driver.job_table
        return self

    async def __aexit__(self, *failure):
        await self._exits.aclose()

    async def worker(self, **limits):
        source = await self.table.subscribe(self.spec)
        self._exits.push_async_callback(source.close)
        await self.table.adopt(self.queue, GROUP, is_worker=True)
        await source.declare_limits(limits)
        return source

    def message(self, job_id, key=None, *, task="mail", priority=5, call=b"{}", delay_ms=0):
        properties = {"task.name": task, "task.id": job_id}
        if key is not None:
            properties["task.key"] = key

        headers = {"messageId": f"{next(self._numbers):032x}", "bornTimestamp": now_ms(), "priority": priority}
        return MessageWrite(self.queue, Record(call, None, properties, headers), delay_ms)

    async def enqueue(self, writes, **conditions):
        return await self.table.enqueue(self.queue, GROUP, [writes], JobConditions(**conditions))

    async def send(self, *ids, **options):
        """Enqueue jobs. The key of each is its id without the digits at the end."""
        messages = [self.message(each, each.rstrip("0123456789"), **options) for each in ids]
        for start in range(0, len(messages), 500):
            await self.enqueue(JobWrites(messages=messages[start : start + 500]))

    async def usage(self, key, task="mail"):
        return await self.table.limit_usage(self.queue, task, key)

    async def commit(self, job):
        """Acknowledge a job in a transaction."""
        await self.driver.commit([], [Settlement(HeldJob(self.spec, job), 1, None)])

    async def renew(self, job, **options):
        return await self._update(job, LeaseAction.RENEW, job.attempt, **options)

    async def finish(self, job, state="done", messages=(), keep=3600, **options):
        record = RecordWrite(self.queue, id_of(job), Report(JobState(state), keep, job.attempt))
        writes = JobWrites(messages=list(messages), records=[record])
        action = LeaseAction.ACKNOWLEDGE if state in ENDED else LeaseAction.REDELIVER
        attempts = job.attempt - 1 if state == "waiting" else job.attempt
        return await self._update(job, action, attempts, writes=writes, **options)

    async def fail(self, job):
        """End a job with a dead letter, which is all that keeps its row."""
        letter = MessageWrite(f"{self.queue}.{GROUP}.dead-letter", job.record)
        return await self.finish(job, "failed", [letter], keep=0)

    async def _update(self, job, action, attempts, **options):
        (status,) = await job.receipt.source.update([JobUpdate(id_of(job), job.receipt, action, attempts, **options)])
        return status


def connected(test):
    """Connect the fixture `jobs` within the event loop of a test."""

    @wraps(test)
    async def run(jobs, **fixtures):
        async with jobs:
            await test(jobs, **fixtures)

    return run


@contextmanager
def at_maxmemory(client):
    client.config_set("maxmemory", 1)
    try:
        yield
    finally:
        client.config_set("maxmemory", 0)
