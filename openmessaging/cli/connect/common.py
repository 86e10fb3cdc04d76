"""What the commands of `oms connect` share: options, connections, and output without secrets."""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import click
import msgspec

from openmessaging.cli.failure import FAILED, document
from openmessaging.cli.options import connection, store_options
from openmessaging.cli.output import escape_controls
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.plugins import explain
from openmessaging.connectors.secrets import redact
from openmessaging.connectors.validation import InvalidPipeline
from openmessaging.model.errors import CODES, Code, OMSRuntimeException, bad_argument, error
from openmessaging.runtime.aio.access_point import AccessPoint, connect
from openmessaging.system.logs import EscapingFormatter
from openmessaging.system.pipes import is_broken

if TYPE_CHECKING:
    from openmessaging.connectors.worker import TaskStatus

file_argument = click.argument("file", type=click.Path())
files_argument = click.argument("files", metavar="FILE...", type=click.Path(), nargs=-1, required=True)


def system_options[Function: Callable[..., Any]](function: Function) -> Function:
    """`--url`, `--state` and `--json`."""
    about = "The system that stores pipelines and offsets. Default: --url.  [env: OMS_CONNECT_STATE]"
    return store_options(click.option("--state", envvar="OMS_CONNECT_STATE", metavar="URL", help=about)(function))


class Command(click.Command):
    """A command whose function may be a coroutine, and whose log and errors show no secrets."""

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command; its exit code."""
        if not all(map(find_spec, ("yaml", "jmespath"))):
            raise bad_argument("the extra `connect` is not installed", next_step='pip install "openmessaging[connect]"')
        try:
            with _logging():
                result = super().invoke(ctx)
                return asyncio.run(result) if inspect.iscoroutine(result) else result
        except click.ClickException, click.Abort, click.exceptions.Exit:
            raise
        except Exception as failure:
            if os.environ.get("OMS_DEBUG") or (isinstance(failure, OSError) and is_broken(failure)):
                raise
            _report(failure, ctx.params["as_json"])
            return FAILED


def _report(failure: Exception, as_json: bool) -> None:
    if isinstance(failure, OMSRuntimeException):
        found = error(
            failure.code,
            redact(failure.reason),
            next_step=redact(failure.next_step),
            field=failure.field,
            kind=failure.kind,
        )
        # Here the code means that the pipeline's state forbids the call, so "already exists" would mislead.
        lines = [f"error {found}".replace(f"1406 {CODES[1406]}", "1406 conflict", 1)]
    elif isinstance(failure, InvalidPipeline):
        found = bad_argument(str(failure), next_step="Correct the pipeline, and run this again")
        lines = [str(fault) for fault in failure.faults]
    elif isinstance(failure, ConnectException):
        found = error(Code.SERVER_ERROR, redact(str(failure)), next_step="Remove the cause, and run this again")
        lines = f"error: {found.reason}".split("\n")
    else:
        found = error(
            Code.SERVER_ERROR, explain(failure), next_step="Run it again with OMS_DEBUG=1 to see the traceback"
        )
        lines = [f"error {found}"]
    parts = document(found)
    if isinstance(failure, InvalidPipeline):
        parts["error"]["faults"] = failure.faults
    click.echo(msgspec.json.encode(parts) if as_json else "\n".join(map(escape_controls, lines)), err=True)


class _Handler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        try:
            print(redact(self.format(record)), file=sys.stderr)  # looked up now, since a progress bar replaces it
        except Exception:
            self.handleError(record)


@contextmanager
def _logging() -> Iterator[None]:
    """Send the log to standard error without secrets, also that of libraries."""
    handler = _Handler()
    handler.setFormatter(EscapingFormatter("%(asctime)s %(levelname)s %(message)s"))
    logging.root.addHandler(handler)
    try:
        yield
    finally:
        logging.root.removeHandler(handler)


@asynccontextmanager
async def systems(
    url: str | None, state: str | None, *, create: bool = False
) -> AsyncIterator[tuple[AccessPoint, AccessPoint | None]]:
    """The access points for `--url` and `--state`."""

    def opened(where: str | None) -> AccessPoint:
        try:
            resolved, attributes, emulate = connection(where, create)
        except OMSRuntimeException as cause:
            if cause.code == Code.CANNOT_BUILD_AN_ACCESS_POINT and not create:
                cause.next_step = "Give the --url on which the pipeline was run or applied"
            raise
        return connect(resolved, attributes, emulate=emulate)

    async with opened(url) as mq:
        if state is None:
            yield mq, None
        else:
            async with opened(state) as other:
                yield mq, other


def note(text: str) -> None:
    """Print a line on standard error; standard output may belong to a sink."""
    click.echo(escape_controls(text), err=True)


def skipped(tasks: Iterable[TaskStatus]) -> list[str]:
    """The counts of skipped input, one line for each reason, such as `empty rows: 3`."""
    counts = sum((Counter(task.skipped) for task in tasks), Counter[str]())
    return [f"{escape_controls(reason)}: {count:,}" for reason, count in counts.most_common()]
