"""A message that failed is handled again, and nothing of it is real."""

from pathlib import Path

import pytest

from openmessaging import blocking
from tests.cli.conftest import Oms

PROGRAM = """
import openmessaging as oms

app = oms.App("oms:embedded://{store}")


class Rows:
    async def pending(self, limit):
        raise AssertionError("a relay runs")


app.relay(Rows())


@app.listener("orders", group="billing", sends_to="invoices")
async def bill(order: dict[str, int], message: oms.Message) -> dict:
    return {{"share": 100 // order["number"], "color": message.properties["color"]}}


@app.listener("invoices")
async def post(invoice: dict[str, int]) -> None: ...
"""


def test_a_dead_letter_and_a_good_message(oms_cli: Oms, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(str(tmp_path))
    (tmp_path / "debugged.py").write_text(PROGRAM.format(store=(tmp_path / "store").as_posix()))
    with blocking.connect(f"oms:embedded://{tmp_path}/store") as access_point:
        with access_point.create_producer() as producer:
            properties = {"color": "red"}
            create = producer.create_message
            good, bad = (create("orders", b'{"number": %d}' % each, properties=properties, ttl=3600) for each in (5, 0))
            producer.send([good, bad])
        with access_point.create_pull_consumer("orders", group="billing") as consumer:
            for message in (consumer.receive(timeout=60) for _ in range(2)):
                message.ack() if message.message_id == good.message_id else message.reject("no")
    shown = oms_cli("debug", "debugged:app", "orders", str(good.message_id)).stdout.splitlines()
    assert shown[0] == "bill returned {'share': 20, 'color': 'red'}"
    assert shown[1] == 'to default://invoices: {"share":20,"color":"red"}'
    assert shown[2].startswith("dead letter in default://invoices.default.dead-letter: post cannot read the body")
    letters = "orders.billing.dead-letter"
    shown = oms_cli("debug", "debugged:app", letters, str(bad.message_id)).stdout.splitlines()
    assert len(shown) == 1
    assert shown[0].startswith("bill raised ZeroDivisionError: ")
    assert shown[0].endswith("debugged.py, line 17)")
    with blocking.connect(f"oms:embedded://{tmp_path}/store") as access_point:
        manager = access_point.resource_manager()
        assert set(manager.list_queues()) == {"default://orders", f"default://{letters}"}
        assert manager.describe_group(letters.removesuffix(".billing.dead-letter"), "billing").lag == 0
    found = oms_cli.json("debug", "debugged:app", letters, str(bad.message_id))
    assert (len(found["calls"]), found["sent"]) == (1, [])
    assert "1404" in oms_cli("debug", "debugged:app", "orders", "0" * 32, code=1).stderr


TASKS = """
import openmessaging as oms

app = oms.App("./store")
mail = app.task(name="mail", unique=True)(lambda to: to)


@app.task
def share(number):
    mail.enqueue("ann")
    return 100 // number
"""


def test_the_dead_letter_of_a_task_after_its_ttl(oms_cli: Oms, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(str(tmp_path))
    (tmp_path / "shares.py").write_text(TASKS)
    with blocking.connect(tmp_path / "store") as mq:
        for name in ("share", "gone"):
            properties = {"task.name": f"shares.{name}", "task.id": name}
            mq.send("tasks", {"args": [0], "due_ms": 1, "ttl": 1}, properties=properties)
        with mq.create_pull_consumer("tasks") as consumer:
            consumer.receive(timeout=60).reject("no")
    found = oms_cli.json("debug", "shares:app", "tasks.default.dead-letter", "share")
    (mailed, failed), (sent,) = found["calls"], found["sent"]
    assert mailed == "mail returned 'ann'"
    assert failed.startswith("shares.share raised ZeroDivisionError")
    assert sent.startswith('to default://tasks: mail {"args":["ann"]')
    assert "nothing in shares:app takes it" in oms_cli("debug", "shares:app", "tasks", "gone").stdout


CLEARING = """
import openmessaging as oms

app = oms.App("./store")


@app.listener("orders")
async def bill(order: str) -> None:
    raise ValueError(order)
"""


def test_a_message_cannot_clear_the_terminal(oms_cli: Oms, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(str(tmp_path))
    (tmp_path / "clearing.py").write_text(CLEARING)
    with blocking.connect("./store") as access_point:
        sent = access_point.send("orders", "\x1b[2J")

    shown = oms_cli("debug", "clearing:app", "orders", sent.message_id).stdout

    assert r"bill raised ValueError: \x1b[2J" in shown
