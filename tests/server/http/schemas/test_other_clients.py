"""The requests of KafkaJS, franz-go, Confluent's Java serializers and set-up scripts."""

import json
import uuid

import pytest

from openmessaging.schemas import Deserializer, connect
from openmessaging.schemas.formats import parse
from tests.schemas.samples import avro, wrapping
from tests.server.http.clients import client_of
from tests.servers import memory, serving

INT = {"schema": '"int"'}


def refusal(answer):
    return answer.status_code, answer.json()["error_code"]


def register(client, subject, **body):
    answer = client.post(f"/subjects/{subject}/versions", json=body)
    assert answer.status_code == 200, answer.text
    return answer.json()


@pytest.mark.parametrize(
    ("path", "code", "field", "default", "own"),
    [("config", 40408, "compatibility", "BACKWARD", "FULL"), ("mode", 40409, "mode", "READWRITE", "READONLY")],
)
def test_a_subject_without_a_setting_says_so(client, queue, path, code, field, default, own):
    url = f"/{path}/{queue}"
    assert refusal(client.get(url)) == (404, code)
    register(client, queue, **INT)
    assert refusal(client.get(url)) == (404, code)
    assert [*client.get(f"{url}?defaultToGlobal=true").json().values()] == [default]
    client.put(url, json={field: own})
    assert [*client.get(url).json().values()] == [own]
    assert own in client.delete(url).json().values()
    assert refusal(client.get(url)) == (404, code)


def test_settings_are_taken_or_refused_by_name(client, queue):
    url = f"/config/{queue}"
    assert client.put(url, json={"compatibility": "full", "alias": None}).json() == {"compatibility": "FULL"}
    assert client.put(url, json={"normalize": True}).json() == {"normalize": True}
    answer = client.put(url, json={"compatibility": "NONE", "compatibilityGroup": "major"})
    assert (answer.status_code, "compatibilityGroup" in answer.text) == (422, True)
    assert refusal(client.put(url, json={})) == (422, 42203)
    assert client.get(url).json() == {"compatibilityLevel": "FULL"}


def test_paths_and_media_types(client, queue):
    assert client.get("/").json() == {}
    assert client.get("/subjects/").json() == client.get("/subjects").json()
    assert "schema-registry-cluster" in client.get("/v1/metadata/id").json()["scope"]["clusters"]
    assert client.get("/v1/metadata/version").json()["version"]
    assert client.get("/associations/resources/-/orders?associationType=key&associationType=value").json() == []
    assert refusal(client.get("/exporters")) == (404, 404)
    assert refusal(client.put("/subjects")) == (405, 405)
    for accept, answered in (
        ("application/vnd.schemaregistry.v1+json, application/json", "application/vnd.schemaregistry.v1+json"),
        ("text/html, image/gif, *; q=.2, */*; q=.2", "application/vnd.schemaregistry.v1+json"),
        ("application/json, text/plain, */*", "application/json"),
    ):
        assert client.get("/subjects", headers={"accept": accept}).headers["content-type"] == answered
    url = f"/subjects/{queue}/versions"
    assert client.post(url, json=INT, headers={"accept": "text/html"}).status_code == 406
    assert client.get(url).status_code == 404
    added = client.post(url, content=json.dumps(INT), headers={"content-type": "application/octet-stream"}).json()
    assert client.get(f"/schemas/guids/{added['guid']}/ids").json() == [{"context": ".", "id": added["id"]}]
    assert client.get(f"{url}/1/schema", headers={"accept": "text/plain"}).text == '"int"'


def test_the_default_context_works_and_others_are_refused(client, queue):
    added = register(client, f":.:{queue}", **INT)
    assert added["subject"] == queue
    assert client.post(f"/subjects/:.:{queue}/versions", json={"schema": '"string"'}).status_code == 409
    assert client.get("/config/:.:").json() == client.get("/config").json()
    assert client.get(f"/schemas/ids/{added['id']}?fetchMaxId=false&subject=:.:{queue}").status_code == 200
    referring = INT | {"references": [{"name": "x", "subject": ":.prod:x", "version": 1}]}
    for answer in (
        client.post("/subjects/:.prod:orders/versions", json=INT),
        client.post(f"/subjects/{queue}/versions", json=referring),
        client.put("/mode/:.prod:", json={"mode": "READONLY"}),
        client.put("/config/:.prod", json={"compatibility": "NONE"}),
        client.get(f"/schemas/ids/{added['id']}?subject=:.prod:orders"),
        client.get("/contexts/.prod/subjects"),
    ):
        assert (*refusal(answer), ".prod" in answer.json()["message"]) == (422, 42208, True)
    assert client.post("/v1/openschema/subjects/:.prod:x/versions", json={"schema": "int"}).status_code == 422


def test_generated_classes_have_their_references_written_out(client, queue):
    register(client, f"{queue}-inner", schema=avro("a").text)
    references = [{"name": "Order", "subject": f"{queue}-inner", "version": 1}]
    added = register(client, queue, schema=wrapping("Order", "").text, references=references)
    written_out = client.get(f"/schemas/ids/{added['id']}?format=resolved").json()["schema"]
    assert json.loads(written_out)["fields"][0]["type"] == json.loads(avro("a").text)
    assert client.post(f"/subjects/{queue}?normalize=false", json={"schema": written_out}).json()["id"] == added["id"]
    assert register(client, queue, schema=written_out)["version"] == 1


def test_metadata_and_rules_pass_to_the_next_version(client, queue):
    def properties(version):
        return {"properties": {"owner": "shop", "major": "1", "confluent:version": version}}

    rules = {"domainRules": [{"name": "r"}]}
    register(client, queue, schema=avro("a").text, metadata=properties("1"))
    assert register(client, queue, schema=avro("a").text)["version"] == 1
    unnumbered = {"schema": avro("a").text, "metadata": {"properties": {"owner": "shop", "major": "1"}}}
    assert client.post(f"/subjects/{queue}", json=unnumbered).json()["version"] == 1
    assert register(client, queue, schema=avro("a b?").text)["metadata"] == properties("2")
    for _ in range(2):
        third = register(client, queue, ruleSet=rules)
        assert (third["version"], third["schema"], third["metadata"]) == (3, avro("a b?").text, properties("3"))
    fourth = register(client, queue, schema=avro("a b?").text, metadata={})
    assert (fourth["version"], fourth["ruleSet"], "metadata" in fourth) == (4, rules, False)
    search = f"/subjects/{queue}/metadata?key=owner&value=shop&key=confluent:version&value="
    assert client.get(search + "2").json()["version"] == 2
    assert refusal(client.get(search + "4")) == (404, 40403)


async def test_an_imported_schema_is_read_by_its_old_guid_and_may_keep_its_flaw():
    old, guid = avro("user-id").text, uuid.uuid4()
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as node, client_of(node) as client:
        assert refusal(client.post("/subjects/s/versions", json={"schema": old})) == (422, 42201)
        client.put("/mode", json={"mode": "IMPORT"})
        register(client, "s", schema=old, id=7, version=3, guid=str(guid))
        assert refusal(client.post("/subjects/s/versions", json={"schema": "{", "id": 8})) == (422, 42201)
        client.put("/mode", json={"mode": "READWRITE"})
        async with connect(node.http) as registry:
            assert await Deserializer(registry).decode(b"\0\0\0\0\7\2") == {"user-id": 1}
            assert await Deserializer(registry).decode(b"\2", {"__value_schema_id": b"\1" + guid.bytes}) == {
                "user-id": 1
            }
        assert register(client, "s", schema=old)["id"] == register(client, "other", schema=old)["id"] == 7
        assert register(client, "s", schema=avro("user-id b?").text)["version"] == 4
        assert refusal(client.post("/subjects/s/versions", json={"schema": avro("user-id c-d?").text})) == (422, 42201)


def test_the_served_text_counts_messages_as_its_writer_does(client, queue):
    short = 'syntax = "proto3"; message Order { map<string, string> labels = 1; message Paid {} }'
    entry = "message LabelsEntry { option map_entry = true; string key = 1; string value = 2; }"
    java = short.replace("map<string, string> labels = 1;", f"repeated .Order.LabelsEntry labels = 1; {entry}")

    def served(path, text):
        found = client.post(f"/subjects/{path}", json={"schemaType": "PROTOBUF", "schema": text}).json()
        return found["id"], "message LabelsEntry" in client.get(f"/schemas/ids/{found['id']}").json()["schema"]

    descriptor = parse("PROTOBUF", short).serialized
    generated, file = served(f"{queue}-python/versions", descriptor), served(f"{queue}/versions", short)
    assert (generated[1], file[1]) == (True, False)
    assert served(queue, descriptor) == served(f"{queue}?normalize=true", java) == file
    assert served(f"{queue}/versions", java) == served(queue, descriptor) == generated
    assert served(f"{queue}/versions?normalize=true", java) == file


def test_digits_beyond_a_double_make_a_version(client, queue):
    texts = [f'{{"maximum": 99999999999999999999.{digits}}}' for digits in ("98", "99", "990")] + ['{"maximum": 1e20}']
    assert [register(client, queue, schemaType="JSON", schema=each)["version"] for each in texts] == [1, 2, 2, 3]
