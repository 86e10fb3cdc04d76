"""The `generate` source."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from typing import Annotated, Any

from msgspec import Meta

from openmessaging.connectors.builtin.files.formats import require
from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.records.record import Record

_PARTITION = "generate"


async def generate(
    context: Context,
    *,
    count: Annotated[int, Meta(ge=0)] | None = None,
    rate: Annotated[float, Meta(gt=0)] | None = None,
    schema: dict[str, Any] | None = None,
    seed: int = 0,
) -> AsyncIterator[list[Record]]:
    """Generates test records.

    A record depends only on the schema, the seed and its number, so a restart continues the same series.

    Args:
        count: The number of records. Without this setting, the source never ends.
        rate: The records per second. By default, the source is as fast as the queue allows.
        schema: A JSON Schema that every record satisfies. Without one, the records are `{"id": 0}`, `{"id": 1}` and so
            on.
        seed: The seed of the random values. The same seed gives the same records.
    """
    make = _maker(schema=schema, seed=seed)
    context.total, context.done = count, context.offsets.get(_PARTITION, 0)
    if not isinstance(context.done, int):
        raise ConnectException(f"The offset is {context.done!r}. Set it to the number of records to skip")
    size = 1000 if schema is None else 50
    if rate:
        size = min(size, int(rate / 20) or 1)
    due = time.monotonic()
    while count is None or context.done < count:
        await asyncio.sleep(due - time.monotonic())
        start = context.done
        context.done = start + size if count is None else min(count, start + size)
        yield [Record(make(number), None, _PARTITION, number + 1) for number in range(start, context.done)]
        if rate:
            due = max(due + size / rate, time.monotonic() - 1)  # catches up on a second at most


def _maker(*, schema: dict[str, Any] | None = None, seed: int = 0, **_: Any) -> Callable[[int], Any]:
    if schema is None:
        return lambda number: {"id": number}
    require("jsonschema_rs", "connect")
    from openmessaging.connectors.builtin.generate.values import Values

    return Values(schema, seed).make


generate.validate = lambda **settings: _maker(**settings)(0)  # type: ignore[attr-defined]
