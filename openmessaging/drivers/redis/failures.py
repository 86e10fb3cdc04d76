"""Translation of Redis' error replies."""

from __future__ import annotations

from redis.exceptions import (
    ClusterCrossSlotError,
    ClusterDownError,
    NoPermissionError,
    OutOfMemoryError,
    ReadOnlyError,
    TryAgainError,
)

from openmessaging.model.errors import Code, OMSRuntimeException, error

RIGHTS = "Let the account use it (ACL SETUSER); the guide to Redis lists the permissions"
_CODES: dict[str, tuple[int, str]] = {
    "OMSCHANGED": (Code.SERVICE_NOT_AVAILABLE, "The queue was deleted or changed meanwhile: try again"),
    "OMSTHERE": (Code.DESTINATION_ALREADY_EXISTS, "Use another name"),
    "NOGROUP": (Code.DESTINATION_NOT_FOUND, "The group was deleted: subscribe again"),
    "WRONGTYPE": (Code.BAD_PARAMETER, "A key of this name is not a stream: use another name"),
    "MISCONF": (Code.STORAGE_SERVICE_ERROR, "Check the server's log: it cannot write to its disk"),
    "The user executing the script": (Code.FORBIDDEN, RIGHTS),
    "ACL failure in script": (Code.FORBIDDEN, RIGHTS),
}
_PASSING = ("UNBLOCKED", "LOADING", "BUSY ", "NOREPLICAS", "MASTERDOWN", "NOAUTH")


def is_passing(answer: Exception) -> bool:
    """Whether an error reply is transient: the command had no effect, and may work later or on another server."""
    return isinstance(answer, ReadOnlyError | TryAgainError | ClusterDownError) or str(answer).startswith(_PASSING)


def is_refusal(answer: object) -> bool:
    """Whether a reply is an error that will not pass, as for a command that is forbidden or switched off."""
    return isinstance(answer, Exception) and not is_passing(answer)


def is_cross_slot(answer: object) -> bool:
    """Whether a reply refuses a command because its keys are in several slots."""
    return isinstance(answer, ClusterCrossSlotError) or (isinstance(answer, Exception) and "CROSSSLOT" in str(answer))


def is_missing(answer: object) -> bool:
    """Whether a reply to XINFO says that there is no such stream."""
    return isinstance(answer, Exception) and str(answer) == "no such key"


def translate_error(answer: Exception | str, what: str = "") -> OMSRuntimeException:
    """Translate an error reply or its text. `what` names the command or the queue."""
    text = f"{what}: {answer}" if what else str(answer)
    if isinstance(answer, NoPermissionError):
        return error(Code.FORBIDDEN, text, next_step=RIGHTS)
    if isinstance(answer, OutOfMemoryError):
        step = "Raise maxmemory, or let consumers catch up. If results fill it, lower keep_results"
        return error(Code.STORAGE_SERVICE_BUSY, text.rstrip("."), next_step=step)
    if is_cross_slot(answer):
        step = (
            "If the database was given shards meanwhile, run oms check. "
            "Otherwise use its standard hashing policy, and at most one hash tag in the names of a queue and its group"
        )
        return error(Code.SERVER_ERROR, text, next_step=step)
    for words, (code, step) in _CODES.items():
        if words in str(answer):
            return error(code, text, next_step=step)
    return error(Code.SERVER_ERROR, text, next_step="Check the server's log")


def fenced(producer: str | None) -> OMSRuntimeException:
    """The error for a named producer that a newer one of the same name has fenced."""
    text = f"another producer has opened the name {producer!r} and replaced this one"
    return error(
        Code.PRODUCER_ID_ALREADY_EXISTS,
        text,
        next_step="Stop this producer: only one can use a name at a time",
        field="name",
    )
