"""`oms demo`, and its progress on standard error: bars on a terminal, lines elsewhere."""

from __future__ import annotations

import shlex
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext

import click
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from openmessaging.cli.failure import FAILED
from openmessaging.cli.options import json_option
from openmessaging.cli.output import print_json, print_table
from openmessaging.demo.job import Job, Outcome
from openmessaging.demo.report import (
    Begun,
    Elected,
    Finished,
    Killed,
    LeaderKilled,
    Opened,
    Received,
    Sent,
    Started,
    Step,
)
from openmessaging.demo.table import Origin, rows


@click.command("demo")
@click.option(
    "--data",
    metavar="FILE",
    help="Use your own flights: a JSON array of objects with date, delay, distance, origin and destination.",
)
@click.option("--store", metavar="DIR", help="Keep the store in this directory. Default: a temporary one.")
@click.option(
    "--nodes", type=click.Choice(["1", "3", "5"]), default="1", help="With 3 or 5, run a cluster and kill its leader."
)
@click.option("--url", metavar="URL", help="Run on this system, such as kafka://HOST, and kill the consumers.")
@json_option
@click.pass_context
def command(
    ctx: click.Context, data: str | None, store: str | None, nodes: str, url: str | None, as_json: bool
) -> None:
    """Run a demo that sends flight records, kills a process, and checks that none is lost.

    20,000 flights are sent to the queue `flights`, keyed by origin, and a group of three members consumes them. Each
    member acknowledges the flights it has handled, and sends those more than 60 minutes late to `late-flights`.
    Halfway, the process that owns the store is killed with SIGKILL; another reopens the store and continues. At the
    end, a table compares the consumed flights with the file: count, mean delay and late flights by origin. The exit
    code is 1 if they differ.

    With --nodes 3, the flights go through a cluster on this machine. Its leader is killed five times, and the sender
    and the members carry on with the next one.

    With --url, they go through any system, in two new queues that are deleted at the end. The process of the members
    is killed halfway.
    """
    if url is not None and (store is not None or nodes != "1"):
        raise click.UsageError("--url names the system: leave out --store and --nodes.")
    with _directory(store) as directory, showing(elsewhere=url is not None) as start:
        if url is not None:
            from openmessaging.demo.anywhere import run_on

            outcome = run_on(url, data, start)
        elif nodes == "1":
            outcome = Job(directory, data, start).run()
        else:
            from openmessaging.demo.cluster import run_on_cluster

            outcome = run_on_cluster(int(nodes), directory, data, start)
    if as_json:
        print_json(outcome.document())
    else:
        _print(outcome, store)
    if not outcome.matches_input:
        ctx.exit(FAILED)


@contextmanager
def _directory(store: str | None) -> Iterator[str]:
    if store is not None:
        yield store
        return
    with tempfile.TemporaryDirectory(prefix="oms-demo-") as directory:
        yield directory


def _print(outcome: Outcome, store: str | None) -> None:
    columns = ("origin", "flights", "in file", "mean delay", "in file", "late", "in file", "result")
    lines = [
        (row.name, *_pairs(row.consumed, row.file), "equal" if row.equal else "DIFFERS")
        for row in rows(outcome.consumed, outcome.file)
    ]
    print_table(columns, lines)
    print(f"\nsent {outcome.sent:,}, received {outcome.received:,}, late {outcome.late:,}")
    again = "delivered again after the kill, as their acknowledgements had not reached the disk"
    if outcome.plan.url and outcome.plan.store:
        again = f"delivered again after {outcome.leader_kills} kills of the leader"
    print(f"{outcome.duplicates:,} {again}: known by their message ids, counted once")
    if outcome.matches_input:
        print("What was consumed equals the file: nothing lost, nothing counted twice.")
    else:
        print(f"What was consumed DIFFERS from the file of {outcome.plan.total:,} flights.")
    if store is not None and outcome.plan.url:
        print(f"Each node's store, cluster file and log are in {store}")
    elif store is not None:
        print(f"Inspect it: oms queue list --url {shlex.quote(str(store))}")


def _pairs(consumed: Origin, file: Origin) -> tuple[object, ...]:
    return (
        consumed.flights,
        file.flights,
        consumed.mean_delay,
        file.mean_delay,
        consumed.late,
        file.late,
    )


@contextmanager
def showing(*, elsewhere: bool = False) -> Iterator[Callable[[Step], None]]:
    """Show progress. Yields a function to call with each step. `elsewhere`: the demo runs on a URL."""
    console = Console(stderr=True, highlight=False)
    columns = (TextColumn("{task.description:<9}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    progress = Progress(*columns, console=console, disable=not console.is_terminal)
    with nullcontext() if progress.disable else progress:  # older rich ends a disabled one with an empty line
        yield Display(console, progress, elsewhere).show


class Display:
    """The progress display."""

    def __init__(self, console: Console, progress: Progress, elsewhere: bool = False) -> None:
        self._elsewhere = elsewhere
        self._console = console
        self._progress = progress
        self._sent = progress.add_task("sent", total=None)
        self._received = progress.add_task("received", total=None)
        self._workers = 0
        self._role = "has the store"

    def show(self, step: Step) -> None:
        """Advance a bar, or print the event."""
        progress = self._progress
        if isinstance(step, Received):
            progress.advance(self._received, 0 if step.again else 1)
        elif isinstance(step, Sent):
            progress.advance(self._sent, step.flights)
        elif isinstance(step, Begun):
            progress.update(self._sent, total=step.total)
            progress.update(self._received, total=step.total)
        elif isinstance(step, Opened):
            progress.update(self._sent, completed=step.stored)
        if text := self._text(step) or self._cluster_text(step):
            self._console.print(text, markup=False, soft_wrap=True)

    def _text(self, step: Step) -> str:
        if self._elsewhere and isinstance(step, Begun):
            return f"{step.total:,} flights to the queue {step.flights}, late ones to {step.late}, on {step.store}"
        if self._elsewhere and isinstance(step, Opened):
            return f"process {step.pid} has joined the group with three members"
        if isinstance(step, Begun):
            return (
                f"{step.total:,} flights to the queue {step.flights}, late ones to {step.late}, store in {step.store}"
            )
        if isinstance(step, Opened):
            self._workers += 1
            if self._workers == 1:
                return f"process {step.pid} {self._role}: one sender, three members of the group read"
            left = f"{step.stored:,} flights in the queue, {step.waiting:,} of them not acknowledged"
            return f"process {step.pid} reopened the store and continues: {left}"
        if isinstance(step, Killed):
            return f"process {step.pid} killed (SIGKILL) after {step.received:,} flights were received"
        if isinstance(step, Finished):
            return "everything is sent, received and acknowledged; counting the late flights"
        return ""

    def _cluster_text(self, step: Step) -> str:
        if isinstance(step, Started):
            self._role = "is the client"
            return f"{step.nodes} nodes at {step.url}, node {step.leader} leads"
        if isinstance(step, LeaderKilled):
            return f"leader {step.node} killed (SIGKILL) after {step.received:,} flights were received"
        if isinstance(step, Elected):
            return f"node {step.node} leads {step.seconds:.1f} s later; node {step.killed} restarts and catches up"
        return ""
