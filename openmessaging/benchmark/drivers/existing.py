"""The errors of drivers about topics that are missing, or that others own."""

from __future__ import annotations

from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error


def no_such_topic(topic: str, kind: str = "topic") -> OMSRuntimeException:
    """The error for an existing topic that is not there. `kind` is the system's word for it."""
    step = "Check its name, or let the run create its topics"
    return error(Code.DESTINATION_NOT_FOUND, f"there is no {kind} {topic}", next_step=step)


def would_take_messages(topic: str, reason: str) -> OMSRuntimeException:
    """The error for consumers whose acknowledgements would delete messages that the topic's owners still need."""
    step = "Set subscriptionsPerTopic to 0, or let the run create its topics"
    return bad_argument(f"consuming {topic} would take the messages of its owners: {reason}", next_step=step)


def topic_not_shared(topic: str) -> OMSRuntimeException:
    """The error for a topic that the first worker has created, and that this one does not find."""
    step = "Check that all workers use the same server"
    return error(Code.DESTINATION_NOT_FOUND, f"there is no topic {topic}", next_step=step)
