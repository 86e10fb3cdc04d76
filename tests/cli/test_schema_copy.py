"""`oms schema copy`, from our own registries and from one that answers as Confluent's does."""

import asyncio
import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote

import pytest

from openmessaging.errors import OMSRuntimeException
from openmessaging.schemas import connect
from openmessaging.schemas.copying import copy
from openmessaging.schemas.errors import refusal
from openmessaging.schemas.remote_contents import Reader
from tests.schemas.samples import avro, wrapping
from tests.server.http.clients import client_of
from tests.servers import memory, serving

OUTER = {"schema": wrapping("Order", "").text, "references": [{"name": "Order", "subject": "z/inner", "version": 2}]}
VERSIONS = {
    ("a-outer", 1): OUTER | {"id": 3},
    ("z/inner", 2): {"schema": avro("a").text, "id": 9, "deleted": True},
    ("z/inner", 5): {"schema": avro("user-id").text, "id": 12, "metadata": {"properties": {"owner": "shop"}}},
    ("gone", 1): {"schema": '{"required": true}', "schemaType": "JSON", "id": 4, "deleted": True},
    ("twice", 1): {"schema": '"int"', "id": 5, "guid": "0" * 8 + "-0000" * 3 + "-" + "0" * 12},
    ("twice", 2): {"schema": '{"type": "int"}', "id": 6},
}
SETTINGS = {
    "/config": {"compatibilityLevel": "FULL", "normalize": True},
    "/config/twice": {"compatibilityLevel": "FULL"},
    "/mode": {"mode": "READONLY_OVERRIDE"},
    "/mode/z/inner": {"mode": "READONLY"},
}


@contextmanager
def theirs(versions, settings, keys=None, cap=None, pages=False):
    """The URL of a registry that holds `versions` and `settings`, and notes the keys that it is shown.

    Its lists have at most `cap` items, and with `pages` they heed `offset`.
    """

    def answer(path, query):
        start = int(query.get("offset", 0)) if pages else 0
        if path == "/subjects":
            return sorted({subject for subject, _ in versions})[start:][:cap]
        shown = [at for at in versions if "deleted" in query or not versions[at].get("deleted")]
        for subject, number in reversed(shown):
            if path in (f"/subjects/{subject}/versions/{each}" for each in (number, "latest")):
                return versions[subject, number] | {"subject": subject, "version": number}
        by_id = {f"/schemas/ids/{body['id']}": body for body in versions.values()}
        mine = [number for subject, number in shown if path == f"/subjects/{subject}/versions"]
        return mine[start:][:cap] or settings.get(path) or by_id.get(path)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            if keys is not None:
                keys.add(self.headers["authorization"])
            path, _, query = self.path.partition("?")
            found = answer(unquote(path), dict(parse_qsl(query)))
            body = json.dumps(found or {"error_code": {"/conf": 40408, "/mode": 40409}.get(path[:5], 40401)}).encode()
            self.send_response(200 if found else 404)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def node():
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as running:
        yield running


def assert_holds(client, versions):
    for (subject, number), body in versions.items():
        found = client.get(f"/subjects/{subject.replace('/', '%2F')}/versions/{number}?deleted=true").json()
        assert (found | body, found.get("deleted")) == (found, body.get("deleted"))


def test_a_whole_registry_moves_and_catches_up(oms_cli, node, tmp_path):
    versions, settings, folder = dict(VERSIONS), dict(SETTINGS), str(tmp_path / "between")
    with theirs(versions, settings) as url, client_of(node) as client:

        def through_a_directory():
            first = oms_cli.json("schema", "copy", url, folder)
            assert oms_cli.json("schema", "copy", folder, node.http)["copied"] == first["copied"]
            assert_holds(client, versions)
            return first["copied"], first["deleted"], first["mode"], first["only_in_target"]

        assert len(oms_cli.json("schema", "copy", url, node.http, "--check", code=4)["differences"]) == 10
        assert through_a_directory() == (6, 2, "READONLY_OVERRIDE", [])
        assert client.get("/config/twice").json() == {"compatibilityLevel": "FULL"}
        assert client.get("/mode/z%2Finner").json() == {"mode": "READONLY"}
        assert "copied: 0" in oms_cli("schema", "copy", node.http, folder).stdout

        versions["z/inner", 6] = {"schema": avro("b").text, "id": 20}
        versions["twice", 2] = versions["twice", 2] | {"deleted": True}
        del versions["gone", 1], settings["/config/twice"], settings["/mode"]
        assert through_a_directory() == (1, 1, "READWRITE", [["gone", 1]])
        assert client.get("/config/twice").status_code == 404
        assert client.get("/mode/z%2Finner").json() == {"mode": "READONLY"}
        assert client.post("/subjects/new/versions", json={"schema": '"long"'}).json()["id"] == 21
        assert client.post("/subjects/a-outer", json=OUTER).json()["id"] == 3


@pytest.mark.parametrize("step", [1, 6, 7, 10])
async def test_an_interrupted_copy_gives_no_id_away_and_goes_on(node, step):
    def stop(stage, done, _):
        if (stage, done) == ("copying", step):
            raise OMSRuntimeException(1503, "gone")

    with theirs(VERSIONS, SETTINGS) as url, client_of(node) as client:
        async with connect(url) as source, connect(node.http) as target:
            with pytest.raises(OMSRuntimeException, match="gone"):
                await copy(source, target, stop)
            assert await target.mode() == "IMPORT"
            assert (await copy(source, target, lambda *_: None)).differences == []
        assert_holds(client, VERSIONS)


@pytest.mark.parametrize(("subject", "schema_id"), [("twice", 77), ("other", 5)])
def test_nothing_is_written_to_a_target_that_uses_an_id_or_a_version(oms_cli, node, subject, schema_id):
    with theirs(VERSIONS, SETTINGS) as url, client_of(node) as client:
        client.put(f"/mode/{subject}", json={"mode": "IMPORT"})
        client.post(f"/subjects/{subject}/versions", json={"schema": '"long"', "id": schema_id})
        report = oms_cli.json("schema", "copy", url, node.http, code=4)
        assert [(each["subject"], each["version"]) for each in report["differences"]] == [("twice", 1)]
        assert (client.get("/subjects").json(), report["mode"]) == ([subject], "READWRITE")


def test_what_cannot_be_copied_is_named_and_the_rest_is_copied(oms_cli, node):
    versions = VERSIONS | {("bad", 1): {"schema": "{", "id": 30}, ("a://b://c", 1): {"schema": '"long"', "id": 31}}
    with theirs(versions, {"/config/twice": {"alias": "once"}}) as url, client_of(node) as client:
        printed = oms_cli("schema", "copy", url, node.http, code=4).stdout
        for part in (
            "bad, version 1: id 30: ",
            "not JSON",
            "a://b://c, version 1",
            "twice: the target has no setting alias",
        ):
            assert part in printed
        assert_holds(client, VERSIONS)
        assert oms_cli("schema", "mode", "--url", node.http).stdout == "IMPORT\n"
        assert oms_cli.json("schema", "mode", "--set", "readwrite", "--url", node.http)["mode"] == "READWRITE"


def next_id(oms_cli, node):
    oms_cli("schema", "mode", "--set", "readwrite", "--url", node.http)
    with client_of(node) as client:
        return client.post("/subjects/new/versions", json={"schema": '"double"'}).json()["id"]


@pytest.mark.parametrize("place", [("bad", 1), ("a://b://c", 1)])
def test_the_id_of_what_cannot_be_copied_is_not_given_again(oms_cli, node, place):
    with theirs(VERSIONS | {place: {"schema": "{", "id": 30}}, {}) as url:
        (difference,) = oms_cli.json("schema", "copy", url, node.http, code=4)["differences"]
    assert "Correct" not in difference["reason"]
    assert next_id(oms_cli, node) == 31


@pytest.mark.parametrize("told", [True, False])
def test_ids_that_were_deleted_permanently_stay_reserved_through_further_copies(oms_cli, node, tmp_path, told):
    versions, folder = {("s", 1): {"schema": '"int"', "id": 1}}, str(tmp_path / "between")
    with theirs(versions, {"/schemas/ids/1": {"schema": '"int"', "maxId": 7}} if told else {}) as url:
        assert ("--max-id" in oms_cli("schema", "copy", url, folder).stdout) != told
        oms_cli("schema", "copy", url, folder, *([] if told else ["--max-id", "7"]))
        oms_cli("schema", "copy", folder, node.http, "--check", code=4)
        oms_cli("schema", "copy", folder, node.http)
        assert oms_cli.json("schema", "copy", node.http, str(tmp_path / "last"))["max_id"] == 7
        versions["late", 1] = {"schema": '"long"', "id": 7}
        assert oms_cli.json("schema", "copy", url, node.http)["copied"] == 1
    assert next_id(oms_cli, node) == 8


def test_an_interrupted_copy_has_reserved_the_ids(oms_cli, node):
    def stop(stage, *_):
        if stage == "copying":
            raise OMSRuntimeException(1503, "gone")

    async def run(url):
        async with connect(url) as source, connect(node.http) as target:
            await copy(source, target, stop)

    with theirs(VERSIONS, {}) as url, pytest.raises(OMSRuntimeException, match="gone"):
        asyncio.run(run(url))
    assert next_id(oms_cli, node) == 13


@pytest.mark.parametrize("pages", [True, False])
def test_versions_beyond_the_cap_of_a_list_are_copied(oms_cli, node, pages):
    versions = {("s", n): {"schema": avro(f"f{n}").text, "id": n} for n in (*range(1, 13), 15, 16)}
    for number in (2, 12, 16):
        versions["s", number]["deleted"] = True
    with theirs(versions, {}, cap=10, pages=pages) as url, client_of(node) as client:
        assert oms_cli.json("schema", "copy", url, node.http)["copied"] == 14
        assert_holds(client, versions)


@pytest.mark.parametrize("pages", [True, False])
def test_subjects_beyond_the_cap_of_a_list_are_copied_or_missed_aloud(oms_cli, node, pages):
    ids = (*range(2, 12), 1, 15)
    versions = {(f"s{at:02}", 1): {"schema": avro(f"f{n}").text, "id": n} for at, n in enumerate(ids)}
    with theirs(versions, {}, cap=10, pages=pages) as url:
        report = oms_cli.json("schema", "copy", url, node.http, code=0 if pages else 4)
    assert (report["copied"], report["mode"]) == ((12, "READWRITE") if pages else (10, "IMPORT"))
    assert ["the ids 1, 15." in each["reason"] for each in report["differences"]] == [True] * (not pages)
    assert next_id(oms_cli, node) == 16


async def test_exactly_a_thousand_subjects_are_doubted():
    async def get(kind, path):
        if kind == list[str]:
            return [f"s{number}" for number in range(1000)]
        raise refusal(404, path)

    assert (await Reader(get).read((), lambda *_: None)).cut_short


def test_a_mistyped_side_is_named(oms_cli, tmp_path):
    assert "http://localhost:1" in oms_cli.error("schema", "copy", "localhost:1", str(tmp_path))["next_step"]
    assert "SOURCE" in oms_cli.error("schema", "copy", str(tmp_path / "none"), str(tmp_path))["next_step"]


async def test_a_source_that_limits_its_rate_is_asked_again():
    busy = [OMSRuntimeException(1503, "too many requests")]

    async def get(_, path):
        if path.startswith(("/subjects", "/schemas")):
            return []
        if busy:
            raise busy.pop()
        return {"/config": {"compatibilityLevel": "NONE"}}.get(path, {})

    assert (await Reader(get).read((), lambda *_: None)).settings[""].compatibility == "NONE"


def test_contexts_are_copied_one_at_a_time(oms_cli, node):
    outer = OUTER | {"id": 2, "references": [{"name": "Order", "subject": ":.prod:inner", "version": 1}]}
    versions = {("s", 1): {"schema": '"int"', "id": 1}, (":.prod:s", 1): outer}
    versions[":.prod:inner", 1] = {"schema": avro("a").text, "id": 1}
    with theirs(versions, {"/config/:.prod:": {"compatibilityLevel": "NONE"}}) as url, client_of(node) as client:
        assert ". .prod" in oms_cli.error("schema", "copy", url, node.http)["next_step"]
        assert ".test" in oms_cli.error("schema", "copy", url, node.http, "--context", "test")["reason"]
        assert oms_cli.json("schema", "copy", url, node.http, "--context", "prod")["copied"] == 2
        assert client.get("/subjects").json() == ["inner", "s"]
        assert client.get("/config").json() == {"compatibilityLevel": "NONE"}


def test_the_source_is_never_shown_the_key_of_the_target(oms_cli, monkeypatch, tmp_path):
    keys = set()
    monkeypatch.setenv("OMS_ACCOUNT_KEY", "of-the-target")
    with theirs(VERSIONS, {}, keys) as url:
        oms_cli("schema", "copy", url, str(tmp_path / "new"))
        monkeypatch.setenv("OMS_SOURCE_ACCOUNT_KEY", "of-the-source")
        oms_cli("schema", "copy", url, str(tmp_path / "new"))
    assert keys == {None, "Bearer of-the-source"}
