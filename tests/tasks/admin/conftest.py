import asyncio

import pytest
from pydantic import SecretStr

from openmessaging.app.scope import AppScope
from openmessaging.tasks.admin.selection import Selection, select
from openmessaging.tasks.catalog import Catalog
from tests.waiting import PATIENCE


class Billing:
    """An app on a queue of its own, with a task that fails as it is told and one that waits at a gate."""

    def __init__(self, new_app):
        self.app = new_app()
        self.queue = new_app.queue
        self.calls = []
        self.at_gate = asyncio.Event()
        self.gate = asyncio.Event()
        self.bill = self.app.task(name="bill")(self.fail_with)
        self.held = self.app.task(name="held")(self.wait_at_gate)

    async def fail_with(self, error=None, token: SecretStr | None = None, **details):
        self.calls.append(error)
        if error:
            raise ValueError(error)

    async def wait_at_gate(self, customer=None):
        self.at_gate.set()
        await self.gate.wait()

    @property
    def catalog(self):
        return Catalog(self.app._jobs.client(), AppScope(self.app))

    def selection(self, **filters):
        return Selection(queue=self.queue, **filters)

    async def listed(self, **filters):
        return (await select(self.catalog, self.selection(**filters), 1000)).listing().jobs

    async def run(self, errors):
        handles = await asyncio.gather(*map(self.bill.aenqueue, errors))
        return [await each.ajob(PATIENCE) for each in handles]


@pytest.fixture
def billing(new_app):
    return Billing(new_app)


on_every_store = pytest.mark.parametrize(
    ("new_app", "each_job_store"),
    [
        ("directory", "broker"),
        ("directory", "emulated"),
        *(pytest.param(name, "table", marks=pytest.mark.system(name)) for name in ("postgresql", "redis")),
    ],
    indirect=True,
)
