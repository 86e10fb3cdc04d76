"""The files in deploy/monitoring/: they name metrics that exist, and a real Prometheus raises the right alerts."""

import json
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families as parse

from openmessaging import blocking as oms
from openmessaging.endpoint import window_metrics
from openmessaging.endpoint.exposition import background_failures, text
from openmessaging.ledger.proofs import keys
from openmessaging.model.driver.accounting import LOST_WORK, DropReason
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.tasks.worker.metrics import TaskStats, job_families
from openmessaging.testing.servers import Missing, OmsServer, free_port
from openmessaging.testing.servers.oms import child_environment
from tests.cli.conftest import Oms
from tests.endpoint.security.helpers import add_user
from tests.endpoint.security.test_tls import Files
from tests.endpoint.test_window_metrics import checkpoint
from tests.server.cluster.nodes import Nodes
from tests.server.http.callbacks.test_manager import section
from tests.server.http.clients import CLIENT
from tests.servers import memory, serving
from tests.waiting import PATIENCE, until

FOLDER = Path(__file__).parent.parent / "deploy" / "monitoring"
RULES = (FOLDER / "rules.yml").read_text()
ALERTS = [rule for group in yaml.safe_load(RULES)["groups"] for rule in group["rules"]]
PANELS = json.loads((FOLDER / "grafana.json").read_text())["panels"]
QUERIES = [target["expr"] for panel in PANELS for target in panel.get("targets", ())]
HTTP = {"listen": "127.0.0.1:0"}

SHOP = """
import asyncio, os
import openmessaging as oms
from openmessaging.jobs import Limit, current_job

app = oms.App(os.environ["OMS_URL"], concurrency=20)

@app.task(retry=oms.Backoff(initial=8))
async def work(seconds, attempts=1):
    if current_job().attempt < attempts:
        raise TimeoutError
    await asyncio.sleep(seconds)

@app.task(limit=Limit(concurrency=1))
async def export():
    await asyncio.sleep(8)

@app.task(retry=oms.Backoff(max_delivery=1))
async def charge():
    raise ValueError
"""


def test_every_alert_has_a_test_that_fires_it():
    fired = set(re.findall(r'alertname="(\w+)"', (FOLDER / "rules-test.yml").read_text()))
    assert fired == {rule["alert"] for rule in ALERTS}


def test_the_reasons_that_count_as_dropped_work_are_those_of_the_library():
    lists = re.findall(r'reason=~"([^"]+)"', "\n".join([RULES, *QUERIES]))
    assert len(lists) == 2
    for reasons in lists:
        assert set(reasons.split("|")) == LOST_WORK - {DropReason.UNRECORDED}  # That one never grows.


# ---- the metrics exist -----------------------------------------------------------------------------------------------


def names_in(scrape):
    """Return the names of the metrics and of the labels in a scrape."""
    return {name for family in parse(scrape) for each in family.samples for name in (each.name, *each.labels)}


def scrape_of(server):
    return server.run(server.node.metrics.text())


def scrape_of_a_server_with_everything(folder):
    keys.create(str(folder / "proof.key"))
    store = {"proof_key": str(folder / "proof.key")}
    with serving(str(folder / "store"), store, http=HTTP, kafka=HTTP, callbacks=section()) as server:
        with oms.connect(server.url) as mq:
            mq.resource_manager().update_namespace("default", max_backlog=9, max_backlog_bytes=9999)
            mq.resource_manager().create_queue("tasks", max_backlog=9, max_backlog_bytes=9999)
            mq.send("tasks", b"{}", properties={"task.name": "work"})
            with mq.create_pull_consumer("orders", group="kitchen") as consumer:
                consumer.receive(timeout=0)

        Oms(folder)("backup", str(folder / "backup"), "--url", server.url)
        return scrape_of(server)


@pytest.mark.slow
def test_every_metric_of_the_rules_and_the_dashboard_is_exported(tmp_path):
    used = set(re.findall(r"\boms_\w+", "\n".join([RULES, (FOLDER / "grafana.json").read_text()])))
    used -= {"oms_sync_seconds", "oms_callback_posts_total"}  # Only descriptions name these.

    exported = names_in(scrape_of_a_server_with_everything(tmp_path))
    with serving(memory(), tls=Files(tmp_path).section) as server:
        exported |= names_in(scrape_of(server))

    window = window_metrics.status_of("totals", checkpoint(), {}, 0)
    families = [*window_metrics.families([window]), *job_families([TaskStats("q", "t")]), background_failures({"t": 1})]
    exported |= names_in("".join(map(text, families)))

    with Nodes(tmp_path) as nodes:
        nodes.start("abc")
        leader = nodes.running[nodes.leader()]
        until(lambda: used - exported - names_in(scrape_of(leader)), lambda missing: not missing)


# ---- with Prometheus -------------------------------------------------------------------------------------------------


def installed(program):
    if shutil.which(program) is None:
        raise Missing(f"{program} is missing. Run scripts/install.sh prometheus")
    return program


@contextmanager
def running(command, folder, name, **environment):
    with (folder / f"{name}.log").open("w") as log:
        process = subprocess.Popen(command, cwd=folder, stdout=log, stderr=log, env=child_environment() | environment)
    try:
        yield
    finally:
        process.terminate()
        process.wait(PATIENCE)


@contextmanager
def prometheus(folder, config):
    """Run Prometheus, in which a minute of the shipped rules takes a second. Yields a function that queries it."""
    (folder / "rules.yml").write_text(sixty_times_as_fast(RULES))
    config["global"] = {"scrape_interval": "250ms", "evaluation_interval": "250ms"}
    (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_port()}"

    def is_ready():
        with suppress(httpx.TransportError):
            return CLIENT.get(f"http://{address}/-/ready").is_success

    def query(expression):
        response = CLIENT.post(f"http://{address}/api/v1/query", data={"query": expression})
        assert response.is_success, response.text
        return response.json()["data"]["result"]

    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
    with running([installed("prometheus"), *options], folder, "prometheus"):
        until(is_ready)
        yield query


def sixty_times_as_fast(rules):
    """Shorten the durations, and the thresholds that are written as so many times 60 seconds."""
    seconds = {"s": 1, "m": 60, "h": 3600, "d": 86_400}

    def shorten(found):
        return f"{found[1]}{int(found[2]) * seconds[found[3]] * 1000 // 60}ms"

    return re.sub(r"(\[|for: |offset )(\d+)([smhd])\b", shorten, rules).replace(" * 60\n", "\n")


def example_config(targets, *, has_tls):
    """Return the shipped configuration, with the jobs that have an address here."""
    config = yaml.safe_load((FOLDER / "prometheus.yml").read_text())
    jobs = [job for job in config["scrape_configs"] if job["job_name"] in targets]
    config["scrape_configs"] = [
        (job if has_tls else {"job_name": job["job_name"]})
        | {"static_configs": [{"targets": [targets[job["job_name"]]]}]}
        for job in jobs
    ]
    return config


@pytest.mark.system("prometheus")
def test_promtool_accepts_the_files_and_their_tests(tmp_path):
    shutil.copytree(FOLDER, tmp_path, dirs_exist_ok=True)
    for secret in ("oms.token", "oms-dashboard.token", "oms-ca.pem"):
        (tmp_path / secret).touch()

    for command in ("check config prometheus.yml", "test rules rules-test.yml"):
        done = subprocess.run([installed("promtool"), *command.split()], cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.system("prometheus")
def test_the_example_scrapes_a_server_with_users_and_tls(tmp_path):
    files = Files(tmp_path)
    shutil.copy(files.authorities, tmp_path / "oms-ca.pem")
    (tmp_path / "oms.token").write_text(add_user(tmp_path / "users.json", "prometheus", "look *") + "\n")

    with serving(memory(), http=HTTP, tls=files.section, security={"users": str(tmp_path / "users.json")}) as server:
        config = example_config({"oms": server.http.removeprefix("https://")}, has_tls=True)
        with prometheus(tmp_path, config) as query:
            until(lambda: query("oms_ready == 1"))


def enqueue(mq, task, *args, queue="tasks", **options):
    return mq.send(queue, json.dumps({"args": args}).encode(), properties={"task.name": f"shop.{task}"}, **options)


def leave_dead_letters_after_a_retry(mq, http):
    """This creates the group `redrive`, whose backlog is the other dead letter from then on."""
    enqueue(mq, "charge")
    enqueue(mq, "charge")
    failed = until(lambda: CLIENT.get(f"{http}/v1/jobs?state=failed").json()["jobs"], lambda jobs: len(jobs) == 2)
    CLIENT.post(f"{http}/v1/jobs/{failed[0]['id']}/retry").raise_for_status()
    until(lambda: mq.resource_manager().describe_queue("tasks").counts.dead == 3)


def send_an_hour_of_healthy_load(mq):
    for tick in range(600):
        enqueue(mq, "work", 0.05, 2 if tick % 10 == 0 else 1)
        if tick % 100 == 0:
            enqueue(mq, "work", 20)
            enqueue(mq, "work", 0, delay=10)
        if tick % 200 == 0:
            enqueue(mq, "export")
            enqueue(mq, "export")
        time.sleep(0.1)  # The passing of the hour is what is tested.


def overfill(mq, queue):
    with pytest.raises(OMSRuntimeException) as refusal:
        for _ in range(3):
            mq.send(queue, b"x")
    assert refusal.value.kind == ErrorKind.QUEUE_FULL


@pytest.mark.system("prometheus")
def test_healthy_load_fires_nothing_and_each_fault_fires_its_alert(tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    health = f"127.0.0.1:{free_port()}"

    with ExitStack() as stack:
        # With the store in memory, the speed and the space of this machine's disk raise no alert.
        server = stack.enter_context(OmsServer(tmp_path / "oms", http=True, arguments=["--store", memory()]))
        worker = [sys.executable, "-m", "openmessaging", "run", "shop:app", "--quiet", "--health", health]
        stack.enter_context(running(worker, tmp_path, "worker", OMS_URL=server.url))

        mq = stack.enter_context(oms.connect(server.url))
        mq.resource_manager().create_queue("full", max_backlog=2)
        mq.resource_manager().create_queue("trimmed", retention_age=1)
        leave_dead_letters_after_a_retry(mq, server.http_url)
        until(lambda: 'outcome="failed"} 3' in CLIENT.get(f"http://{health}/metrics").text)

        targets = {"oms": server.http_url.removeprefix("http://"), "oms-workers": health}
        query = stack.enter_context(prometheus(tmp_path, example_config(targets, has_tls=False)))
        until(lambda: len(query("up == 1")) == 2)

        def ever_fired():
            found = query('count_over_time(ALERTS{alertstate="firing"}[1h])')
            return {(each["metric"]["alertname"], each["metric"].get("queue")) for each in found}

        send_an_hour_of_healthy_load(mq)
        assert ever_fired() == set()
        assert len(query("max_over_time(oms_group_oldest_message_age_seconds[1h]) > 15")) == 2

        enqueue(mq, "refund", queue="urgent")
        overfill(mq, "full")
        mq.send("trimmed", b"x")
        for _ in range(5):
            mq.send("orders", b"x")
        stuck = stack.enter_context(mq.create_pull_consumer("orders", group="kitchen", prefetch=1, invisible_time=600))
        assert stuck.receive(timeout=PATIENCE)

        expected = {
            ("OmsNoConsumer", "default://urgent"),
            ("OmsConsumerStuck", "default://orders"),
            ("OmsQueueFull", "default://full"),
            ("OmsQueueNearlyFull", "default://full"),
            ("OmsWorkDropped", "default://trimmed"),
        }
        assert until(ever_fired, expected.issubset) == expected

        variables = {"$job": ".+", "$queue": ".+", "$__rate_interval": "5m", "$__range": "1h"}
        without_data = [each for each in QUERIES if not query(re.sub(r"\$\w+", lambda name: variables[name[0]], each))]
        absent_here = re.compile("oms_namespace_|max_backlog_bytes|last_backup|disk_free")
        assert [each for each in without_data if not absent_here.search(each)] == []
