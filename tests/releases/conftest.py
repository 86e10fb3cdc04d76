import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from openmessaging.model.arguments.url_options import with_options
from openmessaging.testing.servers import SYSTEMS, OmsServer
from tests.drivers.redis.jobs.servers import OneNodeCluster
from tests.released import ROOT, released
from tests.releases.shop import Shop
from tests.releases.upgrading import Deploy, Release


@pytest.fixture
def then(request: pytest.FixtureRequest) -> Path:
    """The sources of the release that the test gives as an indirect parameter. The folder has the commit's name."""
    return released(request.param)


@pytest.fixture
def deploy(request: pytest.FixtureRequest) -> Deploy:
    """The upgrade or rollback that `upgrading.deploys` names."""
    commit, direction = request.param
    if direction == "upgrade":
        return Deploy(before=released(commit), after=ROOT)
    return Deploy(before=ROOT, after=released(commit))


@pytest.fixture
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """An empty store of the system that `upgrading.on` names. `server` is today's `oms serve`."""
    system, _, emulated = request.param.partition("+")
    options = {"emulate": "all"} if emulated else {}

    if system == "directory":
        yield str(tmp_path / "store")
    elif system == "server":
        with OmsServer(tmp_path / "server") as server:
            yield server.url
    elif system == "postgresql":
        server = request.getfixturevalue("postgresql_server")
        yield with_options(server.url, {"schema": f"release_{uuid.uuid4().hex}", **options})
    else:
        with (OneNodeCluster if system == "redis-cluster" else SYSTEMS[system])() as server:
            yield with_options(server.url, options)


@pytest.fixture
def release(then: Path, url: str) -> Release:
    """The shop before the upgrade."""
    return Release(then, url)


@pytest.fixture
def shop(url: str) -> Shop:
    """The shop after the upgrade. It has not connected yet."""
    return Shop(url, upgraded=True)
