"""What was made with the first release works with today's code: its client, server, stores, backups and programs.

Nothing of it is kept by hand: `released.py` takes the release from this repository's history. Its stores are opened by
`drivers/embedded/test_older_stores.py`.
"""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from openmessaging.testing.servers import OmsServer
from tests.released import ROOT, oms, released, run, server
from tests.test_docs import run_blocks

PROGRAMS = ["README.md", "docs/tutorial/*.md", "docs/tutorial/orders/*.md"]
"""Pages of the release whose programs and commands are run as they were printed there."""


def assert_kit_passes(client: Path, served: OmsServer, *options: str) -> None:
    """Run the conformance kit of one version through every door of a server of another."""
    doors = [served.url, f"oms:{served.http_url}/local", f"oms:embedded://{served.store}"]
    with ThreadPoolExecutor() as at_once:
        printed = list(at_once.map(lambda url: oms(client, "conformance", url, "--jobs", "30", *options), doors))
    assert all("pass" in each for each in printed)


@pytest.mark.timeout(300)
def test_a_released_client_works_with_todays_server(tmp_path: Path) -> None:
    client = released()
    with server(ROOT, tmp_path / "store") as served:
        assert_kit_passes(client, served)


@pytest.mark.timeout(300)
def test_todays_client_works_with_a_released_server(tmp_path: Path) -> None:
    """With the cases that were there then."""
    known = [line.split()[0] for line in oms(released(), "conformance", "--list").splitlines()[1:]]
    with server(released(), tmp_path / "store") as served:
        assert_kit_passes(ROOT, served, *(f"--case={name}" for name in known))


def test_a_released_backup_is_restored_and_goes_on(tmp_path: Path) -> None:
    then, backup, restored = (str(tmp_path / name) for name in ("store", "backup", "restored"))
    at = ("--url", f"oms:embedded://{then}")
    for text in ("one", "two", "three"):
        oms(released(), "send", *at, "orders", text)
    oms(released(), "route", "create", *at, "copies", "orders", "all-orders")
    assert "one" in oms(released(), "receive", *at, "orders", "--group", "crew", "--max", "1")
    oms(released(), "backup", *at, backup)
    oms(ROOT, "restore", backup, "--store", restored)
    at = ("--url", f"oms:embedded://{restored}")
    assert oms(ROOT, "receive", *at, "orders", "--group", "crew", "--max", "2").split() == ["two", "three"]


@pytest.mark.timeout(300)
@pytest.mark.parametrize("pages", PROGRAMS)
def test_released_programs_run(pages: str, tmp_path: Path) -> None:
    for number, page in enumerate(sorted(released().glob(pages))):
        directory = tmp_path / str(number)
        directory.mkdir()
        run_blocks(released(), page, directory)


def test_released_examples_print_what_they_printed(tmp_path: Path) -> None:
    outputs = sorted((released() / "examples").glob("*.out"))
    assert outputs
    for expected in outputs:
        directory = tmp_path / expected.stem
        directory.mkdir()
        # -E: as a user runs them, with their own folder on the path.
        assert run(ROOT, "-E", str(expected.with_suffix(".py")), directory=directory) == expected.read_text()


def test_a_released_version_refuses_what_it_would_forget() -> None:
    """It passes over fields that it does not know. So whoever stores more raises the format, which it does refuse:
    entries and snapshots that hold something new say a format above the released one."""
    script = str(Path(__file__).parent / "stored_shapes.py")
    then, now = (json.loads(run(sources, script)) for sources in (released(), ROOT))
    if now["shapes"] != then["shapes"]:
        assert all(new > old for new, old in zip(now["formats"], then["formats"], strict=True))


def test_released_names_are_where_they_were() -> None:
    """By `import *`, and in the modules that defined them, which pickles and editors' imports name."""
    script = """if True:
        import openmessaging as oms
        for part in (oms, oms.blocking, oms.routing, oms.testing):
            print(f"from {part.__name__} import *")
            for name in part.__all__:
                home = getattr(getattr(part, name), "__module__", "")
                print(f"from {home} import {name} as it; assert it is {name}" if "openmessaging" in home else name)
    """
    program = run(released(), "-c", script)
    assert "from openmessaging.runtime.aio.pull import PullConsumer" in program
    run(ROOT, "-c", program)


def test_vectors_of_the_release_still_hold() -> None:
    """Bytes and documents that other implementations were checked with: more may come, none changes."""
    for path in sorted((released() / "spec" / "vectors").glob("*.json")):
        then, now = (json.loads(each.read_text()) for each in (path, ROOT / "spec" / "vectors" / path.name))
        assert_kept(then, now, path.name)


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
