import json

import pytest

from openmessaging import blocking as oms
from tests.platforms import (
    TERMINATE,
    send_signal,
)
from tests.server.http.api.test_jobs import operate
from tests.server.http.clients import CLIENT
from tests.tasks.shop import Shop
from tests.waiting import PATIENCE


def started(oms_cli, *options):
    process = oms_cli.popen("dashboard", "--listen", "0", "--json", *options)
    return process, json.loads(process.stdout.readline())["http"]


def stop(process):
    send_signal(process.pid, TERMINATE)
    log = process.communicate(timeout=PATIENCE)[1]
    assert "Traceback" not in log
    assert process.returncode == 0
    return log


def test_on_a_directory_that_the_app_owns_and_after_its_end(oms_cli):
    with Shop(oms_cli.url).working() as shop:
        process, http = started(oms_cli)
        assert http.startswith("http://127.0.0.1:")
        operate(http, shop)
    assert CLIENT.get(f"{http}/v1/jobs").json()["jobs"]
    assert '"peer":"127.0.0.1","operation":"retryJob"' in stop(process)


@pytest.mark.slow
def test_an_app_that_starts_later_can_create_queues(oms_cli):
    oms_cli("send", "first", "x")
    process, _ = started(oms_cli)
    with oms.connect(oms_cli.url) as access_point:
        access_point.send("second", "x")
    stop(process)


def test_read_only_behind_a_proxy(oms_cli):
    oms_cli("send", "first", "x")
    process, http = started(oms_cli, "--read-only")
    assert "read-only" in CLIENT.delete(f"{http}/v1/queues/first").text
    assert CLIENT.get(f"{http}/v1/queues/first").status_code == 200
    assert "OMS_DASHBOARD_TOKEN" in CLIENT.get(f"{http}/v1/jobs", headers={"Host": "shop.example"}).text
    stop(process)


def test_refusals(oms_cli):
    assert "there is no store" in oms_cli.error("dashboard", "--listen", "0")["reason"]
    oms_cli("send", "first", "x")
    assert "OMS_DASHBOARD_TOKEN" in oms_cli.error("dashboard", "--listen", "0.0.0.0:0")["next_step"]
    oms_cli.env["OMS_DASHBOARD_TOKEN"] = "short"
    assert "too short" in oms_cli.error("dashboard", "--listen", "0")["reason"]
