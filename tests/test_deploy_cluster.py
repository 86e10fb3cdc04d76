"""deploy/cluster: its commands, variables and files run as processes on loopback, and its tools accept them.

No container is run. Paths of volumes become directories, and each host and port becomes a free port.
"""

import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
import tomllib
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import httpx
import pytest
import yaml

from openmessaging import blocking as oms
from openmessaging.testing.servers import free_port
from tests.waiting import PATIENCE, until

FOLDER = Path(__file__).parent.parent / "deploy" / "cluster"
IMAGE = dict(re.findall(r"(OMS_SERVE_\w+)=(\S+)", (FOLDER.parent / "Containerfile").read_text()))
BASE = {name: value for name, value in os.environ.items() if not name.startswith("OMS_")}
BASE["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
SHARED, STATE = "/etc/openmessaging", "/var/lib/openmessaging"


class Deployment(NamedTuple):
    cluster_file: str
    hosts: list[str]
    """The arguments of make-secrets.sh after its directories."""
    nodes: dict[str, tuple[list[str], dict[str, str]]]
    """Arguments of `oms serve`, and variables."""
    probes: list[str]


def compose() -> Deployment:
    services = yaml.safe_load((FOLDER / "compose.yaml").read_text())["services"]
    secrets = services.pop("secrets")
    assert secrets["command"][:2] == [STATE, SHARED]
    for name, each in services.items():
        mounted = f"./cluster.toml:{each['environment']['OMS_SERVE_CLUSTER_FILE']}:ro"
        assert each["volumes"] == [mounted, f"shared:{SHARED}:ro", f"{name}:{STATE}"]
    nodes = {name: (each["command"], IMAGE | each["environment"]) for name, each in services.items()}
    return Deployment((FOLDER / "cluster.toml").read_text(), secrets["command"][2:], nodes, ["/readyz"])


def kubernetes() -> Deployment:
    text = (FOLDER / "kubernetes.yaml").read_text()
    kinds = {each["kind"]: each for each in yaml.safe_load_all(text)}
    name, spec = kinds["StatefulSet"]["metadata"]["name"], kinds["StatefulSet"]["spec"]
    (container,) = spec["template"]["spec"]["containers"]
    variables = IMAGE | {each["name"]: each["value"] for each in container["env"] if "value" in each}
    mounts = {each["name"]: each["mountPath"] for each in container["volumeMounts"]}
    assert (mounts["store"], mounts["secrets"]) == (STATE, SHARED)
    assert variables["OMS_SERVE_CLUSTER_FILE"] == f"{mounts['cluster']}/cluster.toml"
    pods = [f"{name}-{number}" for number in range(spec["replicas"])]
    nodes = {pod: ([each.replace("$(POD_NAME)", pod) for each in container["args"]], variables) for pod in pods}
    file = kinds["ConfigMap"]["data"]["cluster.toml"]
    for pod, addresses in tomllib.loads(file)["nodes"].items():
        assert addresses["peer"].startswith(
            f"{pod}.{spec['serviceName']}.{kinds['Namespace']['metadata']['name']}.svc:"
        )
    hosts = shlex.split(re.search(r"make-secrets.sh private shared (.*)", text)[1])
    probes = [container[f"{kind}Probe"]["httpGet"]["path"] for kind in ("startup", "liveness", "readiness")]
    return Deployment(file, hosts, nodes, probes)


def run(*command, **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=3 * PATIENCE, **{"env": BASE} | options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@contextmanager
def started(command, log: Path, **options):
    with log.open("a") as output, subprocess.Popen(command, stdout=output, stderr=output, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def answers(client: httpx.Client, url: str) -> bool:
    try:
        return client.get(url).is_success
    except httpx.TransportError:
        return False


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("openssl") is None, reason="no openssl here")
@pytest.mark.parametrize("read", [compose, kubernetes])
def test_the_nodes_start_and_serve_with_users_and_tls(tmp_path: Path, read) -> None:
    deployment, shared = read(), tmp_path / "shared"
    make_secrets = "sh", FOLDER / "make-secrets.sh", tmp_path / "private", shared, *deployment.hosts
    run(*make_secrets)
    token = (tmp_path / "private" / "root.token").read_text().strip()
    assert sorted(os.listdir(shared)) == [
        "authority.pem",
        "cluster.secret",
        "node.pem",
        "users.json",
        "users.json.lock",
    ]

    def variables(node: str, file: str) -> dict[str, str]:
        path = tmp_path / f"{node}.toml"
        path.write_text(file.replace(SHARED, str(shared)))
        given = deployment.nodes[node][1].items()
        moved = {name: value.replace(SHARED, str(shared)).replace(STATE, str(tmp_path / node)) for name, value in given}
        return BASE | moved | {"OMS_SERVE_CLUSTER_FILE": str(path)}

    ports, file = {}, deployment.cluster_file
    for node, addresses in tomllib.loads(file)["nodes"].items():
        # With its real hosts and ports: the certificate is for them, and the image's ports are the file's.
        said = run("oms", "serve", "--check", *deployment.nodes[node][0], env=variables(node, deployment.cluster_file))
        assert "warning" not in said
        ports[node] = {kind: free_port() for kind in addresses}
        for kind, where in addresses.items():
            file = file.replace(f'"{where}"', f'"localhost:{ports[node][kind]}"')

    def start(node: str):
        listen = {"LISTEN_TCP": "tcp", "HTTP_LISTEN": "http", "CLUSTER_LISTEN": "peer"}
        bound = {f"OMS_SERVE_{name}": f"127.0.0.1:{ports[node][kind]}" for name, kind in listen.items()}
        command = ["oms", "serve", *deployment.nodes[node][0]]
        return started(command, tmp_path / f"{node}.log", env=variables(node, file) | bound)

    authority = str(shared / "authority.pem")
    trust = ssl.create_default_context(cafile=authority)
    trust.verify_flags |= ssl.VERIFY_X509_STRICT  # as Python's default context does
    urls = {node: f"https://localhost:{each['http']}" for node, each in ports.items()}
    with ExitStack() as stack, httpx.Client(verify=trust, trust_env=False, timeout=PATIENCE) as client:
        processes = {node: stack.enter_context(start(node)) for node in ports}
        for url in urls.values():
            for path in deployment.probes:
                until(lambda url=url, path=path: answers(client, url + path), seconds=3 * PATIENCE)

        def send(node: str, key: str, **headers: str) -> int:
            headers["idempotency-key"] = key
            return client.post(f"{urls[node]}/v1/queues/orders/messages", content=key, headers=headers).status_code

        def send_through_each(label: str) -> None:
            for node in processes:  # a busy machine may bring an election
                until(lambda node=node: send(node, label + node, **root), lambda it: it == 200)

        until(lambda: send(min(urls), "anonymous"), lambda status: status == 401)
        queue, root = {"name": "orders", "config": {"deduplication_window": 3600}}, {"authorization": f"Bearer {token}"}
        until(lambda: client.post(f"{urls[min(urls)]}/v1/queues", json=queue, headers=root).status_code < 500)
        send_through_each("before ")
        attributes = {"TLS_AUTHORITY": authority, "ACCOUNT_KEY": token, "OPERATION_TIMEOUT": 180_000}
        with oms.connect(f"oms://localhost:{ports[min(ports)]['tcp']}", attributes) as mq:
            mq.send("orders", b"native")
            run(*make_secrets)
            assert (tmp_path / "private" / "root.token").read_text().strip() == token
            leader = until(lambda: [each for each in processes if answers(client, f"{urls[each]}/readyz?leader=true")])
            processes.pop(leader[0]).kill()
            send_through_each("after ")
            assert mq.send("orders", b"native").offset == 6


@pytest.mark.soak
@pytest.mark.skipif(shutil.which("docker-compose") is None, reason="no docker-compose here")
def test_compose_takes_its_file() -> None:
    assert run("docker-compose", "--file", FOLDER / "compose.yaml", "config", "--quiet") == ""


@pytest.mark.soak
@pytest.mark.skipif(
    not all(map(shutil.which, ("etcd", "kube-apiserver", "kubectl"))), reason="no etcd, kube-apiserver and kubectl here"
)
def test_the_api_server_of_kubernetes_takes_the_manifest_without_a_warning(tmp_path: Path) -> None:
    etcd, peers, port = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}", free_port()
    run("sh", FOLDER / "make-secrets.sh", "private", "shared", "127.0.0.1", cwd=tmp_path)
    (tmp_path / "tokens").write_text("test,test,test,system:masters\n")
    store = f"etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls={peers}"
    server = (
        f"kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 "
        f"--secure-port={port} --endpoint-reconciler-type=none --token-auth-file=tokens "
        "--tls-cert-file=shared/node.pem --tls-private-key-file=shared/node.pem --service-account-issuer=test "
        "--service-account-key-file=private/authority.key --service-account-signing-key-file=private/authority.key"
    )
    url, authority = f"https://127.0.0.1:{port}", str(tmp_path / "shared" / "authority.pem")
    kubectl = f"kubectl --server={url} --certificate-authority={authority} --token=test --warnings-as-errors".split()
    options = {"cwd": tmp_path, "env": {"PATH": BASE["PATH"], "HOME": str(tmp_path)}}
    trust = ssl.create_default_context(cafile=authority)
    with (
        started(store.split(), tmp_path / "etcd.log", **options),
        started(server.split(), tmp_path / "server.log", **options),
        httpx.Client(verify=trust, trust_env=False, headers={"authorization": "Bearer test"}) as client,
    ):
        until(lambda: answers(client, f"{url}/readyz"), seconds=3 * PATIENCE)
        applied = run(*kubectl, "apply", "--validate=strict", "-f", FOLDER / "kubernetes.yaml", **options)
        assert applied.count(" created") == 6
        run(*kubectl, "-n", "openmessaging", "create", "secret", "generic", "broker", "--from-file=shared", **options)
