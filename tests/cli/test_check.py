"""`oms check`, and `--url` for an app."""

import json
import subprocess
import sys

import openmessaging.blocking as oms
from openmessaging import App

SHOP = """
import openmessaging as oms
app = oms.App("./unused")

@app.listener("checked", filter="total > 5", rate_limit="1000/s")
def bill(order: str) -> None:
    print("billed", order)
"""


def run(folder, *arguments):
    (folder / "shop.py").write_text(SHOP)
    command = [sys.executable, "-m", "openmessaging.cli", *arguments]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=120, check=False)


def test_an_app_is_checked_and_run_on_another_system(tmp_path, redis_server):
    url = redis_server.url
    refused = run(tmp_path, "check", "shop", "--url", url, "--json")
    found = json.loads(refused.stdout)
    assert (refused.returncode, found["runs"]) == (1, False)
    assert [each["reason"] for each in found["problems"] if each["fatal"]] == [
        "filter= of bill needs the feature 'filter'"
    ]

    allowed = run(tmp_path, "check", "shop", "--url", f"{url}?emulate=filter")
    assert (allowed.returncode, "shop can run on" in allowed.stdout) == (0, True)
    with oms.connect(url) as mq:
        assert "default://checked" not in mq.resource_manager().list_queues()
        mq.send("checked", "large", properties={"total": 9})
    assert run(tmp_path, "run", "shop", "--once", "--url", f"{url}?emulate=filter").stdout == "billed large\n"
    assert not (tmp_path / "unused").exists()


def test_a_check_creates_no_store(tmp_path):
    assert "shop can run on" in run(tmp_path, "check", "shop").stdout
    assert not (tmp_path / "unused").exists()


def test_a_mistyped_option_of_a_url_is_refused(tmp_path, redis_server):
    refused = run(tmp_path, "check", "shop", "--url", f"{redis_server.url}?tls=true")
    assert (refused.returncode, "there is no option tls" in refused.stderr) == (1, True)


def test_what_was_not_checked_does_not_pass(oms_cli, mosquitto_server, monkeypatch):
    app = App(mosquitto_server.url)
    app.listener("orders")(lambda order: None)
    monkeypatch.setattr("openmessaging.cli.check.load_app", lambda *_: app)
    found = oms_cli.json("check", "shop", "--strict", code=1)
    assert (found["runs"], found["not_checked"]) == (None, 1)
    assert "shop was not fully checked on" in oms_cli("check", "shop").stdout
