import io
import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from openmessaging.cli import main
from openmessaging.cli.root import COMMANDS
from tests.cli.conftest import ROOT, Oms, logging_as_before
from tests.platforms import (
    send_signal,
)
from tests.waiting import until


def walk(command: click.Command, path: tuple[str, ...] = ()) -> list[tuple[tuple[str, ...], click.Command]]:
    if not isinstance(command, click.Group):
        return [(path, command)]
    context = click.Context(command)
    found = []
    for name in command.list_commands(context):
        below = command.get_command(context, name)
        assert below is not None
        found += walk(below, (*path, name))
    return found


LEAVES = walk(main)


def test_help_lists_every_command_and_the_exit_codes(oms_cli: Oms) -> None:
    text = oms_cli("--help").stdout
    assert all(f"  {name} " in text for name in COMMANDS)
    for line in ("0  done", "1  it failed", "2  the command line is wrong", "3  nothing found"):
        assert line in text


def test_help_begins_with_the_everyday_commands(oms_cli: Oms) -> None:
    text = oms_cli("--help").stdout
    assert text.index("\n  run ") < text.index("\n  serve ") < text.index("\n  transaction ") < text.index("Exit codes")


def test_the_line_ends_of_a_body_are_printed_as_they_are(tmp_path, monkeypatch) -> None:
    as_on_windows = io.TextIOWrapper(io.BytesIO(), encoding="cp1252", newline="\r\n")
    monkeypatch.setattr(sys, "stdout", as_on_windows)
    for arguments in (["send", "q", "a\r\nb\nc"], ["receive", "q", "--peek"]):
        with logging_as_before(), pytest.raises(SystemExit, match="0"):
            main([*arguments, "--url", str(tmp_path)])
    assert as_on_windows.buffer.getvalue().endswith(b"a\r\nb\nc\n")


def test_short_helps_are_the_first_sentences_of_the_commands() -> None:
    context = click.Context(main)
    for name, text in COMMANDS.items():
        command = main.get_command(context, name)
        assert command is not None
        assert command.name == name
        assert command.get_short_help_str(limit=200).rstrip(".") + "." == text


@pytest.mark.parametrize(("path", "command"), LEAVES, ids=[" ".join(path) for path, _ in LEAVES])
def test_every_command_has_json_and_a_help_for_everything(path: tuple[str, ...], command: click.Command) -> None:
    options = {name: each for each in command.params for name in each.opts}
    assert path in {("completion",), ("run",)} or "--json" in options
    assert command.help
    assert all(each.help or each.hidden for each in command.params if isinstance(each, click.Option))


def test_help_loads_little() -> None:
    """What makes `oms --help` slow must not be imported for it."""
    script = (
        "import sys; sys.argv = ['oms', '--help']\n"
        "from openmessaging.cli import main\n"
        "try: main()\n"
        "except SystemExit: pass\n"
        "heavy = ('rich', 'msgspec', 'asyncio', 'platformdirs', 'openmessaging.runtime', 'openmessaging.broker')\n"
        "print([name for name in heavy if name in sys.modules], file=sys.stderr)"
    )
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, env=environment, check=True)
    assert done.stderr.strip() == "[]"


def test_version(oms_cli: Oms) -> None:
    assert oms_cli("--version").stdout.startswith("oms")


def test_output_is_utf8_on_every_locale(oms_cli: Oms) -> None:
    oms_cli("send", "orders", "grün 大好き")
    oms_cli.env["PYTHONIOENCODING"] = "cp1252"
    with oms_cli.popen("receive", "orders", "--peek", "--json", text=False) as process:
        out, err = process.communicate(timeout=60)
    assert (json.loads(out)["body"], err) == ("grün 大好き", b"")


def test_wrong_command_lines_give_2(oms_cli: Oms) -> None:
    assert oms_cli.error("nonsense", code=2)["code"] == 1418
    assert "oms send --help" in oms_cli.error("send", code=2)["next_step"]


def test_unknown_failures_show_no_traceback(oms_cli: Oms, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object, **__: object) -> Any:
        raise ValueError("surprise")

    monkeypatch.setattr("openmessaging.storage.inspect.info", broken)
    found = oms_cli.error("store", "info", "x")
    assert (found["code"], found["reason"]) == (1500, "unexpected ValueError: surprise")
    assert "OMS_DEBUG=1" in found["next_step"]
    result = CliRunner(env={"OMS_DEBUG": "1"}).invoke(main, ["store", "info", "x"])
    assert isinstance(result.exception, ValueError)


def test_a_closed_pipe_is_no_noise(oms_cli: Oms) -> None:
    oms_cli("send", "orders", "--stdin", input="line\n" * 50_000)
    process = oms_cli.popen("receive", "orders", "--peek")
    assert process.stdout is not None
    assert process.stderr is not None
    assert process.stdout.readline() == "line\n"
    process.stdout.close()
    assert process.wait(timeout=60) == 141
    assert process.stderr.read() == ""
    process.stderr.close()


PRINTS = """
import os
import openmessaging as oms

app = oms.App(os.environ["OMS_URL"])

@app.listener("orders")
async def show(order: bytes) -> None:
    print(order.decode())
    os._exit(9)
"""


def test_a_printed_line_is_in_the_pipe_before_the_process_dies(oms_cli: Oms, tmp_path: Path) -> None:
    (tmp_path / "prints.py").write_text(PRINTS)
    oms_cli("send", "orders", "first")
    process = oms_cli.popen("run", "prints:app", cwd=tmp_path)
    out, err = process.communicate(timeout=60)
    assert (process.returncode, out) == (9, "first\n"), err


def test_a_wrong_call_during_an_import_is_shown_at_the_users_line(oms_cli: Oms, tmp_path: Path) -> None:
    (tmp_path / "wrong.py").write_text("import openmessaging as oms\napp = oms.App()\n")
    _, err = oms_cli.popen("run", "wrong:app", cwd=tmp_path).communicate(timeout=60)
    assert "wrong.py, line 2: TypeError" in err


def test_an_interrupt_ends_it_cleanly(oms_cli: Oms) -> None:
    oms_cli("send", "orders", "first")
    process = oms_cli.popen("receive", "orders", "--group", "g", "--follow", "--json")
    assert process.stdout is not None
    assert json.loads(process.stdout.readline())["body"] == "first"
    until(lambda: oms_cli.json("group", "describe", "orders", "g")["lag"] == 0)  # then it waits
    send_signal(process.pid, signal.SIGINT)
    _, err = process.communicate(timeout=60)
    assert process.returncode == 130
    assert err.strip() == ""
    assert oms_cli.json("group", "describe", "orders", "g")["lag"] == 0, "what was printed is acknowledged"


@pytest.mark.parametrize(
    ("typed", "meant"),
    [("worker", "`oms run module:app`"), ("tail", "`oms receive QUEUE --follow`"), ("queues", "Did you mean 'queue'?")],
)
def test_an_unknown_command_names_the_one_that_was_meant(oms_cli: Oms, typed: str, meant: str) -> None:
    assert meant in oms_cli.error(typed, code=2)["reason"]


def test_the_package_runs_as_a_module() -> None:
    command = [sys.executable, "-m", "openmessaging", "--help"]
    assert subprocess.run(command, capture_output=True, text=True, check=True, cwd=ROOT).stdout.startswith("Usage: oms")


def test_every_command_loads_without_any_extra() -> None:
    """So its help shows, and a missing extra is reported by name when the command runs."""
    script = """
import sys
from openmessaging.cli.root import COMMANDS, main

CORE = {"openmessaging", "msgspec", "google_crc32c", "click", "rich", "markdown_it", "mdurl", "pygments"}
CORE |= {"platformdirs", "sqlglot", *sys.stdlib_module_names}

class Bare:
    def find_spec(self, name, *_):
        if name.partition(".")[0] not in CORE and not name.startswith("_"):
            raise ModuleNotFoundError(name, name=name)

sys.meta_path.insert(0, Bare())
for name in COMMANDS:
    main.get_command(None, name)
"""
    subprocess.run([sys.executable, "-c", script], check=True, cwd=ROOT)
