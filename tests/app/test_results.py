"""What a listener returns, and what is sent for it."""

import pytest

import openmessaging as oms
from openmessaging.testing import TestApp


@pytest.mark.parametrize(
    ("result", "body"), [([], b"[]"), ((), b"[]"), ({}, b"{}"), (0, b"0"), (False, b"false"), ("", b""), (b"", b"")]
)
async def test_an_empty_result_is_sent_with_the_key(result, body):
    app = oms.App("memory://never-opened")
    app.listener("in", sends_to="out")(lambda: result)
    async with TestApp(app) as test:
        await test.send("in", 1, key="k")
        assert [(each.key, each.data) for each in test.messages("out")] == [("k", body)]


async def test_an_empty_list_of_messages_sends_nothing():
    app = oms.App("memory://never-opened")

    @app.listener("in", sends_to="out")
    async def fan_out() -> list[oms.Message] | None:
        return []

    async with TestApp(app) as test:
        await test.send("in", 1)
        assert test.messages("out") == []


async def test_a_batch_sends_each_item_but_none():
    app = oms.App("memory://never-opened")

    @app.listener("in", sends_to="out", batch=10)
    async def each(values: list[object]) -> tuple[object, ...]:
        return tuple(values)

    async with TestApp(app) as test:
        await app.send([app.message("in", value) for value in (0, None, [], False)])
        await test.settle()
        assert test.sent("out") == [0, [], False]
