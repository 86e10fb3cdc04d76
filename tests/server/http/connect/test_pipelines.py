"""Pipelines managed over HTTP, with a real worker."""

from prometheus_client.parser import text_string_to_metric_families

from tests.server.http.connect.helpers import BEHIND, IDLE, NUMBERS, PIPELINES, failing, until_answer, working

ONE = f"{PIPELINES}/one"


def written(status):
    return [task["written"] for task in status["tasks"]]


def test_reading_creates_nothing(client):
    namespaces = client.get("/v1/namespaces").json()
    assert client.get(PIPELINES).json() == {"pipelines": []}
    assert client.get("/v1/connect/workers").json() == {"workers": []}
    assert client.get("/v1/connect/ready").json() == {"ready": True}
    assert "webhook" in client.get("/v1/connect/plugins").json()["source"]
    assert {client.get(ONE + path).status_code for path in ("", "/status", "/offsets")} == {404}
    assert client.get("/v1/queues").json()["queues"] == []
    assert client.get("/v1/namespaces").json() == namespaces


def test_create_replace_delete(client):
    assert client.put(ONE, json=IDLE).status_code == 201
    assert client.put(ONE, json={**client.get(ONE).json(), "tasks": 2}).status_code == 200
    assert client.get(ONE).json()["tasks"] == 2
    assert client.put(ONE, json={**IDLE, "name": "other"}).status_code == 400
    assert client.get(f"{ONE}/status").json()["state"] == "UNASSIGNED"
    assert [client.delete(ONE).status_code for _ in range(2)] == [204, 404]


def test_offsets_are_read_set_and_reset(node, client):
    client.put(ONE, json=NUMBERS).raise_for_status()
    with working(node.url):
        until_answer(client, f"{ONE}/status", lambda status: written(status) == [10, 10])
        assert client.get(f"{ONE}/offsets").json()["source"] == {"n": 10}
        assert client.delete(f"{ONE}/offsets").status_code == 409
        assert client.put(f"{ONE}/pause").status_code == 202
        until_answer(client, f"{ONE}/status", lambda status: status["state"] == "PAUSED")
        before = client.get(f"{ONE}/offsets").json()
        assert client.delete(f"{ONE}/offsets").status_code == 204
        assert client.get(f"{ONE}/offsets").json()["source"] == {}
        assert client.patch(f"{ONE}/offsets", json={**before, "source": {"n": 7}}).status_code == 204
        assert client.put(f"{ONE}/resume").status_code == 202
        until_answer(client, f"{ONE}/status", lambda status: written(status) == [3, 3])


def test_a_failed_task_shows_everywhere_but_its_secret_nowhere(node, client, tmp_path):
    client.put(ONE, json=failing(tmp_path / "password")).raise_for_status()
    with working(node.url):
        until_answer(client, f"{ONE}/status", lambda status: (status["state"], written(status)) == ("FAILED", [10, 0]))
        for path in ("/v1/connect/ready", "/ready"):
            answer = client.get(path)
            assert (answer.status_code, answer.json()) == (503, {"ready": False})
        assert "task" not in client.get("/readyz").text
        families = text_string_to_metric_families(client.get("/v1/connect/metrics").text)
        samples = {(each.name, *sorted(each.labels.values())): each.value for one in families for each in one.samples}
        assert samples["oms_connect_task_state", "FAILED", "one", "sink", "sink-0"] == 1
        assert samples["oms_connect_task_written_total", "one", "source", "source-0"] == 10
        assert samples["oms_connect_sink_lag", "one", "sink"] == 10
        paths = (PIPELINES, ONE, f"{ONE}/offsets", "/connectors/list", "/getConfigInfo")
        answers = "".join(client.get(path).raise_for_status().text for path in paths)
        assert "refused the password ***" in answers
        assert "a-wrong-password" not in answers

        (tmp_path / "password").write_text("the-right-one")
        restarted = client.post(f"{ONE}/restart?onlyFailed=true")
        assert (restarted.status_code, restarted.json()) == (202, {"tasks": ["sink-0"]})
        until_answer(client, f"{ONE}/status", lambda status: written(status)[1] == 10)
        assert client.get("/ready").status_code == 200


def test_a_source_that_is_behind_shows_in_the_metrics(node, client):
    def is_measured(status):
        return status["retainedBytes"] and status["tasks"][0]["behindMs"]

    client.put(ONE, json=BEHIND).raise_for_status()
    with working(node.url):
        assert until_answer(client, f"{ONE}/status", is_measured)["tasks"][0]["skipped"] == {"empty rows": 3}
        families = text_string_to_metric_families(client.get("/v1/connect/metrics").text)
    samples = {each.name: each for one in families for each in one.samples}
    assert samples["oms_connect_source_behind_seconds"].value == 90
    assert samples["oms_connect_source_behind_bytes"].value in (2_000, 3_000)
    assert samples["oms_connect_source_retained_bytes"].value == 5_000_000
    skipped = samples["oms_connect_task_skipped_total"]
    assert (skipped.value, skipped.labels["reason"]) == (3, "empty rows")
