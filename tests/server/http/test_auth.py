"""Authentication and authorization of HTTP requests."""

from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from openmessaging.endpoint.security.passwords import hash_password
from tests.endpoint.security.helpers import add_user
from tests.server.http.clients import CLIENT
from tests.servers import Serving, memory, serving


@pytest.fixture
def users(tmp_path: Path) -> Path:
    return tmp_path / "users.json"


@pytest.fixture
def token(users: Path) -> str:
    return add_user(users, "alice", "send,manage default://*", password=hash_password("correct horse", 10))


@pytest.fixture
def node(users: Path, token: str) -> Iterator[Serving]:
    with serving(memory(), http={"listen": "127.0.0.1:0"}, security={"users": str(users)}) as running:
        yield running


def status(node: Serving, namespace: str = "default", **headers: str) -> int:
    url, query = f"{node.http}/v1/queues", {"namespace": namespace}
    return CLIENT.post(url, params=query, json={"name": "a"}, headers=headers).status_code


def test_tokens_and_passwords(node: Serving, token: str) -> None:
    assert status(node, authorization=f"Bearer {token}") == 201
    basic = httpx.BasicAuth("alice", "correct horse")
    assert CLIENT.get(f"{node.http}/v1/queues", params={"namespace": "default"}, auth=basic).status_code == 200
    assert status(node, "other", authorization=f"Bearer {token}") == 403


@pytest.mark.parametrize(
    "header", ["", "Bearer", "Bearer x", "Basic eDp5", "Basic ?", "Digest x", "Bearer oms_01234567_x"]
)
def test_others_are_answered_401(node: Serving, header: str) -> None:
    answer = CLIENT.get(f"{node.http}/v1/namespaces", headers={"Authorization": header} if header else {})
    assert answer.status_code == 401
    assert answer.json()["code"] == 1401
    assert "Bearer" in answer.headers["www-authenticate"]


def test_only_an_admin_of_the_server_can_lift_the_limits_of_a_namespace(users: Path) -> None:
    admin = {"authorization": f"Bearer {add_user(users, 'root', '* *')}"}
    team = {"authorization": f"Bearer {add_user(users, 'shop', '* shop://*')}"}
    new = {"name": "shop", "config": {"max_backlog": 5}}

    with serving(memory(), http={"listen": "127.0.0.1:0"}, security={"users": str(users)}) as node:
        namespaces = f"{node.http}/v1/namespaces"
        assert CLIENT.post(namespaces, json=new, headers=team).status_code == 403
        assert CLIENT.post(namespaces, json=new, headers=admin).status_code == 201

        assert CLIENT.patch(f"{namespaces}/shop", json={"max_backlog": 6}, headers=team).status_code == 403
        assert CLIENT.delete(f"{namespaces}/shop", headers=team).status_code == 403  # It could create it again.
        assert CLIENT.get(f"{namespaces}/shop", headers=team).json()["config"] == {"max_backlog": 5}
        assert CLIENT.get(f"{namespaces}/default", headers=team).status_code == 403
        assert CLIENT.delete(f"{namespaces}/shop", headers=admin).status_code == 204
