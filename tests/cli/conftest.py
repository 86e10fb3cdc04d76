"""Running `oms`: in this process for most, as a process of its own for pipes, signals and exit codes."""

import json
import logging
import os
import select
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from click.testing import CliRunner, Result

from openmessaging import blocking as oms
from openmessaging.cli import main
from openmessaging.model.errors import ErrorKind

ROOT = Path(__file__).parents[2]


@contextmanager
def logging_as_before() -> Iterator[None]:
    """Some commands send what is logged to their standard error, which is closed behind them."""
    loggers = [logging.getLogger(name) for name in (None, "openmessaging")]
    before = [(each, each.handlers[:], each.propagate, each.level) for each in loggers]
    yield
    for each, handlers, propagate, level in before:
        each.handlers[:], each.propagate = handlers, propagate
        each.setLevel(level)


class _RunnerOfClick81(CliRunner):
    @contextmanager
    def isolation(self, *arguments: Any, **options: Any) -> Iterator[Any]:
        # Its own stand-in for `input` writes to standard output even where that is redirected.
        with super().isolation(*arguments, **options) as streams, patch("click.termui.visible_prompt_func", input):
            sys.stderr.reconfigure(write_through=True)  # it flushes only standard output
            yield streams


class _ResultOfClick81(Result):
    @property
    def output(self) -> str:
        return self.stdout + self.stderr


def invoke(arguments: Sequence[str], env: dict[str, str], input: str | bytes | None = None) -> Result:
    """Run in this process. With any click, `stdout` and `stderr` are apart, and `output` has both."""
    if not hasattr(CliRunner(), "mix_stderr"):
        return CliRunner(env=env).invoke(main, arguments, input=input)
    runner = _RunnerOfClick81(env=env, mix_stderr=False)
    return _ResultOfClick81(**vars(runner.invoke(main, arguments, input=input)))


class Oms:
    """The command line on a store of its own."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.url = f"oms:embedded://{directory}"
        self.env = {"OMS_URL": self.url, "NO_COLOR": "1", "OMS_DEBUG": "", "COLUMNS": "100"}
        self.started: list[subprocess.Popen[str]] = []

    def __call__(self, *arguments: str, input: str | bytes | None = None, code: int = 0) -> Result:
        """Run in this process, check the exit code."""
        with logging_as_before():
            result = invoke(arguments, self.env, input)
        assert result.exit_code == code, f"{arguments}: {result.exit_code}\n{result.stdout}{result.stderr}"
        assert "Traceback" not in result.output
        return result

    def json(self, *arguments: str, input: str | bytes | None = None, code: int = 0) -> Any:
        """Run with --json; the one document printed."""
        return json.loads(self(*arguments, "--json", input=input, code=code).stdout)

    def lines(self, *arguments: str, input: str | bytes | None = None, code: int = 0) -> list[Any]:
        """Run with --json; the documents printed, one per line."""
        return [json.loads(line) for line in self(*arguments, "--json", input=input, code=code).stdout.splitlines()]

    def error(self, *arguments: str, input: str | bytes | None = None, code: int = 1) -> dict[str, Any]:
        """Run what fails, as text and as JSON; the error."""
        text = self(*arguments, input=input, code=code)
        assert text.stdout == ""
        found: dict[str, Any] = json.loads(self(*arguments, "--json", input=input, code=code).stderr)["error"]
        assert text.stderr.startswith(f"error {found['code']} ") or code == 2
        assert found["reason"] in text.stderr
        assert found["next_step"]
        assert ErrorKind(found["kind"])
        return found

    def popen(self, *arguments: str, **options: Any) -> subprocess.Popen[str]:
        """Start as a process."""
        environment = {**os.environ, **self.env, "PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": ""}
        pipes: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        pipes["text"] = True
        command = [sys.executable, "-m", "openmessaging.cli", *arguments]
        self.started.append(subprocess.Popen(command, env=environment, **{**pipes, **options}))
        return self.started[-1]

    def process(self, *arguments: str, input: str | None = None, code: int = 0) -> tuple[str, str]:
        """Run as a process, check the exit code; what it printed."""
        process = self.popen(*arguments, stdin=subprocess.PIPE)
        out, err = process.communicate(input, timeout=60)
        assert process.returncode == code, f"{arguments}: {process.returncode}\n{out}{err}"
        assert "Traceback" not in err
        return out, err

    def dead_letter(self, count: int, queue: str = "orders", group: str = "billing") -> list[str]:
        """Make dead letters; their message ids."""
        with oms.connect(self.url) as access_point:
            with access_point.create_producer() as producer:
                messages = [
                    producer.create_message(queue, b"body %d" % number, message_key="k", properties={"price": 2.5})
                    for number in range(count)
                ]
                ids = [result.message_id for result in producer.send(messages)]
            backoff = oms.Backoff(max_delivery=1)
            with access_point.create_pull_consumer(queue, group, backoff=backoff) as consumer:
                for message in consumer.batch_receive(count, timeout=60):
                    message.nack(reason="no address")
        return ids


@pytest.fixture
def oms_cli(tmp_path: Path) -> Iterator[Oms]:
    found = Oms(tmp_path / "store")
    yield found
    for process in found.started:  # a test that fails leaves none running
        process.kill()
        process.wait()


class Terminal:
    """A pseudo-terminal that standard output or error goes to."""

    def __init__(self) -> None:
        self.master, slave = os.openpty()
        self.stream = os.fdopen(slave, "w")

    def shown(self) -> str:
        """What is on it so far."""
        self.stream.flush()
        found = b""
        while select.select([self.master], [], [], 0)[0]:
            found += os.read(self.master, 1 << 16)
        return found.decode()


@pytest.fixture
def terminal() -> Iterator[Terminal]:
    if not hasattr(os, "openpty"):
        pytest.skip("Windows has no pseudo-terminals")
    found = Terminal()
    yield found
    found.stream.close()
    os.close(found.master)
