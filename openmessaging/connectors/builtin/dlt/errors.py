"""The classification of dlt's errors, which wrap those of the libraries below it."""

from __future__ import annotations

import logging
import re

from openmessaging.connectors.interface import ConnectException, RetriableException

_OUTAGES = {"ConnectionError", "TimeoutError", "Timeout", "ChunkedEncodingError", "DestinationConnectionError"}
_DATABASE_DOWN = re.compile("refused|timed? ?out|(closed the|lost) connection|starting up|shutting down|locked", re.I)
_DENIED = re.compile("authentication failed|access denied|permission denied|does not exist|no such file", re.I)
_BAD_DATA = {"DataError", "IntegrityError", "CannotCoerceNullException", "CannotCoerceColumnException"}
_NOT_JSON = re.compile("Integer exceeds 64-bit range|surrogates not allowed|Recursion limit reached")
_TRACEBACK = "Traceback (most recent call last)"
_TRUNCATED = re.compile('"hard_delete" column hint for column "_deleted" .* disposition "replace"')

# dlt logs the traceback of a failed job, with secrets unmasked, before it raises what the worker then reports.
logging.getLogger("dlt").addFilter(lambda record: not record.exc_info and _TRACEBACK not in record.getMessage())
# The sink has applied the deletes that follow a truncate itself.
logging.getLogger("dlt").addFilter(lambda record: not _TRUNCATED.search(record.getMessage()))


def classify(error: BaseException, what: str, *, of_records: bool = False) -> Exception:
    """The exception that tells the worker whether to wait, to fail, or with `of_records` to blame a record."""
    chain = [error]
    while (cause := chain[-1].__cause__ or chain[-1].__context__) and cause not in chain:
        chain.append(cause)
    kinds = {kind.__name__ for each in chain for kind in type(each).__mro__}
    statuses = {getattr(getattr(each, "response", None), "status_code", 0) for each in chain}
    plain = (each for each in chain if type(each).__name__ != "PipelineStepFailed" and _TRACEBACK not in str(each))
    shown = next(plain, chain[-1])
    reason = f"{what}: {' '.join(str(shown).split())[:1000] or type(shown).__name__}"
    if of_records and (kinds & _BAD_DATA or _NOT_JSON.search(reason)):
        return ValueError(reason)
    down = kinds & _OUTAGES or statuses & {408, 429, 500, 502, 503, 504}
    if kinds & {"OperationalError", "DestinationTransientException"} and _DATABASE_DOWN.search(reason):
        return RetriableException(reason)
    return RetriableException(reason) if down and not _DENIED.search(reason) else ConnectException(reason)
