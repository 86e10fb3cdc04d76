"""A short run of what `make suite-store` does longer, and that it tells of one that is forgotten."""

import asyncio

import pytest

from tests.durability import joining

pytestmark = pytest.mark.system("redis")


def test_each_gets_its_messages(capsys: pytest.CaptureFixture[str]) -> None:
    assert joining.main(["redis", "--rounds", "2", "--consumers", "10"]) == 0
    assert capsys.readouterr().out.count("all had all") == 2


def test_who_is_forgotten_is_told(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    async def forgotten(*_: object) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(joining, "joined", forgotten)
    assert joining.main(["redis", "--rounds", "1", "--consumers", "2", "--seconds", "0.1"]) == 1
    assert "missing ['joining-0-0', 'joining-0-1']" in capsys.readouterr().out
