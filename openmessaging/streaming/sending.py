"""Sending a table to a queue, a message for each row."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Message
from openmessaging.runtime.packer import spread
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.runtime.threads.producing.producer import Producer
from openmessaging.streaming.chunks import driver_of
from openmessaging.streaming.records import check_columns, not_json, opened, records_of
from openmessaging.streaming.rows import KEY

_ROWS, _BYTES = 1_000, 256 << 10
"""The limits of one send."""


def send(mq: AccessPoint, queue: str, table: Any, *, key: str | None = None) -> int:
    """Send each row of a table as a JSON message, and wait until all of them are stored.

    ```python
    table = pyarrow.table({"customer": ["ada", "bob"], "total": [12, 30]})
    send(mq, "orders", table, key="customer")
    ```

    The table is not sent atomically. The columns `_key` and `_properties` become each message's key and properties. The
    other columns that a `Scan` adds are left out. If the only remaining column is a binary column named `body`, its
    values are sent unchanged.

    Args:
        mq: A connection from `openmessaging.blocking.connect`.
        queue: The name of the queue.
        table: A pandas or Polars data frame, a DuckDB relation, an Arrow table or reader, or a `Scan`.
        key: The column whose values, converted to strings, become the message keys. The column stays in the body.

    Returns:
        The number of messages that were sent.

    Raises:
        OMSRuntimeException: An argument is invalid (`ErrorKind.BAD_ARGUMENT`), or a send fails as in `Producer.send`.
    """
    driver = driver_of(mq, None)
    sent = 0
    with opened(table) as reader, mq.create_producer() as producer:
        check_columns(reader.schema, key)
        for batch in reader:
            for part in in_sends(batch):
                try:
                    messages = to_messages(producer, queue, part, key=key)
                except OMSRuntimeException as failure:
                    if failure.field != "table":
                        raise
                    step = f"Cast that column. The first {sent:,} rows are sent"
                    raise not_json(failure.__cause__, step) from None
                # A list for several partitions would need a transaction.
                for places in spread(messages, driver.partition_count(mq.full(queue))).values():
                    producer.send([messages[at] for at in places])
                sent += len(messages)
    return sent


def in_sends(batch: Any) -> Iterator[Any]:
    """Slices of an Arrow batch, each small enough for one send."""
    rows = max(min(_ROWS, len(batch) * _BYTES // max(batch.nbytes, 1)), 1)
    return (batch.slice(start, rows) for start in range(0, len(batch), rows))


def to_messages(producer: Producer, queue: str, batch: Any, *, key: str | None = None) -> list[Message]:
    """The messages that `send` makes of a `pyarrow.RecordBatch` whose columns have passed `check_columns`.

    Raises OMSMessageFormatException (`Code.BAD_REQUEST`) for a value that JSON cannot hold, and as
    `Producer.create_message`.
    """
    return [
        producer.create_message(queue, each.data, message_key=each.message_key, properties=each.properties)
        for each in records_of(batch, key or KEY)
    ]
