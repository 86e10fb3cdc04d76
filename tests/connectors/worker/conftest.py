import pytest

from tests.servers import serving


@pytest.fixture(autouse=True)
def _in_tmp_path(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def url(request, tmp_path, monkeypatch):
    """The URL of the system that the parameter names."""
    if request.param == "embedded":
        yield str(tmp_path / "store")
    elif request.param in ("oms", "http"):
        with serving(str(tmp_path / "store"), http={"listen": "127.0.0.1:0"}) as node:
            yield node.url if request.param == "oms" else node.http
    else:
        if request.param == "artemis":
            pytest.importorskip("proton")
        server = request.getfixturevalue(f"{request.param}_server")
        if request.param == "rocketmq":
            monkeypatch.setenv("NAMESRV_ADDR", server.attributes["name_server"])
        yield server.url
