"""The session's Artemis for the tests of the driver. Its client comes as source: where that was not built, files
are skipped by name, and fail in CI on Linux."""

import asyncio
import importlib.util
import itertools
import os
import sys
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

import pytest

import openmessaging as oms
from openmessaging.testing.servers import Artemis

NUMBERS = itertools.count()


class Lacking(pytest.Module):
    def collect(self) -> Any:
        pytest.skip("python-qpid-proton is not installed. Build it with: scripts/install.sh proton")


def pytest_pycollect_makemodule(module_path: Path, parent: Any) -> pytest.Module | None:
    if importlib.util.find_spec("proton") is None and not (os.environ.get("CI") and sys.platform == "linux"):
        return Lacking.from_parent(parent, path=module_path)
    return None


@pytest.fixture
def artemis(artemis_server: Artemis) -> Artemis:
    return artemis_server


@pytest.fixture
def queue() -> str:
    return f"orders.{next(NUMBERS)}"


def run(work: Coroutine[Any, Any, None], seconds: float = 250) -> None:
    asyncio.run(asyncio.wait_for(work, seconds))


async def send(access_point: Any, queue: str, *bodies: bytes, **headers: Any) -> Any:
    async with access_point.create_producer() as producer:
        return await producer.send([producer.create_message(queue, body, **headers) for body in bodies])


async def take(consumer: oms.PullConsumer, count: int, timeout: float = 60.0) -> list[Any]:
    found: list[Any] = []
    while len(found) < count:
        more = await consumer.batch_receive(count - len(found), timeout)
        assert more, f"only {len(found)} of {count} came"
        found += more
    return found
