"""`oms debug`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import click

from openmessaging.cli.output import as_text, print_json
from openmessaging.model.dead_letter import PREFIX, REDRIVES
from openmessaging.model.errors import Code
from openmessaging.system.logs import escape_for_terminal

if TYPE_CHECKING:
    from openmessaging.app.application import App
    from openmessaging.model.message import Message


class Outcome(NamedTuple):
    """The result of handling a message."""

    calls: list[str]
    """A line for each function that was called."""
    sent: list[str]
    failures: list[BaseException]
    """Exceptions that the functions raised."""


_TIMES = ("delayTime", "expireTime")


@click.command("debug")
@click.argument("target", metavar="MODULE:APP")
@click.argument("queue")
@click.argument("message_id")
@click.option("--pdb", "debugger", is_flag=True, help="Open Python's debugger where a function raised.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(target: str, queue: str, message_id: str, debugger: bool, as_json: bool) -> None:
    """Run an app's handler on one stored message, and show the result.

    The message is read from QUEUE and handled on an in-memory store. Nothing is acknowledged, and messages that the app
    sends are only printed. Other side effects, such as writes to a database, are real.

    A dead letter is handled as the original message. For a task, MESSAGE_ID may be the job's id, and the job's later
    steps run too.

    \b
    oms dead-letter list orders billing
    oms debug shop:app orders.billing.dead-letter 01a28b34ea3d6f50ba12140000000000 --pdb
    """
    import asyncio

    from openmessaging.cli.options import load_app

    app = load_app(target, None)
    message = _find(app, queue, message_id)
    app.relays.clear()  # they would remove rows from a database
    outcome = asyncio.run(_handle(app, message))
    if as_json:
        print_json({"calls": outcome.calls, "sent": outcome.sent})
    else:
        report = "\n".join([*outcome.calls, *outcome.sent]) or f"nothing in {target} takes it"
        print(escape_for_terminal(report))
    if outcome.failures and debugger:
        import pdb

        pdb.post_mortem(outcome.failures[0].__traceback__)


def _find(app: App, queue: str, message_id: str) -> Message:
    from openmessaging import blocking
    from openmessaging.model.errors import error
    from openmessaging.model.jobs.call import job_id_of

    with blocking.connect(app.url, app.attributes, namespace=app.namespace, emulate=app.emulate) as access_point:
        found = access_point.resource_manager().browse(queue)
        message = next((each for each in found if message_id in (each.message_id, job_id_of(each))), None)
    if message is None:
        raise error(
            Code.DESTINATION_NOT_FOUND,
            f"no message {message_id} is in {queue}",
            next_step="See `oms receive --peek --json`",
        )
    properties = dict(message.properties)
    message.destination = str(properties.get(f"{PREFIX}queue", message.destination))
    message.record.properties = {name: value for name, value in properties.items() if not name.startswith(PREFIX)}
    return message


async def _handle(app: App, message: Message) -> Outcome:
    """Run the app on the message alone."""
    from openmessaging.app.run.providing import OWNERS
    from openmessaging.model.batch import encode_own
    from openmessaging.model.jobs.call import JOIN, job_id_of, task_name_of
    from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES
    from openmessaging.model.message import Record
    from openmessaging.model.spi import OutgoingBatch
    from openmessaging.tasks.directory import TABLE
    from openmessaging.testing import TestApp

    record = message.record
    own = {name: message.get_header(name) for name in ("messageId", "bornTimestamp", "bornHost")}
    headers = {name: value for name, value in (record.headers or {}).items() if name not in _TIMES} | own
    properties = dict(message.properties)
    if task_name_of(message) or "schedule.time" in properties:
        properties[REDRIVES] = 1  # or its ttl may drop it
    batch = encode_own([Record(record.data, record.message_key, properties, headers)], own["bornTimestamp"])
    outcome = Outcome([], [], [])
    async with TestApp(app) as test:
        driver = await app.access_point.get_driver()
        await driver.send([OutgoingBatch(message.destination, None, batch)])
        await test.settle()
        callees: list[Any] = [*app.tasks.by_name.values(), *app.listeners, *app.services, *app.routes]
        for callee in callees:
            for call in test.calls(callee.function):
                if call.error is None:
                    outcome.calls.append(f"{callee.name} returned {call.result!r}")
                else:
                    outcome.failures.append(call.error)
                    outcome.calls.append(f"{callee.name} raised {_describe_error(call.error)}")
        for name in sorted(await app.access_point.resource_manager().list_queues()):
            if name.endswith((STATES, CANCELLATIONS, NOTES, f"://{OWNERS}", f"://{TABLE}")):  # the library's own
                continue
            for found in test.messages(name):
                reason = found.properties.get(f"{PREFIX}reason")
                if reason is not None:
                    outcome.sent.append(f"dead letter in {name}: {reason!s}")
                elif job_id_of(found) != job_id_of(message) and (task := task_name_of(found)) != JOIN:
                    outcome.sent.append(f"to {name}: {f'{task} ' if task else ''}{as_text(found.data)}")
    return outcome


def _describe_error(error: Any) -> str:
    """Format an error with its file and line in the user's code."""
    import traceback

    frames = [each for each in traceback.extract_tb(error.__traceback__) if "openmessaging" not in each.filename]
    place = f" ({frames[-1].filename}, line {frames[-1].lineno})" if frames else ""
    return f"{type(error).__name__}: {error}{place}"
