"""The text of results.md."""

from __future__ import annotations

import re
from collections.abc import Mapping

from measurements.common import run
from measurements.sections import SECTIONS
from openmessaging.benchmark import machine
from openmessaging.benchmark.results.result import Host

HEAD = """# Benchmark results

Machine: {machine}.

`make bench` writes this page, and `python -m measurements NAME` one section. [Benchmarks](README.md) lists others.
Clients and servers share the machine, whose speed can change within minutes, so compare only figures of the same table.
*Synced*: a send is acknowledged only after the sync that covers it."""
MACHINE = re.compile(r"^Machine: (.*)\.$", re.MULTILINE)
ELSEWHERE = "Measured on another machine: "


def this_machine() -> str:
    """This machine in words."""

    async def read() -> Host:
        return machine.host()

    return described(run(read()))


def described(host: Host) -> str:
    """A machine in words, without its name."""
    kernel = re.sub(r"(\d+\.\d+).*", r"\1", host.kernel)  # the rest can name its owner
    return f"{host.cpu}, {host.cores} cores, {host.memory_bytes / 2**30:.0f} GiB, {kernel}, {host.python}"


def bodies(page: str) -> dict[str, str]:
    """The texts of a page's sections by title."""
    parts = re.split(r"^## (.*)\n", page, flags=re.MULTILINE)
    return {title: body.strip() for title, body in zip(parts[1::2], parts[2::2], strict=True)}


def updated(page: str, measured: Mapping[str, str], here: str) -> str:
    """A page with new texts for some titles. The others keep theirs, and say so if they are from another machine."""
    kept = bodies(page)
    if (before := MACHINE.search(page)) and before[1] != here:
        kept = {
            title: body if ELSEWHERE in body else f"{body}\n\n{ELSEWHERE}{before[1]}." for title, body in kept.items()
        }
    texts = {**kept, **measured}
    sections = (f"## {each.title}\n\n{texts.get(each.title, 'Not measured.')}" for each in SECTIONS)
    return "\n\n".join((HEAD.format(machine=here), *sections)) + "\n"
