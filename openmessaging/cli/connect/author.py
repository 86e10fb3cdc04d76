"""`oms connect create`, `plugins` and `translate`: the commands that help to write a pipeline file."""

from __future__ import annotations

import json
import os
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO

import click

from openmessaging.cli.connect.common import Command, file_argument, note
from openmessaging.cli.options import json_option
from openmessaging.cli.output import escape_controls, print_json, print_result, print_table
from openmessaging.connectors import plugins
from openmessaging.connectors.pipeline import Kind, default_name
from openmessaging.connectors.pipeline.document import to_yaml
from openmessaging.connectors.pipeline.json_schema import pipeline_schema, settings_schema
from openmessaging.connectors.validation import InvalidPipeline, unknown
from openmessaging.model.errors import bad_argument
from openmessaging.system.text import decoded

STARTER = """\
# A pipeline: source -> transforms -> queue -> sink. `oms connect plugins` lists the types.
# A setting can refer to ${{VARIABLE}}, ${{VARIABLE:-default}}, ${{file:PATH}} or ${{keyring:SERVICE/USER}}.

# The queue and the offsets belong to this name.
name: {name}

{source}

# Applied to each record in order. Your own function in steps.py beside this file has the type steps:FUNCTION.
transforms:
  # - {{type: mask_field, fields: [card], when: "data.amount > `0`"}}

{sink}

errors:
  # none: a bad record stops the pipeline. all: it becomes a dead letter.
  tolerance: none

# Cases for `oms connect test`.
tests:
  - name: a record arrives unchanged
    input:
      - data: {data}
    expect:
      - data: {data}
"""
_PRESET: dict[str, dict[str, Any]] = {"generate": {"count": 5}}
"""Settings without which a first run would not end."""


@click.command("create", cls=Command)
@file_argument
@click.option("--source", default="generate", show_default=True, metavar="TYPE", help="The type of the source.")
@click.option("--sink", default="stdout", show_default=True, metavar="TYPE", help="The type of the sink.")
@json_option
def create(file: str, source: str, sink: str, as_json: bool) -> None:
    """Write a pipeline file to start from, with every setting of its source and sink explained."""
    path = Path(file if Path(file).suffix else f"{file}.yaml")
    if path.suffix.lower() == ".json":
        raise click.UsageError("The file has comments, so it is YAML: name it NAME.yaml.")
    ends: dict[Kind, str] = {"source": source, "sink": sink}
    found = [plugins.find(kind, name, os.path.abspath(path.parent)) for kind, name in ends.items()]
    sections = {str(plugin.kind): "\n".join(_section(plugin)) for plugin in found}
    data = "hello" if source == "queue" else "{id: 1}"  # its records are bytes
    try:
        with path.open("x", encoding="utf-8") as stream:
            stream.write(STARTER.format(name=_scalar(default_name(path)), data=data, **sections))
    except OSError as cause:
        raise bad_argument(f"cannot create {path}: {cause.strerror}", next_step="Name a new file") from None
    print_result({"file": str(path)}, f"wrote {path}. Edit it, then try `oms connect dry-run {path}`", as_json)


def _section(plugin: plugins.Plugin) -> Iterator[str]:
    yield from _wrapped(plugin.summary, "# ")
    yield f"{plugin.kind}:"
    yield f"  type: {_scalar(plugin.name)}"
    for name, setting in plugin.settings.items():
        yield from _wrapped(setting.doc, "  # ")
        reference = f"${{{plugin.kind}_{name}}}".upper()
        if name in _PRESET.get(plugin.name, ()):
            yield f"  {name}: {_PRESET[plugin.name][name]}"
        elif setting.required:
            yield f"  {name}: {reference}"
        else:
            yield f"  #{name}: {reference if setting.secret else setting.default_text}".rstrip()


def _scalar(text: str) -> str:
    return to_yaml(text).partition("\n")[0]


def _wrapped(text: str, prefix: str) -> list[str]:
    return textwrap.wrap(text, 100, initial_indent=prefix, subsequent_indent=prefix, break_on_hyphens=False)


@click.command("plugins", cls=Command)
@click.argument("name", metavar="[TYPE]", required=False)
@click.option("--schema", is_flag=True, help="Print the JSON Schema of pipeline files, for an editor.")
@json_option
def list_plugins(name: str | None, schema: bool, as_json: bool) -> None:
    """List the types of sources, transforms, sinks and converters, or show the settings of one."""
    if schema:
        print(json.dumps(pipeline_schema(), indent=2))
        return
    known = [(kind, each) for kind in plugins.KINDS for each in plugins.names(kind)]
    chosen = [(kind, each) for kind, each in known if name in (None, each)]
    if not chosen:
        raise click.BadParameter(unknown("type", name, dict.fromkeys(each for _, each in known)), param_hint="TYPE")
    if as_json:
        print_json([_entry(*each) for each in chosen])
    elif name is None:
        entries = (_entry(*each) for each in chosen)
        print_table(("kind", "type", "about"), [(e["kind"], e["type"], e["error"] or e["summary"]) for e in entries])
    else:
        print("\n\n".join("\n".join(_plugin_help(plugins.find(*each))) for each in chosen))


def _entry(kind: Kind, name: str) -> dict[str, Any]:
    entry = {"kind": kind, "type": name, "summary": None, "settings": None, "error": None}
    try:
        plugin = plugins.find(kind, name)
    except InvalidPipeline as invalid:
        return entry | {"error": invalid.faults[0].message}
    return entry | {"summary": plugin.summary, "settings": settings_schema(plugin)}


def _plugin_help(plugin: plugins.Plugin) -> Iterator[str]:
    yield f"{plugin.kind} {plugin.name}: {plugin.description}"
    for name, setting in plugin.settings.items():
        default = "required" if setting.required else setting.default_text and f"default {setting.default_text}"
        yield f"\n  {name} ({'; '.join(filter(None, (setting.type_text, default)))})"
        yield from _wrapped(setting.doc, "      ")


@click.command("translate", cls=Command)
@click.argument("file", type=click.File("rb"))
@json_option
def translate_file(file: BinaryIO, as_json: bool) -> None:
    """Print the pipeline for a connector configuration of Kafka Connect or RocketMQ Connect.

    FILE is JSON or a properties file; - is standard input. Passwords become references to environment variables.
    Settings that could not be carried over are named in comments and on standard error.
    """
    from openmessaging.connectors.translate import translate

    name = getattr(file, "name", "<stdin>")
    try:
        found = translate(decoded(file.read(), name), default_name(Path(name.strip("<>"))))
    except ValueError as cause:
        raise bad_argument(f"{name}: {cause}") from None
    if as_json:
        print_json(found)
        return
    remarks = [f"Not carried over: {key}: {reason}" for key, reason in found.not_carried.items()]
    remarks += [
        f"Set the environment variable {variable} to the value of {key}" for variable, key in found.secrets.items()
    ]
    for remark in (*remarks, *found.notes):
        print(f"# {escape_controls(remark)}")
        if not sys.stdout.isatty():
            note(remark)
    print(to_yaml(found.pipeline), end="")


COMMANDS = (create, list_plugins, translate_file)
