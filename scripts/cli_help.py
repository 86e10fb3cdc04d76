"""The help of every command as Markdown: what docs/reference/cli.md and the pages in docs/reference/cli/ show."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import click
from markdown_tables import row

from openmessaging.cli.root import COMMANDS

Option = tuple[str, str]
"""An option as it is written, and its help."""

PAGES = {
    "jobs": ("run", "job", "schedule", "dashboard", "check", "debug", "docs"),
    "messages": ("send", "receive", "queue", "group", "dead-letter", "delayed"),
    "routes": ("route", "transaction", "request", "rpc"),
    "data": ("sql", "connect", "schema", "mirror", "diff"),
    "server": (
        "serve",
        "status",
        "connections",
        "namespace",
        "user",
        "cluster",
        "backup",
        "restore",
        "store",
        "upgrade",
        "ledger",
    ),
    "tools": ("demo", "servers", "bench", "chaos", "conformance", "completion"),
}
"""The commands on each page."""

WIDTH = 100
_EVERYWHERE = {("-h, --help", "Show this message and exit."), ("--json", "Print JSON.")}
"""Options that the overview explains, and that usage lines leave out."""
_COMMON = ("--url URL", "--yes")
"""Options whose most frequent meaning is explained once for all commands."""


def overview(main: click.Group) -> Iterator[str]:
    """Yield the options that many commands share, and a table that links to every command."""
    homes = {name: page for page, names in PAGES.items() for name in names}
    assert homes.keys() == COMMANDS.keys(), "PAGES gives each command a page"

    yield _shared(_common_options(_sections(main)))
    yield "## Commands\n"
    yield "| command | does |\n|---|---|"
    for name, summary in COMMANDS.items():
        yield row(f"[`oms {name}`](cli/{homes[name]}.md#oms-{name})", summary)


def page(main: click.Group, name: str) -> Iterator[str]:
    """Yield a section for each command or group of commands on one of `PAGES`."""
    sections = _sections(main)
    common = _common_options(sections)

    for section in (sections[command] for command in PAGES[name]):
        yield f"## {section.command_path}\n"

        commands = _commands(section)
        shared = [each for each, count in _uses(commands).items() if count > 1 and each not in common]
        if shared:
            yield f"Shared options:\n\n{_shared(shared)}"

        for each in commands:
            if each is not section:
                yield f"### {each.command_path}\n"
            yield _help(each, common + shared)


def _sections(main: click.Group) -> dict[str, click.Context]:
    """The commands directly below `oms`, by name."""
    root = click.Context(main, info_name="oms", **main.context_settings)
    return {str(section.info_name): section for section in _below(root)}


def _common_options(sections: dict[str, click.Context]) -> list[Option]:
    uses = _uses([command for section in sections.values() for command in _commands(section)])
    return [next(option for option, _ in uses.most_common() if option[0] == name) for name in _COMMON]


def _below(context: click.Context) -> list[click.Context]:
    group = context.command
    if not isinstance(group, click.Group):
        return []
    found = ((name, group.get_command(context, name)) for name in group.list_commands(context))
    return [click.Context(each, context, name, **each.context_settings) for name, each in found if each]


def _commands(context: click.Context) -> list[click.Context]:
    """A command itself, or all commands of a group."""
    return [each for below in _below(context) for each in _commands(below)] or [context]


def _options(context: click.Context) -> list[Option]:
    parameters = context.command.get_params(context)
    records = (each.get_help_record(context) for each in parameters if isinstance(each, click.Option))
    return [(each[0].removesuffix(" RANGE"), each[1]) for each in records if each and each not in _EVERYWHERE]


def _uses(commands: list[click.Context]) -> Counter[Option]:
    return Counter(option for each in commands for option in _options(each))


def _shared(options: list[Option]) -> str:
    formatter = click.HelpFormatter(width=WIDTH)
    formatter.write_dl(options)
    return f"```text\n{formatter.getvalue()}```\n"


def _help(context: click.Context, explained: list[Option]) -> str:
    """A command's help. Options that were explained above it are only named, in its usage line."""
    command, options = context.command, _options(context)
    arguments = [each for each in command.collect_usage_pieces(context) if each != command.options_metavar]
    named = [f"[{each[0].split()[0].rstrip(',')}]" for each in options if each in explained]
    formatter = click.HelpFormatter(width=WIDTH)
    formatter.write(" ".join([context.command_path, *arguments, *named]) + "\n")
    command.format_help_text(context, formatter)
    if own := [each for each in options if each not in explained]:
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_dl(own)
    command.format_epilog(context, formatter)
    return f"```text\n{formatter.getvalue()}```\n"
