"""What a listener returns: the messages that it becomes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, get_args

from openmessaging.model.formats.codec import encode
from openmessaging.model.message import Message
from openmessaging.runtime.aio.consuming.message import ReceivedMessage

if TYPE_CHECKING:
    from openmessaging.app.declare.listener import Listener
    from openmessaging.runtime.aio.producing.producer import Producer


def replies_of(
    listener: Listener, producer: Producer, received: Sequence[ReceivedMessage], result: Any
) -> list[Message]:
    """Convert a listener's result to messages. Only None is no result: 0, "" and [] are values."""
    key = None if listener.takes_batches else received[0].message_key
    results = [result]
    if is_to_send(listener, result) or (listener.takes_batches and isinstance(result, list | tuple)):
        key, results = None, result
    made = []
    for each in results:
        if isinstance(each, Message) and not isinstance(each, ReceivedMessage):
            made.append(each)
        elif listener.sends_to is None or each is None:
            continue
        elif isinstance(each, ReceivedMessage):  # forwarded
            properties = dict(each.properties)
            made.append(_keyed(producer.create_message(listener.sends_to, each.data, properties=properties), each.key))
        else:
            made.append(_keyed(producer.create_message(listener.sends_to, encode(listener.codec, each)), key))
    return made


def _keyed(message: Message, key: str | None) -> Message:
    """Give a message a received key, unchecked: another system's keys may be empty, or longer than ours."""
    message.record.message_key = key
    return message


def is_to_send(listener: Listener, result: Any) -> bool:
    """Whether a result is a list of messages. For an empty one, the function's return type tells."""
    if not isinstance(result, list | tuple):
        return False
    return all(isinstance(each, Message) for each in result) if result else has_messages(listener.signature.result)


def has_messages(kind: Any) -> bool:
    """Whether a type is or contains `Message`."""
    if arguments := get_args(kind):
        return any(map(has_messages, arguments))
    return isinstance(kind, type) and issubclass(kind, Message)
