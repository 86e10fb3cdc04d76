"""`oms schema`."""

from __future__ import annotations

import asyncio
import os
import sys
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from typing import Any

import click

from openmessaging.cli import schema_copy
from openmessaging.cli.options import confirm, json_option, yes_option
from openmessaging.cli.output import escape_controls, print_json, print_result, print_table
from openmessaging.cli.schema_copy import credentials, registry_at
from openmessaging.cli.schema_sources import Revision, format_of, is_type, read
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.schemas import Definition, ErrorCode, Reference, Registered, RegistryError, formats
from openmessaging.schemas.names import canonical
from openmessaging.schemas.rules import ACCESS_MODES

INCOMPATIBLE = 4
"""The exit code of a check that finds something."""

url_option = click.option(
    "--url",
    envvar=["OMS_SCHEMA_URL", "OMS_URL"],
    metavar="URL",
    help="The registry: an HTTP URL, a directory or oms://HOST.  [env: OMS_SCHEMA_URL, OMS_URL]",
)
format_option = click.option(
    "--format",
    type=click.Choice(formats.FORMATS, case_sensitive=False),
    help="The schema's format. Default: inferred from the file's suffix.",
)
version_option = click.option("--version", type=click.IntRange(1), help="One version of the subject.")


def _run(function: Callable[..., Coroutine[Any, Any, int | None]]) -> Callable[..., int | None]:
    return wraps(function)(lambda **options: asyncio.run(function(**options)))


def _definition(source: str, format: str | None, references: tuple[str, ...]) -> Definition:
    parsed = []
    for text in references:
        name, _, target = text.partition("=")
        subject, _, version = target.rpartition(":")
        if not (name and subject and version.isdecimal()):
            raise click.UsageError(f"--reference {text!r} is not NAME=SUBJECT:VERSION.")
        parsed.append(Reference(name, subject, int(version)))
    return Definition(format_of(source, format), read(source), tuple(parsed))


@click.group("schema")
def command() -> None:
    """Register, list and copy schemas, and check that a change is compatible.

    A SOURCE is a file (.avsc, .proto, or .json for JSON Schema), or module:Type for a dataclass, Struct or Pydantic
    model. Messages sent to the queue `orders` have the SUBJECT `orders-value`.
    """


command.add_command(schema_copy.command)


@command.command()
@click.argument("subject")
@click.argument("source")
@format_option
@click.option(
    "--reference",
    "references",
    multiple=True,
    metavar="NAME=SUBJECT:VERSION",
    help="Another schema that this schema refers to.",
)
@url_option
@json_option
def register(
    subject: str, source: str, format: str | None, references: tuple[str, ...], url: str | None, as_json: bool
) -> None:
    """Add a schema as the next version of a subject, if it is compatible."""
    definition = _definition(source, format, references)

    async def send() -> Registered:
        async with registry_at(url, create=True) as registry:
            return await registry.register(subject, definition)

    found = asyncio.run(send())
    if as_json:
        print_json({"subject": found.subject, "version": found.version, "id": found.id})
    else:
        print(f"{found.subject}: version {found.version}, id {found.id}")


@command.command("list")
@url_option
@json_option
@_run
async def list_subjects(url: str | None, as_json: bool) -> None:
    """List the subjects, with the format and id of their latest version."""
    rows = []
    async with registry_at(url) as registry:
        for subject in await registry.subjects():
            versions = await registry.versions(subject)
            latest = await registry.get(subject) if versions else None
            mode = await registry.compatibility(subject)
            rows.append((subject, latest and latest.definition.format, latest and latest.id, mode, versions))
    columns = ("subject", "format", "id", "compatibility", "versions")
    if as_json:
        print_json([dict(zip(columns, row, strict=True)) for row in rows])
    else:
        print_table(columns, [(*row[:2], str(row[2] or ""), row[3], " ".join(map(str, row[4]))) for row in rows])


@command.command()
@click.argument("subject", required=False)
@version_option
@click.option(
    "--id", "schema_id", type=click.IntRange(1), help="Show the schema with this id instead of a subject's schema."
)
@url_option
@json_option
@_run
async def show(subject: str | None, version: int | None, schema_id: int | None, url: str | None, as_json: bool) -> None:
    """Print a schema, by default the latest version of a subject."""
    if (subject is None) == (schema_id is None) or (schema_id and version):
        raise click.UsageError("Give either a SUBJECT, perhaps with --version, or --id.")
    async with registry_at(url) as registry:
        found = None if subject is None else await registry.get(subject, version)
        definition = found.definition if found else await registry.definition(schema_id or 0)
    if as_json:
        print_json(found or {"id": schema_id, "definition": definition})
    else:
        for line in definition.text.rstrip().split("\n"):
            print(escape_controls(line.expandtabs()) if sys.stdout.isatty() else line)


@command.command()
@click.argument("subject")
@version_option
@click.option("--permanent", is_flag=True, help="Also delete the schema ids. Messages that use them become unreadable.")
@yes_option
@url_option
@json_option
def delete(subject: str, version: int | None, permanent: bool, yes: bool, url: str | None, as_json: bool) -> None:
    """Delete a subject or one version. Messages that were written with it can still be read."""
    what = subject if version is None else f"version {version} of {subject}"
    confirm(f"Delete {what}{' permanently' if permanent else ''}?", yes)

    async def send() -> list[int]:
        async with registry_at(url) as registry:
            try:
                return await registry.delete(subject, version, permanent=permanent)
            except RegistryError as failure:
                if failure.error_code not in (ErrorCode.SUBJECT_NOT_DELETED, ErrorCode.VERSION_NOT_DELETED):
                    raise
            await registry.delete(subject, version)
            return await registry.delete(subject, version, permanent=True)

    versions = asyncio.run(send())
    print_result({"subject": subject, "versions": versions}, f"deleted {what}", as_json)


@command.command()
@click.argument("subject", required=False)
@click.option("--compatibility", type=click.Choice(formats.MODES, case_sensitive=False), help="The mode to set.")
@url_option
@json_option
@_run
async def config(subject: str | None, compatibility: str | None, url: str | None, as_json: bool) -> None:
    """Show or set the compatibility mode of a subject, or the registry's default."""
    async with registry_at(url, create=compatibility is not None) as registry:
        if compatibility is not None:
            await registry.set_compatibility(subject, compatibility)
        mode = await registry.compatibility(subject)
    print_result({"subject": subject, "compatibility": mode}, mode, as_json)


@command.command("mode")
@click.argument("subject", required=False)
@click.option("--set", "new", type=click.Choice(ACCESS_MODES, case_sensitive=False), help="The mode to set.")
@url_option
@json_option
@_run
async def access_mode(subject: str | None, new: str | None, url: str | None, as_json: bool) -> None:
    """Show or set whether a subject, or by default the registry, takes new schemas."""
    async with registry_at(url, create=new is not None) as registry:
        if new is not None:
            await registry.set_mode(subject, new)
        mode = await registry.mode(subject)
    print_result({"subject": subject, "mode": mode}, mode, as_json)


@command.command()
@click.argument("sources", nargs=-1, required=True, metavar="[SUBJECT=]SOURCE...")
@click.option(
    "--git",
    "refs",
    multiple=True,
    metavar="REF",
    help="Compare with this git revision instead of a registry; may be repeated.",
)
@click.option(
    "--compatibility",
    type=click.Choice(["BACKWARD", "FORWARD", "FULL"], case_sensitive=False),
    help="The mode for --git.  [default: backward]",
)
@format_option
@click.option(
    "--reference",
    "references",
    multiple=True,
    metavar="NAME=SUBJECT:VERSION",
    help="A schema that the sources use. With --git: NAME=FILE.",
)
@url_option
@json_option
def check(
    sources: tuple[str, ...],
    refs: tuple[str, ...],
    compatibility: str | None,
    format: str | None,
    references: tuple[str, ...],
    url: str | None,
    as_json: bool,
) -> int:
    """Check that schemas are compatible with a registry or a git revision. Nothing is changed.

    A file's subject is by default its name without the suffix. The exit code is 4 if a schema is incompatible, and 1 if
    one could not be checked. A schema with no earlier version is reported as new.
    """
    if compatibility and not refs:
        raise click.UsageError("--compatibility needs --git; a registry applies the subject's own mode.")

    results = []
    for text in sources:
        subject, source = _split_subject(text)
        if refs:
            found = {ref: _check_git(source, ref, compatibility or "BACKWARD", format, references) for ref in refs}
        elif not subject and is_type(source):
            raise click.UsageError(f"Name the subject of the type, as in orders-value={source}.")
        else:
            subject = subject or Path(source).stem
            definition = _definition(source, format, references)
            with _naming_source(source):
                found = {subject: asyncio.run(_check_registry(url, subject, definition))}

        for against, reasons in found.items():
            result = _verdict(reasons)
            results.append({"source": source, "against": against, "result": result, "reasons": reasons or []})
            if not as_json:
                _print_verdict(source, against, reasons)

    if as_json:
        print_json(results)
    return INCOMPATIBLE if any(each["reasons"] for each in results) else 0


def _split_subject(text: str) -> tuple[str, str]:
    """Split `[SUBJECT=]SOURCE`. The path of an existing file is never split."""
    if os.path.exists(text):
        return "", text
    subject, _, source = text.rpartition("=")
    return subject, source


def _verdict(reasons: list[str] | None) -> str:
    """Name the result of a check. `reasons` is None if there was no earlier version to compare with."""
    if reasons is None:
        return "new"
    return "incompatible" if reasons else "compatible"


def _print_verdict(source: str, against: str, reasons: list[str] | None) -> None:
    """Print the result of one check, and the reasons why the schema is incompatible."""
    if reasons is None:
        print(f"{source}: new, nothing to compare in {against}")
        return

    print(f"{source}: {_verdict(reasons)} with {against}")
    for reason in reasons:
        print(f"  {escape_controls(reason)}")


async def _check_registry(url: str | None, subject: str, definition: Definition) -> list[str] | None:
    async with registry_at(url) as registry:
        reasons = await registry.check(subject, definition)
        return reasons if reasons or canonical(subject) in await registry.subjects() else None


def _check_git(source: str, ref: str, mode: str, format: str | None, references: tuple[str, ...]) -> list[str] | None:
    revision, format = Revision(ref), format_of(source, format)
    files = {name: file or name for name, _, file in (text.partition("=") for text in references)}
    files = {name: file for name, file in files.items() if Path(file) != Path(source)}
    now, before = read(source), revision.read(source)
    with _naming_source(source):
        new = formats.parse(format, now, {name: read(file) for name, file in files.items()})
    if before is None:
        return None
    with _naming_source(f"{source} at {ref}"):
        old = formats.parse(format, before, {name: text for name in files if (text := revision.read(files[name]))})
    return [
        f"{each.path}: {each.rule} ({each.direction}): {each.explanation}" for each in formats.check(mode, new, [old])
    ]


@contextmanager
def _naming_source(source: str) -> Iterator[None]:
    try:
        yield
    except OMSRuntimeException as failure:
        raise failure.located(source) from failure


@command.command()
@click.argument("url")
@json_option
@_run
async def conformance(url: str, as_json: bool) -> int:
    """Test the registry at an HTTP URL against OpenSchema. The exit code is 4 if a case fails.

    It creates and deletes subjects named `conformance-…`, which uses up some ids. With OMS_ACCOUNT_KEY it also tests
    authentication.
    """
    from openmessaging.schemas.conformance import run

    outcomes = await run(url, credentials())
    counts = Counter(outcome.result for outcome in outcomes)
    if as_json:
        print_json(outcomes)
    else:
        for outcome in outcomes:
            if outcome.result != "passed":
                print(f"{outcome.result} {outcome.case}: {escape_controls(outcome.detail)}")
        print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return INCOMPATIBLE if counts["failed"] else 0
