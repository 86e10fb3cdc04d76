"""Fixtures for the tests of the clients in Go and C++. `make clients` builds the programs, and runs these tests."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.clients.programs import BUILT


@pytest.fixture(autouse=True)
def _without_findings(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Fail a test in which the race detector or a sanitizer finds something, whatever the program answers."""
    if not BUILT.exists() and not os.environ.get("CI"):
        pytest.skip("the clients are not built: run make clients")
    folder: Path = tmp_path_factory.mktemp("findings")
    for name in ("ASAN_OPTIONS", "UBSAN_OPTIONS", "TSAN_OPTIONS"):
        monkeypatch.setenv(name, f"log_path={folder / name}")
    monkeypatch.setenv("GORACE", f"log_path={folder / 'GORACE'} atexit_sleep_ms=0")
    yield
    assert not "\n".join(path.read_text() for path in folder.iterdir())
