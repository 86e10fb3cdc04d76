"""OpenSchema's API beyond the conformance kit, and how it shares paths with Confluent's."""

import pytest

from openmessaging import blocking as oms
from openmessaging.model.errors import error
from openmessaging.schemas import conformance, rules
from openmessaging.schemas.log import QUEUE, ChangeLog
from tests.schemas.samples import avro
from tests.server.http.clients import CLIENT, client_of
from tests.servers import memory, serving


@pytest.fixture
def api(node):
    with client_of(node, headers={"content-type": conformance.MEDIA_TYPE}) as made:
        yield made


async def test_the_kit_finds_a_registry_that_checks_only_the_latest_version(node, api, monkeypatch):
    compare = rules._compare
    monkeypatch.setattr(rules, "_compare", lambda state, mode, new, old: compare(state, mode, new, old[-1:]))
    failed = [each.case for each in await conformance.run(f"{node.http}/v1/openschema") if each.result == "failed"]
    assert len(failed) == 4
    assert all("TRANSITIVE" in case for case in failed)
    assert "conformance" not in api.get("/v1/confluent/subjects").text


def test_both_apis_show_the_same_subjects(api, client, queue):
    fields = [{"name": "id", "type": "string"}]
    body = {"schemaDefinition": fields, "tenant": "a/b", "namespace": "org.shop"}
    made = api.post(f"/subjects/{queue}/versions", json=body).json()["id"]
    assert client.get(f"/schemas/{made}").json()["schemaDefinition"] == fields
    assert f"a/b:org.shop://{queue}" in client.get("/subjects").json()
    assert client.get("/subjects?tenant=a/b&namespace=org.shop").json() == {"name": [queue]}
    client.post(f"/subjects/{queue}/versions", json={"schema": '{"type": "int"}'})
    assert api.get(f"/subjects/{queue}/versions/1/schema").json()["schema"]["schemaDefinition"] == {"type": "int"}
    verdict = api.post(f"/compatibility/subjects/{queue}/versions/latest", json={"schema": "string"}).json()
    assert verdict["messages"][0].startswith("$: ")
    api.delete(f"/subjects/{queue}/versions/1")
    assert api.get(f"/subjects/{queue}/versions").json() == {"version": []}


def test_a_history_stays_compatible(api, queue):
    for fields in ("a", "a b?", "b"):
        api.post(f"/subjects/{queue}/versions", json={"schema": avro(fields).text}).raise_for_status()
    for answer in (
        api.delete(f"/subjects/{queue}/versions/2"),
        api.put(f"/config/{queue}", json={"compatibility": "FULL"}),
        api.post(f"/subjects/{queue}/", json={"compatibility": "BACKWARD_TRANSITIVE"}),
    ):
        assert answer.json()["errorCode"] == 40901
        assert "missing-default" in answer.json()["errorMessage"]


def test_a_format_without_rules_is_not_passed_in_silence(api, queue):
    api.post(f"/subjects/{queue}/versions", json={"schemaType": "USER-DEFINED", "schemaDefinition": "a"})
    assert "unchecked-format" in api.post(f"/subjects/{queue}/versions", json={"schemaDefinition": "b"}).text


def test_bad_requests(api, client):
    for body in ({}, {"schema": {"schemaDefinition": 1, "name": 1}}, {"schemaType": "XML", "schema": "x"}):
        assert api.post("/subjects/s/versions", json=body).json()["errorCode"] == 42201
    assert api.get("/schemas/x").json()["errorCode"] == 40401
    assert client.post("/subjects/s/versions", data={"schema": "1"}).status_code == 415
    problem = client.get("/v1/confluent/subjects/none/versions").json()
    assert (problem["status"], problem["error_code"]) == (404, 40401)


def test_a_storage_error():
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as node:
        CLIENT.post(f"{node.http}/subjects/s/", json={}, timeout=60).raise_for_status()
        with oms.connect(node.url) as store:
            store.resource_manager().purge_queue(QUEUE)
        assert CLIENT.get(f"{node.http}/subjects/s", timeout=60).json()["errorCode"] == 50001


@pytest.mark.parametrize(("cause", "code"), [(1410, 50002), (1504, 50002), (1501, 50001)])
def test_a_registration_that_the_store_did_not_confirm_can_be_repeated(api, queue, monkeypatch, cause, code):
    append, path = ChangeLog._append, f"/subjects/{queue}/versions"

    async def unconfirmed(log, proposal):
        await append(log, proposal)
        raise error(cause, "no confirmation")

    monkeypatch.setattr(ChangeLog, "_append", unconfirmed)
    answer = api.post(path, json={"schema": "int"})
    assert (answer.status_code, answer.json()["errorCode"]) == (500, code)
    api.post(path, json={"schema": "int"}).raise_for_status()
    assert api.get(path).json() == {"version": [1]}


def test_a_tenant_is_never_ignored(api, client, queue):
    api.post(f"/subjects/{queue}/", json={"compatibility": "FULL"}).raise_for_status()
    for answer in (
        api.delete(f"/config/{queue}?tenant=acme"),
        client.delete(f"/v1/confluent/subjects/{queue}?namespace=shop"),
    ):
        assert (answer.status_code, "tenant:namespace://" in answer.text) == (400, True)
    assert api.get(f"/config/{queue}").json() == {"compatibility": "FULL"}
