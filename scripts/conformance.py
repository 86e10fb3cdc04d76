"""Write the results of the conformance kit into the documentation.

    python scripts/conformance.py NAME…   run the kit against systems and store what came of it, then write the pages
    python scripts/conformance.py         write the pages anew from what is stored

With `--section jobs`, which may be repeated, only those sections run, and the page shows their date beside that of
the others. A driver whose capabilities have changed since its stored run gets the whole kit.

Results stand in `docs/reference/conformance/`, a JSON file per system, with all emulations allowed. A cluster is run
twice without them, the second time as a guest; `clusters` names all, and every section runs on them.
The results in `clients/` there are copies of those that the tests in `tests/clients/` leave in
`build/conformance/clients/`.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

import clusters
import msgspec
from msgspec.structs import asdict, replace
from reference import run as write_reference
from systems import FEATURES

from openmessaging.conformance.case import SECTIONS, Case, Status
from openmessaging.conformance.report import Report
from openmessaging.conformance.run import all_cases, run
from openmessaging.conformance.systems import System, find, names

REFERENCE = Path(__file__).parent.parent / "docs" / "reference"
RESULTS = REFERENCE / "conformance"
PAGE = REFERENCE / "conformance.md"
HEAD = """# Conformance results

Results of the [conformance kit](../how-to/write-a-driver.md#run-the-conformance-kit) against a real server of each
system, written by `make conformance`. [Which system can do what](systems.md) sums them up.

A row is a section of cases. `12` means that all 12 cases pass. Otherwise the cell says how many pass, fail, are
*unsupported* (the driver says so), or were *skipped* because they cannot be tried here. A column's heading links
the outcome of every case, with its reason.

"""
CLIENTS = {"go": "[Go](../how-to/go.md)", "cpp": "[C++](../how-to/cpp.md)"}
CLIENTS_HEAD = """## Clients in other languages

The same cases through each client's adapter: on one `oms serve` (`make clients`), and on three nodes whose leader
the cases on faults kill (`make suite-clients`). Those that cut connections are skipped on a cluster, and one
case needs an embedded store. These clients have no worker, so they skip the section `jobs`.
"""


class StoredReport(Report):
    """A run of the whole kit, in which later runs may have replaced the outcomes of some sections."""

    reruns: dict[str, str] = msgspec.field(default_factory=dict)
    """The date of each such section."""


async def prove(system: System) -> Report:
    """One run against a system that is started for it."""
    try:
        await system.start()
        return await run(system, all_cases(), jobs=6)
    finally:
        await system.stop()


async def renew(system: System, earlier: StoredReport | None, sections: Collection[str]) -> StoredReport:
    """Run some sections against a system that is started for it, or all if the earlier run cannot supply the others."""
    try:
        await system.start()
        if earlier is not None and sections:
            declared = await run(system, [])
            if (declared.capabilities, declared.emulated) == (earlier.capabilities, earlier.emulated):
                chosen = [case for case in all_cases() if case.section in sections]
                return merged(earlier, await run(system, chosen, jobs=6), sections)
            print(f"{system.name}: its capabilities have changed, so all sections run")

        return StoredReport(**asdict(await run(system, all_cases(), jobs=6)))
    finally:
        await system.stop()


def merged(earlier: StoredReport, later: Report, sections: Collection[str]) -> StoredReport:
    """Return an earlier run with the outcomes that a later one had in some sections."""
    outcomes = {each.case: each for each in earlier.outcomes + later.outcomes}
    return replace(
        earlier,
        outcomes=[outcomes[case.id] for case in all_cases() if case.id in outcomes],
        has_state_url=later.has_state_url if "jobs" in sections else earlier.has_state_url,
        reruns=earlier.reruns | dict.fromkeys(sections, later.date),
    )


def stored() -> list[StoredReport]:
    """What was run last, in the order of the kit's names."""
    order = names()
    reports = [msgspec.json.decode(path.read_bytes(), type=StoredReport) for path in RESULTS.glob("*.json")]
    return sorted(reports, key=lambda report: order.index(report.system))


def clients_table(cases: Sequence[Case]) -> Iterator[str]:
    """A row for each client in another language."""
    yield "| client | one server | three nodes |"
    yield "|---|---|---|"
    for name, title in CLIENTS.items():
        cells = []
        for system in ("oms", "oms-cluster"):
            path = f"conformance/clients/{name}-{system}.json"
            report = msgspec.json.decode((REFERENCE / path).read_bytes(), type=Report)
            cells.append(f"[{_cell(report, [case.id for case in cases])}]({path}) on {report.date}")
        yield f"| {title} | {' | '.join(cells)} |"


def capabilities(reports: Sequence[Report]) -> Iterator[str]:
    """The systems that lack each capability, for those that the table of systems leaves out."""
    groups: dict[str, list[str]] = {}
    for name in sorted({name for report in reports for name in report.capabilities} - FEATURES.keys()):
        lacking = [each.system for each in reports if name not in each.capabilities + each.emulated]
        having = [each.system for each in reports if each.system not in lacking]
        where = f"all but {', '.join(lacking)}" if len(lacking) < len(having) else ", ".join(having)
        if lacking:
            groups.setdefault(where, []).append(f"`{name}`")
    yield from (f"- {', '.join(group)}: {where}" for where, group in groups.items())


def table(columns: Mapping[str, StoredReport], cases: Sequence[Case]) -> str:
    """A row for each section, and a column for each run."""
    reports = columns.values()
    rows = {section: [case.id for case in cases if case.section == section] for section in SECTIONS}
    rows["**all**"] = [case.id for case in cases]

    rerun = [section for section in SECTIONS if any(section in report.reruns for report in reports)]
    dates = {section: [report.reruns.get(section, report.date) for report in reports] for section in rerun}
    return "\n".join(
        [
            f"| section | {' | '.join(columns)} |",
            f"|---|{'---|' * len(reports)}",
            *(f"| {name} | {' | '.join(_cell(report, ids) for report in reports)} |" for name, ids in rows.items()),
            f"| seconds | {' | '.join(f'{report.seconds:.0f}' for report in reports)} |",
            f"| run on | {' | '.join(report.date for report in reports)} |",
            *(f"| {section}: last run on | {' | '.join(dates[section])} |" for section in rerun),
        ]
    )


def page(reports: Sequence[StoredReport], cases: Sequence[Case]) -> str:
    """The page of all stored results."""
    lines = [
        HEAD + table({f"[{report.system}](conformance/{report.system}.json)": report for report in reports}, cases),
        "",
        CLIENTS_HEAD,
        *clients_table(cases),
        "",
        "## Capabilities\n",
        "Besides the [main features](systems.md), the drivers differed in these capabilities when they were run:\n",
        *capabilities(reports),
    ]
    failed = [f"- {report.system}: `{each.case}`" for report in reports for each in report.failed]
    return "\n".join([*lines, "\n## Failed cases\n", *failed] if failed else lines) + "\n"


def _cell(report: Report, ids: Sequence[str]) -> str:
    counts = report.counts(ids)
    if not counts:
        return "not run"
    good = counts[Status.PASS] + counts[Status.EMULATED] + counts[Status.UNDECLARED]
    rest = [f"{counts[each]} {each}" for each in (Status.FAIL, Status.UNSUPPORTED, Status.SKIPPED) if counts[each]]
    if missing := len(ids) - counts.total():
        rest.append(f"{missing} not run")
    return ", ".join([str(good), *rest])


def main(systems: Sequence[str], sections: Collection[str]) -> int:
    """Run what is named, write the page; the exit code."""
    failed = False
    for name in [each for given in systems for each in (clusters.CLUSTERS if given == "clusters" else [given])]:
        if name in clusters.CLUSTERS:
            reports = [asyncio.run(prove(find(name, guest=guest))) for guest in (False, True)]
            for report in reports:
                clusters.store(report)
        else:
            earlier = next((report for report in stored() if report.system == name), None)
            reports = [asyncio.run(renew(find(name, {"emulate": ["all"]}), earlier, sections))]
            written = msgspec.json.format(msgspec.json.encode(reports[0]), indent=1)
            (RESULTS / f"{name}.json").write_bytes(written + b"\n")
        for report in reports:
            print(f"{report.system}: {', '.join(f'{number} {status}' for status, number in report.counts().items())}")
            for each in report.failed:
                print(f"  {each.case}: {each.text}")
            failed = failed or bool(report.failed)
    PAGE.write_text(page(stored(), all_cases()))
    write_reference(check=False)
    return 1 if failed else 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("systems", nargs="*", metavar="NAME")
    parser.add_argument("--section", action="append", default=[], choices=SECTIONS, metavar="SECTION")
    arguments = parser.parse_args()
    sys.exit(main(arguments.systems, arguments.section))
