"""Runs the tutorial's order system in the current directory on its URL, with the results of its `test_system.py`."""

import asyncio
import sys
from pathlib import Path

import msgspec

import closing
import dunning
from accounts import spent
from dunning import Payment, payments
from prices import Basket
from shop import Invoice, Order
from system import app
from test_system import real_forms
from tests.waiting import until_async
from warehouse import Movement, Parcel, take_back

PATIENCE = 240.0


async def take(queue, count, kind=None):
    """Receive `count` messages in a group of their own, and check that no other follows."""
    found = []
    async with app.access_point.create_pull_consumer(queue, group="check") as consumer:
        while some := await consumer.batch_receive(500, timeout=PATIENCE if len(found) < count else 0.3):
            found += some
            for message in some:
                await message.ack()
    assert len(found) == count, f"{len(found)} of {count} messages in {queue}"
    return [msgspec.json.decode(each.body, type=kind) for each in found] if kind else found


async def load():
    loader = await asyncio.create_subprocess_exec(sys.executable, "load.py", stdout=asyncio.subprocess.PIPE)
    printed, _ = await loader.communicate()
    assert loader.returncode == 0
    return printed.decode().strip()


async def main():
    forms = real_forms()
    right = [form for form in forms if form.total > 0]
    numbers = [form.number for form in right]
    dunning.TWO_WEEKS = 1.0
    async with app:
        mq = app.access_point
        manager = mq.resource_manager()
        await manager.create_routing("audit", "orders", "audits", ["filter total >= 100", "set checked = FALSE"])
        await app.send("movements", Movement("cd", 1000), key="cd")
        for form in right[::2]:
            await payments.send(Payment(form.number, form.total), key=str(form.number))
        assert await load() == f"form {forms[-1].number}: stored"
        assert await load() == f"form {forms[-1].number}: was there"
        await take_back(Order(1, "0001", "cd", 2, 29.33), 1)

        await take("forms.intake.dead-letter", len(forms) - len(right))
        assert sorted(parcel.order for parcel in await take("parcels", len(right), Parcel)) == numbers
        # Only now are all orders stored. RabbitMQ keeps no order for a group that is made while they arrive.
        assert [order.number for order in await take("orders", len(right), Order)] == numbers
        await take("calls", sum(form.total >= 50 for form in right))
        await take("credit-notes", 1)
        audits = await take("audits", sum(form.total >= 100 for form in right))
        assert {each.properties["checked"] for each in audits} == {False}
        assert sorted(each.order for each in await take("cancelled", len(right) // 2, Invoice)) == numbers[1::2]

        total, level = round(sum(form.total for form in right), 2), 1001 - sum(form.quantity for form in right)
        await until_async(lambda: round(sum(spent.values()), 2), lambda found: found == total, seconds=PATIENCE)
        await until_async(closing.close, lambda found: found == {"cd": level}, seconds=PATIENCE)
        await until_async(lambda: len(Path("letters.txt").read_text().splitlines()), lambda found: found == len(right))
        assert [each.name for each in await manager.list_schedules()] == ["closing"]
        assert await app.request("prices", Basket("cd", 2), float, timeout=PATIENCE) == 29.98
        assert app.health().ready
        print(f"{len(right)} orders; emulated:", *sorted(mq.emulated))


if __name__ == "__main__":
    asyncio.run(main())
