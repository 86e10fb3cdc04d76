"""Refuses the sends of an app that cannot work, and warns of those that may not do what was meant."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from openmessaging.model.errors import bad_argument
from openmessaging.model.formats.codec import JsonCodec
from openmessaging.model.jobs.call import TASK, task_name_of
from openmessaging.model.message import Message
from openmessaging.runtime.listener import name_of

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared

logger = logging.getLogger("openmessaging.app")
_JSON_SCALAR = re.compile(r"-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?|true|false|null", re.ASCII)


def refuse_function(queue: object) -> None:
    """Raise TypeError for a task, a step or a listener in the place of a queue."""
    if hasattr(type(queue), "aenqueue"):
        name, arguments = (name_of(queue), "…") if callable(queue) else ("step", "")
        raise TypeError(
            f"a task is not a queue. Write {name}.enqueue({arguments}), or await {name}.aenqueue({arguments})"
        )
    if callable(queue) and not isinstance(queue, str):
        step = f"Give the name of its queue; or decorate it with @app.task, and write {name_of(queue)}.enqueue(…)"
        raise TypeError(f"a function is not a queue. {step}")


def check_message(app: Declared, namespace: str, message: Message, value: Any, headers: Mapping[str, Any]) -> None:
    """Check a message that was made of a value. Raises `ErrorKind.BAD_ARGUMENT` if it could only be a dead letter."""
    if not isinstance(queue := message.destination, str):  # the send converts or refuses it
        return
    if (
        app.tasks.by_name
        and queue.removeprefix(f"{namespace}://") in app.tasks.queues
        and task_name_of(message) is None
    ):
        step = f"Write task.enqueue(…), or await task.aenqueue(…). A call made by hand needs the property {TASK}"
        raise bad_argument(f"the queue {queue} is for tasks", next_step=step, field="queue")
    if headers and (headers.get("message_id") or headers.get("messageId")):
        step = "Read message_id of the result; or use @app.task, and task.using(job_id=…).enqueue(…)"
        warn_once(f"message_id= is ignored, since each send assigns an id. {step}")
    if isinstance(value, str) and _JSON_SCALAR.fullmatch(value):
        for each in app.listeners:
            is_its_body = queue in each.queues and len(each.bodies) == 1 and isinstance(each.codec, JsonCodec)
            if is_its_body and each.body is Any:
                text = (
                    f'{each.name} reads its untyped parameter as JSON, so a string such as "1.10" arrives as a number'
                )
                warn_once(f"{text}. Annotate it with str, or use @app.task")


@lru_cache(4096)
def warn_once(text: str) -> None:
    """Log a warning the first time. With `warnings.warn`, released programs would fail under `-W error`."""
    logger.warning("%s", text)
