"""The errors of NATS and JetStream, and their translation to OMS errors."""

from __future__ import annotations

from openmessaging.drivers.queues import queue_full
from openmessaging.model.errors import Code, OMSRuntimeException, error

NO_STREAM, NO_CONSUMER, NO_MESSAGE = 10059, 10014, 10037
PASSING = frozenset((10004, 10008, 10009, 10118, 10119, 10158, 10167))
"""Error codes of a cluster that is electing, recovering or overloaded. The request had no effect."""
_NOT_STORED = 10077
_AT_LIMIT = ("maximum messages exceeded", "maximum bytes exceeded")
"""The texts with which a stream with `discard: new` refuses a message. Their code has other causes too."""
_ROOM = "Free some space, or raise the limits of the stream or the account"
_ONE_GROUP = "A work queue gives each subject to one group. Join that group, or receive from a subject that none has"
_TRANSLATIONS = {
    code: translation
    for codes, translation in (
        ((NO_STREAM, NO_CONSUMER), (Code.DESTINATION_NOT_FOUND, "Create it first")),
        ((10058,), (Code.DESTINATION_ALREADY_EXISTS, "Choose another name")),
        ((10065,), (Code.BAD_PARAMETER, "Use the stream that has them (`nats stream find`), or choose another name")),
        ((10054,), (Code.MESSAGE_BODY_TOO_LARGE, "Send less in one message, or raise max_msg_size of the stream")),
        ((10097,), (Code.MESSAGE_ATTRIBUTES_TOO_LARGE, "Send fewer or shorter properties")),
        ((10002, 10023, 10026, 10027, 10028, 10047, 10053, 10077), (Code.STORAGE_SERVICE_BUSY, _ROOM)),
        ((10005, 10074, 10120), (Code.STORAGE_SERVICE_BUSY, "Start the missing nodes, or ask for fewer `replicas`")),
        ((10113, 10122), (Code.BAD_PARAMETER, "Create the queue with a `retention_bytes` that the account allows")),
        ((10025, 10034, 10052), (Code.BAD_PARAMETER, "Change the queue's settings")),
        ((10099, 10100), (Code.BAD_PARAMETER, _ONE_GROUP)),
        ((10101,), (Code.BAD_PARAMETER, "A group of a work queue starts at `earliest`, and cannot broadcast")),
        ((10109,), (Code.BAD_PARAMETER, "Use a stream that is not sealed")),
        ((10039, 10076), (Code.SERVICE_NOT_AVAILABLE, "Turn JetStream on for the server and the account")),
        (
            PASSING,
            (Code.SERVICE_NOT_AVAILABLE, "Check that a majority of the cluster's nodes are running, then try again"),
        ),
    )
    for code in codes
}


class ConnectionLost(Exception):
    """The connection broke or the request timed out, so its outcome is unknown."""


class ApiError(Exception):
    """An error response from JetStream."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code

    def translate_error(self, about: str) -> OMSRuntimeException:
        """Convert to an OMS error."""
        if self.code == _NOT_STORED and self.args[0] in _AT_LIMIT:
            return queue_full(about, f"{self.args[0]} ({self.code}); what is sent together must fit as a whole")

        code, step = _TRANSLATIONS.get(self.code, (Code.SERVER_ERROR, "Check the server's log"))
        return error(code, f"{about}: {self.args[0]} ({self.code})", next_step=step)


class NoResponders(Exception):
    """The subject has no subscriber; for a stream's subject, the stream does not exist."""


def code_of(failure: OMSRuntimeException) -> int | None:
    """JetStream's error code behind a translated error."""
    return failure.__cause__.code if isinstance(failure.__cause__, ApiError) else None


def forbidden(subject: str) -> OMSRuntimeException:
    """The error for a publish that the user may not make."""
    step = "Allow that subject in the user's permissions; docs/how-to/nats.md lists the rights"
    return error(Code.FORBIDDEN, f"the user may not publish to {subject}", next_step=step)


def no_jetstream(about: str) -> OMSRuntimeException:
    """The error for requests that nothing answers."""
    step = "Check that the server runs with JetStream (-js), and that a majority of a cluster's nodes are up"
    return error(Code.SERVICE_NOT_AVAILABLE, f"{about}: JetStream does not answer", next_step=step)


def unreachable(reason: str) -> OMSRuntimeException:
    """The error for a server that stays unreachable."""
    return error(
        Code.SERVICE_NOT_AVAILABLE,
        f"the NATS server: {reason}",
        next_step="Check whether the server is running, then try again",
    )
