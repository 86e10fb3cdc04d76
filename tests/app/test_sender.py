"""What an app sends: values as bodies, and answers as values."""

import asyncio
import inspect
import subprocess
import sys
import threading
from pathlib import Path
from unittest import mock

import msgspec
import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.testing import TestApp
from openmessaging.testing.servers.oms import child_environment
from tests.platforms import (
    windows_lacks,
)
from tests.released import ROOT, run
from tests.waiting import PATIENCE


class Order(msgspec.Struct):
    item: str


async def test_values_are_written_by_the_codec_and_answers_read_by_it() -> None:
    app = oms.App("oms:memory:never-opened")

    @app.service("orders", codec=oms.MessagePackCodec())
    async def name(order: Order, request: oms.Request) -> dict[str, str | None]:
        return {"item": order.item, "key": request.message_key, "colour": str(request.properties["colour"])}

    async with TestApp(app):
        packed = {"codec": oms.MessagePackCodec(), "key": "k", "properties": {"colour": "red"}}
        answer = await app.request("orders", Order("pizza"), dict[str, str], **packed)
        assert answer == {"item": "pizza", "key": "k", "colour": "red"}
        with pytest.raises(msgspec.ValidationError):
            await app.request("orders", Order("pizza"), int, **packed)


async def test_nothing_is_sent_after_the_stop() -> None:
    app = oms.App("oms:memory:stopped")
    async with app:
        pass
    for send in (app.send, app.request):
        with pytest.raises(oms.OMSRuntimeException, match="1503"):
            await send("q", "x")
    with pytest.raises(oms.OMSRuntimeException, match="1503"):
        app.send_sync("q", "x")


@pytest.mark.parametrize("script", ["app.run_sync(once=True); add.enqueue(0, 0)", "asyncio.run(work())"])
def test_a_result_is_read_after_the_stop(tmp_path: Path, script: str) -> None:
    program = f"""
import asyncio
import openmessaging as oms

app = oms.App("./store")
add = app.task(lambda x, y: x + y, name="add", run_in="thread")

async def work():
    async with app:
        await handle.aresult()

handle = add.enqueue(1, 2)
{script}
assert handle.result(0) == 3
"""
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, env=child_environment(), check=True)


async def test_a_stream_needs_a_running_app() -> None:
    with pytest.raises(oms.OMSRuntimeException, match="1503"):
        async with oms.App("oms:memory:never-opened").request_stream("q", "x"):
            pass


ONLY_SENDS = """
import asyncio
import openmessaging as oms

app = oms.App("./store")
app.queue("mails", 3)
mails = app.publisher("mails", int)

@app.listener("mails")
def mail(number: int):
    raise SystemExit("a listener has run")

async def main():
    await asyncio.gather(app.send("mails", 0), mails.send(1))
    app.send_sync("mails", 2)
    async with oms.testing.TestApp(app):
        pass
    await app.send("mails", 3)

asyncio.run(main())
app.send_sync("mails", 4)
app.send("mails", 5)
mails.send(6)
asyncio.run(app.send("mails", 7))
"""


def test_a_process_that_never_starts_the_app_sends_and_runs_no_listener(tmp_path: Path) -> None:
    run(ROOT, "-W", "error::RuntimeWarning", "-c", ONLY_SENDS, directory=tmp_path)
    with blocking.connect(tmp_path / "store") as mq:
        manager = mq.resource_manager()
        assert sorted(message.json() for message in manager.browse("mails")) == list(range(8))
        assert len(manager.describe_queue("mails").offsets) == 3


async def test_texts_and_bytes_go_as_they_are() -> None:
    app = oms.App("oms:memory:never-opened")
    async with TestApp(app) as test:
        for value in ("text", b"bytes", {"a": 1}):
            await app.send("q", value, key="k")
        assert [message.data for message in test.messages("q")] == [b"text", b"bytes", b'{"a":1}']


async def test_plain_functions_send_and_ask_without_await() -> None:
    app = oms.App("oms:memory:plain")
    invoices = app.publisher("invoices", str)

    @app.service("double")
    def double(number: int) -> int:
        return number * 2

    def endpoint() -> object:
        assert app.send("orders", "a").offset == 0  # type: ignore[attr-defined] # a coroutine to who may await it
        assert invoices.send("b").offset == 0  # type: ignore[attr-defined]
        return app.request("double", 4)

    async with app:
        assert await asyncio.to_thread(endpoint) == 8
        consumer = app.running.access_point.create_pull_consumer(["orders", "invoices"], "g")
        async with consumer:
            assert sorted([(await consumer.receive(PATIENCE)).data for _ in range(2)]) == [b"a", b"b"]  # type: ignore[union-attr]
    with pytest.raises(oms.OMSRuntimeException, match="1503"):
        await asyncio.to_thread(app.send, "orders", "late")


async def test_the_sync_names() -> None:
    app = oms.App("oms:memory:never-opened")
    app.queue("double", deduplication_window=60)
    invoices = app.publisher("invoices", int)

    @app.service("double")
    def double(number: int) -> int:
        return number * 2

    @app.listener("orders")
    def bill(number: int) -> None:
        assert app.send_sync("invoices", app.request_sync("double", number, int, call_id="c"), key="k").offset == 0
        assert invoices.send_sync(app.resume_sync("double", "c", int) + 1).offset == 1

    async with TestApp(app) as test:
        await test.send("orders", 4)
        assert [call.error for call in test.calls(bill)] == [None]
        assert test.sent("invoices") == [8, 9]
        with pytest.raises(oms.OMSRuntimeException, match="would wait for itself"):
            app.send_sync("invoices", 0)


def test_between_two_runs_of_the_apps_loop() -> None:
    app = oms.App("oms:memory:paused")
    with asyncio.Runner() as runner:
        runner.run(app.start())
        try:
            later = [app.send("q", 1)]
            assert app.send_sync("q", 0).offset == 0
            assert runner.run(later[0]).offset == 1
        finally:
            runner.run(app.stop())


def wait(coroutine, loop):
    return asyncio.run_coroutine_threadsafe(coroutine, loop).result()


FROM_A_THREAD = {
    "at once": lambda call, loop: call("q", 1),
    "in the app's loop": lambda call, loop: asyncio.run_coroutine_threadsafe(call("q", 1), loop).result(),
    "in a loop of its own": lambda call, loop: asyncio.run(call("q", 1)),
    "by a helper": lambda call, loop: wait(call("q", 1), loop),
}
OUT_OF_SIGHT = {
    "in the app's loop, from a list": lambda call, loop: wait(*[call("q", 1), loop]),
    "in a loop of its own, from a list": lambda call, loop: asyncio.run([call("q", 1)].pop()),
    "awaited, from a list": lambda call, loop: asyncio.run(asyncio.wait_for([call("q", 1)].pop(), None)),
}


@pytest.mark.parametrize("how", [*FROM_A_THREAD, *OUT_OF_SIGHT])
async def test_a_plain_listener_of_either_release_sends_once(how: str) -> None:
    app, loop = oms.App("oms:memory:never-opened"), asyncio.get_running_loop()

    @app.listener("orders")
    def bill() -> int:
        return (FROM_A_THREAD | OUT_OF_SIGHT)[how](app.send, loop).offset

    async with TestApp(app) as test:
        await test.send("orders", 1)
        assert [(call.result, call.error) for call in test.calls(bill)] == [(0, None)]
        assert test.sent("q") == [1]


@pytest.mark.parametrize("how", [*FROM_A_THREAD, *OUT_OF_SIGHT])
async def test_a_plain_listener_of_either_release_asks_once(how: str) -> None:
    app, loop = oms.App("oms:memory:never-opened"), asyncio.get_running_loop()

    @app.service("q")
    async def is_odd(number: int) -> bool:
        return bool(number % 2)

    @app.listener("orders")
    def bill() -> bool:
        return (FROM_A_THREAD | OUT_OF_SIGHT)[how](app.request, loop)

    async with TestApp(app) as test:
        await test.send("orders", 1)
        await test.advance(60)
        assert test.received(is_odd) == [1]
        (call,) = test.calls(bill)
        if how in FROM_A_THREAD:
            assert call.result is True
        else:
            (letter,) = test.dead_letters("orders")
            assert "request_sync" in letter.properties["dead-letter.reason"]


async def test_a_failure_is_in_the_future_of_a_coroutine_that_was_handed_to_the_loop() -> None:
    app, loop = oms.App("oms:memory:never-opened"), asyncio.get_running_loop()
    async with TestApp(app):
        future = await asyncio.to_thread(lambda: asyncio.run_coroutine_threadsafe(app.send("q", object()), loop))
        with pytest.raises(TypeError):
            await asyncio.wrap_future(future)


async def test_mocks_of_the_coroutines_are_awaitable() -> None:
    app = oms.App("oms:memory:never-opened")
    invoices = app.publisher("invoices", int)
    for owner, name in ((app, "send"), (app, "request"), (app, "resume"), (invoices, "send"), (oms.App, "send")):
        assert inspect.iscoroutinefunction(getattr(owner, name))
        with mock.patch.object(owner, name) as patched:
            await getattr(owner, name)("q", 1)
        patched.assert_awaited_once_with("q", 1)
    await mock.create_autospec(oms.App, instance=True).send("q", 1)
    with mock.patch.object(app, "send") as patched:
        await asyncio.to_thread(invoices.send_sync, 1)
    patched.assert_awaited_once()


async def test_a_plain_function_that_a_coroutine_calls_sends_too(caplog: pytest.LogCaptureFixture) -> None:
    app = oms.App("oms:memory:never-opened")
    mails = app.publisher("mails", int)

    def view() -> None:
        app.send("mails", 1)
        mails.send(2)
        for callback in (lambda: app.send("mails", 3), lambda: app.send("mails", object())):  # as Django's on_commit
            callback()

    def helper():
        return app.send("mails", 4)

    async with TestApp(app) as test:
        view()
        await test.settle()
        pending = helper()
        assert inspect.iscoroutine(pending)
        await pending
        assert test.sent("mails") == [1, 2, 3, 4]
    assert "cannot be written" in caplog.text


async def test_a_value_is_sent_once() -> None:
    app = oms.App("oms:memory:never-opened")
    app.queue("mails", deduplication_window=60)
    async with TestApp(app) as test:
        first = await app.send_once("mails", 1, once_key="order 7", key="ann")
        again = await asyncio.to_thread(app.send_once_sync, "mails", 2, once_key="order 7")
        assert (again.duplicate, again.message_id, test.sent("mails")) == (True, first.message_id, [1])


async def test_a_web_server_keeps_a_connection_and_runs_no_listener(tmp_path: Path) -> None:
    app = oms.App(tmp_path)
    app.listener("mails")(lambda: None)
    for _ in range(2):
        async with app.sending(object()):
            await app.send(app.message("mails", 1))
            await asyncio.to_thread(asyncio.run, app.send("mails", 2))  # from the loop of a test client
            assert app.health().ready
            info = await app.access_point.resource_manager().describe_queue("mails")
    assert (info.messages, info.groups) == (4, [])
    async with TestApp(app) as test:
        async with app.sending():
            pass
        await test.send("mails", 1)


FORKS = """
import os
import openmessaging as oms

app = oms.App("./store")
app.listener("mails", keep_results=60)(lambda: None)
[first] = app.send_sync([app.message("mails", 0)])
if not (child := os.fork()):
    sent = app.send_sync([app.message("mails", 1), app.message("mails", 2)])
    os._exit([app.job_sync(each.message_id).state for each in (first, *sent)] != ["waiting"] * 3)
assert os.waitpid(child, 0)[1] == 0
assert app.send_sync("mails", 3).offset == 3
"""


@windows_lacks("fork")
def test_a_forked_web_worker_sends_lists_and_asks_for_jobs(tmp_path: Path) -> None:
    run(ROOT, "-W", "ignore::DeprecationWarning", "-c", FORKS, directory=tmp_path)


async def test_a_lazy_translation_is_written_in_the_thread_of_its_sender() -> None:
    app, language = oms.App("memory://never-opened"), threading.local()
    mails = app.publisher("mails", dict)
    value = {"text": type("__proxy__", (), {"__str__": lambda _: getattr(language, "code", "en")})()}

    def view():
        language.code = "de"
        app.send_sync("mails", value)
        app.send("mails", value=value)
        mails.send(value)
        mails.send_sync(value)

    async with TestApp(app) as test:
        await asyncio.to_thread(view)
        assert test.sent("mails") == [{"text": "de"}] * 4
