"""Commands of `oms`, files and error messages that the manual names exist."""

from __future__ import annotations

import ast
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from openmessaging.cli import main
from tests import test_docs
from tests.test_docs import BLOCK, PROSE, ROOT, blocks, page_id

PACKAGE = ROOT / "openmessaging"
MANUAL = [*PROSE, *sorted((ROOT / "spec").rglob("*.md")), *sorted((ROOT / "measurements").glob("*.md"))]
CODE = re.compile(r"(?<!`)`([^`]+)`(?!`)")
PLACEHOLDER = re.compile(r"…|\.\.\.|[A-Z][A-Z_]*(:[A-Z]+)?")
FILE = re.compile(r"(?:\.\./)*[\w.-]+(?:/[\w.-]+)*/[\w-]+\.(?:py|md|json|sh|toml|lock|mjs|service)")
FOLDER = re.compile(r"(?:openmessaging|tests|docs|examples|measurements|scripts|spec|deploy|dashboard)(?:/[\w-]+)*/?")
OF_THE_READER = ("secrets/",)
"""Folders that the guides have the reader make."""


def calls(text: str) -> Iterator[list[str]]:
    """The calls of `oms` in a line of a shell, without variables before them and what follows a pipe."""
    for part in re.split(r"\||&&|;|\$\(|(?<![->])\d?>", " ".join(text.split())):
        try:
            words = shlex.split(part.strip().rstrip(")"), comments=True)
        except ValueError:
            words = part.split()
        while words and re.match(r"\w+=", words[0]):
            words.pop(0)
        if words and words[0] == "oms" and len(words) > 1:
            yield words[1:]


def mistake(words: list[str]) -> str | None:
    """What is wrong with a call of `oms`; None if nothing is. One without arguments is the name of a command."""
    command: click.Command = main
    context = click.Context(main, info_name="oms")
    while isinstance(command, click.Group) and words and not words[0].startswith("-"):
        found = command.get_command(context, words[0])
        if found is None:
            return None if PLACEHOLDER.fullmatch(words[0]) else f"there is no command {words[0]!r}"
        command, words = found, words[1:]
    options = {name: each for each in command.params if isinstance(each, click.Option) for name in each.opts}
    options |= {name: each for each in command.params if isinstance(each, click.Option) for name in each.secondary_opts}
    options |= dict.fromkeys(command.get_help_option_names(context))
    given, arguments = set(), 0
    while words:
        word = words.pop(0)
        if not re.match(r"--?[a-zA-Z]", word):
            arguments += 1
            continue
        name, _, value = word.partition("=")
        if name not in options:
            return f"there is no option {name}"
        option = options[name]
        given.add(option)
        if option is not None and not option.is_flag and not value:
            del words[: option.nargs]
    taken = [each for each in command.params if isinstance(each, click.Argument)]
    if taken and all(each.nargs > 0 for each in taken) and arguments > sum(each.nargs for each in taken):
        return f"there are {arguments} arguments"
    missing = [
        each.opts[-1] for each in command.params if each.required and each in options.values() and each not in given
    ]
    return f"{missing[0]} is missing" if arguments and missing else None


def texts(tree: ast.AST) -> Iterator[str]:
    """Every text in a module, with `X` where a value is filled in."""
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            yield "".join(str(each.value) if isinstance(each, ast.Constant) else "X" for each in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value


def shell_lines(page: Path) -> Iterator[str]:
    """The commands in the blocks of a page."""
    for _, kind, text in blocks(page):
        if kind == "sh":
            yield from text.split("\n")
        elif kind == "console":
            yield from (command for command, _ in test_docs.commands(text))


def test_commands_exist_with_their_options() -> None:
    wrong = []
    for page in MANUAL:
        inline = CODE.findall(BLOCK.sub("", page.read_text()))
        named = [words for text in (*inline, *shell_lines(page)) for words in calls(text)]
        wrong += [
            f"{page_id(page)}: oms {shlex.join(words)}: {found}" for words in named if (found := mistake(list(words)))
        ]
    assert not wrong, "\n".join(wrong)


def test_commands_in_errors_and_docstrings_exist() -> None:
    wrong = {}
    for path in PACKAGE.rglob("*.py"):
        for text in texts(ast.parse(path.read_text())):
            named = [*CODE.findall(text), *re.findall(r"[^\s`]: (oms [^.\n]*)", text)]
            for words in (words for each in named for words in calls(each)):
                if found := mistake(list(words)):
                    wrong[f"{path.relative_to(ROOT)}: oms {shlex.join(words)}"] = found
    assert not wrong


@pytest.mark.parametrize(
    "call",
    ["browse", "queue change", "group seek orders billing earliest", "queue list --all", "queue describe a b"],
)
def test_a_wrong_command_is_found(call: str) -> None:
    assert mistake(call.split())


def test_files_exist() -> None:
    """A path is relative to the repository, the package or its page."""
    missing = [
        f"{page_id(page)}: {name}"
        for page in MANUAL
        for name in CODE.findall(BLOCK.sub("", page.read_text()))
        if (FILE.fullmatch(name) or FOLDER.fullmatch(name)) and not name.startswith(OF_THE_READER)
        if not any((place / name).exists() for place in (ROOT, PACKAGE, page.parent))
    ]
    assert not missing, "\n".join(missing)


def test_messages_quoted_for_troubleshooting_are_in_the_code() -> None:
    """They are the lines that start with `> `. `…` stands for a value."""
    quoted = re.findall(r"^> `(.*)`$", (ROOT / "docs/how-to/troubleshoot.md").read_text(), re.MULTILINE)
    source = "\n".join(text for path in PACKAGE.rglob("*.py") for text in texts(ast.parse(path.read_text())))
    assert quoted
    assert not [text for text in quoted if not re.search(".*".join(map(re.escape, text.strip("…").split("…"))), source)]
