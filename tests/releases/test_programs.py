"""What was made with a release works with today's code: its client, server, backups, programs and names.

Nothing of it is kept by hand: `tests/released.py` takes the releases from this repository's history.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import re
from pathlib import Path
from typing import NamedTuple

import pytest

from openmessaging import App
from openmessaging._moved import MOVED
from openmessaging.testing.servers import SYSTEMS, OmsServer
from tests.released import FIFTH, FIRST, FOURTH, ROOT, oms, run, server, since
from tests.systems import system_of
from tests.test_docs import run_blocks, tier

pytestmark = pytest.mark.slow
PROGRAMS = ["README.md", "docs/tutorial/*.md", "docs/tutorial/orders/*.md", "docs/how-to/[tw]*-application.md"]
"""Pages of a release whose programs and commands are run as they were printed there."""
TASK_GUIDES = [
    Path("docs/how-to", f"{name}.md")
    for name in (
        "background-jobs",
        "steps",
        "run-an-application",
        "come-from-celery",
        "django-tasks",
        "send-on-commit",
        "postgresql",
    )
]
TASK_GUIDES_SINCE_FIFTH = [
    Path("docs/how-to", f"{name}.md")
    for name in ("limit-jobs", "debounce-jobs", "long-jobs", "unique-jobs", "periodic-jobs", "cancel-jobs", "state-url")
]
DOORS = ["oms", "http", "embedded"]
every_release = pytest.mark.parametrize("then", since(FIRST), indirect=True)
older_ones_at_night = pytest.mark.parametrize("then", since(FIRST, costly=True), indirect=True)


def run_kit(client: Path, served: OmsServer, door: str, *options: str) -> list[dict]:
    """Run the conformance kit of one version through a door of a server of another; its outcomes."""
    url = {"oms": served.url, "http": f"oms:{served.http_url}/local", "embedded": f"oms:embedded://{served.store}"}[
        door
    ]
    report = served.folder / "report.json"
    run(client, "-m", "openmessaging.cli", "conformance", url, "--json", str(report), *options, timeout=280)
    outcomes = json.loads(report.read_text())["reports"][0]["outcomes"]
    assert any(each["status"] == "pass" for each in outcomes)
    return outcomes


@older_ones_at_night
@pytest.mark.parametrize("door", DOORS)
def test_a_released_client_works_with_todays_server(then: Path, door: str, tmp_path: Path) -> None:
    with server(ROOT, tmp_path) as served:
        run_kit(then, served, door, "--jobs", "30")


@older_ones_at_night
@pytest.mark.parametrize("door", DOORS)
def test_todays_client_works_with_a_released_server(then: Path, door: str, tmp_path: Path) -> None:
    """With the cases that were there then."""
    known = [line.split()[0] for line in oms(then, "conformance", "--list").splitlines()[1:]]
    with server(then, tmp_path) as served:
        outcomes = run_kit(ROOT, served, door, *(f"--case={name}" for name in known))
    assert [each for each in outcomes if each.get("retried")] == []


@every_release
def test_todays_app_is_checked_on_a_released_server(then: Path, tmp_path: Path) -> None:
    """Those up to 0.2.0 cannot list rights."""
    with server(then, tmp_path) as served:
        app = App(served.url)
        app.listener("orders", sends_to="invoices")(lambda order: order)
        lists_rights = "check_uses" in (then / "openmessaging/wire/operations.py").read_text()
        found = [each.reason.partition(":")[0] for each in asyncio.run(app.check())]
        assert found == ([] if lists_rights else ["not checked"])


@every_release
def test_a_released_backup_is_restored_and_goes_on(then: Path, tmp_path: Path) -> None:
    store, backup, restored = (str(tmp_path / name) for name in ("store", "backup", "restored"))
    at = ("--url", f"oms:embedded://{store}")
    for text in ("one", "two", "three"):
        oms(then, "send", *at, "orders", text)
    oms(then, "route", "create", *at, "copies", "orders", "all-orders")
    assert "one" in oms(then, "receive", *at, "orders", "--group", "crew", "--max", "1")
    oms(then, "backup", *at, backup)
    oms(ROOT, "restore", backup, "--store", restored)
    at = ("--url", f"oms:embedded://{restored}")
    assert oms(ROOT, "receive", *at, "orders", "--group", "crew", "--max", "2").split() == ["two", "three"]


@older_ones_at_night
@pytest.mark.parametrize("pages", PROGRAMS)
def test_released_programs_run(then: Path, pages: str, tmp_path: Path) -> None:
    for number, page in enumerate(sorted(then.glob(pages))):
        directory = tmp_path / str(number)
        directory.mkdir()
        run_blocks(then, page, directory)


# Those of 0.4.0 stay in CI, because 0.5.0 has rewritten these guides with other programs.
@pytest.mark.parametrize("then", since(FOURTH), indirect=True)
@pytest.mark.parametrize("guide", [pytest.param(guide, marks=tier(guide), id=guide.stem) for guide in TASK_GUIDES])
def test_released_guides_to_tasks_run(then: Path, guide: Path, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    if system := system_of(request.node):
        SYSTEMS[system].require()
    run_blocks(then, then / guide, tmp_path)


@pytest.mark.parametrize("then", since(FIFTH, costly=True), indirect=True)
@pytest.mark.parametrize("guide", TASK_GUIDES_SINCE_FIFTH, ids=lambda guide: guide.stem)
def test_released_guides_to_options_of_tasks_run(then: Path, guide: Path, tmp_path: Path) -> None:
    run_blocks(then, then / guide, tmp_path)


@older_ones_at_night
def test_released_examples_print_what_they_printed(then: Path, tmp_path: Path) -> None:
    outputs = sorted((then / "examples").glob("*.out"))
    assert outputs
    for expected in outputs:
        directory = tmp_path / expected.stem
        directory.mkdir()
        # -E: as a user runs them, with their own folder on the path.
        assert run(ROOT, "-E", str(expected.with_suffix(".py")), directory=directory) == expected.read_text()


INSIDE = re.compile(
    r"openmessaging\.(wire|filters\.expression|mirror\.comparing|runtime\.wall|storage\.index)"
    r"|.*:(Fetching|Security\.(enter|leave|look_around))"
)
"""Names that a release exported for its own use: its manual shows none of them."""
MADE_BY_THE_LIBRARY = (":AccessPoint", ":PushConsumer", ":ReceivedMessage")
"""Classes whose constructor is not public."""


class Parameter(NamedTuple):
    name: str
    kind: str
    required: bool


def breaks(then: list[Parameter], now: list[Parameter]) -> list[str]:
    """The parameters by which a call that was right could be wrong today."""
    places_then, places_now = ([each.name for each in side if each.kind.startswith("POS")] for side in (then, now))
    keywords = {each.name for each in now if each.kind in ("POSITIONAL_OR_KEYWORD", "KEYWORD_ONLY")}
    kinds = {each.kind for each in now}
    required = {each.name for each in then if each.required}
    required |= {new for old, new in zip(places_then, places_now, strict=False) if old in required}
    found = [each.name for each in now if each.required and each.name not in required]
    for name, kind, _ in then:
        gone = kind not in kinds if kind.startswith("VAR") else kind != "POSITIONAL_ONLY" and name not in keywords
        moved = name in places_then and (
            places_then.index(name) >= len(places_now)
            or (name in places_now and places_now.index(name) != places_then.index(name))
        )
        if gone or moved:
            found.append(name)
    return found


@every_release
def test_released_names_are_where_they_were_and_their_signatures_only_grow(then: Path, tmp_path: Path) -> None:
    script, listed = str(Path(__file__).parent / "public_api.py"), tmp_path / "names.json"
    listed.write_text(run(then, script, str(then)))
    before = {name: each for name, each in json.loads(listed.read_text()).items() if not INSIDE.match(name)}
    now = json.loads(run(ROOT, script, str(listed)))
    assert "openmessaging:App" in before
    assert len(before) > 1000
    assert sorted(before.keys() - now.keys()) == []
    broken = {}
    for name, (awaited, parameters) in before.items():
        awaited_now, parameters_now = now[name]
        assert awaited_now or not awaited, f"{name} is no coroutine function any more"
        if parameters is not None and not name.endswith(MADE_BY_THE_LIBRARY):
            broken[name] = breaks(*([Parameter(*each) for each in side or ()] for side in (parameters, parameters_now)))
    assert {name: found for name, found in broken.items() if found} == {}


@every_release
def test_a_star_import_gives_all_that_it_gave(then: Path) -> None:
    script = """if True:
        import openmessaging as oms
        for part in (oms, oms.blocking, oms.routing, oms.testing):
            print(f"from {part.__name__} import *", *part.__all__, sep="\\n")
    """
    run(ROOT, "-c", run(then, "-c", script))


def test_an_old_name_of_a_module_is_the_module_of_today() -> None:
    for old, new in MOVED.items():
        assert importlib.import_module(f"openmessaging.{old}") is importlib.import_module(f"openmessaging.{new}")
        assert not (ROOT / "openmessaging" / f"{old.replace('.', '/')}.py").exists(), "it would be hidden"


@every_release
def test_vectors_of_the_release_still_hold(then: Path) -> None:
    """Bytes and documents that other implementations were checked with: more may come, none changes."""
    for path in sorted((then / "spec" / "vectors").glob("*.json")):
        before, now = (json.loads(each.read_text()) for each in (path, ROOT / "spec" / "vectors" / path.name))
        assert_kept(before, now, path.name)


def assert_kept(then: object, now: object, where: str) -> None:
    if isinstance(then, dict):
        assert isinstance(now, dict), where
        for name, value in then.items():
            assert name in now, f"{where}: {name} is gone"
            assert_kept(value, now[name], f"{where}: {name}")
    elif isinstance(then, list):
        assert isinstance(now, list), where
        missing = [each for each in then if each not in now]
        assert not missing, f"{where}: gone or changed: {missing[:3]}"
    else:
        assert then == now, where
