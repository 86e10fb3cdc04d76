"""At every limit on connections, probes, metrics and admins get through, and an admin finds who holds them."""

import json
import socket
from contextlib import ExitStack

import httpx
import pytest

from openmessaging import blocking
from openmessaging.endpoint.native.settings import Limits
from openmessaging.endpoint.process_limits import files_needed
from openmessaging.endpoint.security.quotas import Quota
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.testing.servers import free_port
from openmessaging.wire import Hello, Kind
from tests.cli.conftest import invoke
from tests.endpoint.native.test_connection import Raw
from tests.endpoint.security.helpers import add_user
from tests.server.cluster.nodes import Nodes
from tests.server.http.clients import CLIENT, client_of
from tests.servers import memory, serving
from tests.waiting import PATIENCE, until

LIMIT = 3
FILES = f"the server has {LIMIT} connections, as many as its limit of open files allows"


class Site(ExitStack):
    """A server with users, of which `web` leaks connections."""

    def __init__(self, folder, limit):
        super().__init__()
        users = folder / "users.json"
        self.tokens = {
            "root": add_user(users, "root", "* *"),
            "frugal": add_user(users, "frugal", "* *", quota=Quota(connections=1)),
            "scraper": add_user(users, "scraper", "look *"),
            "web": add_user(users, "web", "send,look default://*"),
        }
        self.kafka_port = free_port()
        most = LIMIT if limit == "setting" else 10_000
        sections = {
            "http": {"listen": "127.0.0.1:0", "max_connections": most, "head": PATIENCE},
            "kafka": {"listen": f"127.0.0.1:{self.kafka_port}"},
            "security": {"users": str(users)},
        }
        limits = Limits(max_connections=most, handshake=PATIENCE)
        self.server = self.enter_context(serving(memory(), limits=limits, **sections))
        self.sockets = self.server.node.sockets
        if limit == "files":
            self.sockets.limit = LIMIT

    def leak(self, protocol):
        for count in range(1, LIMIT + 1):
            if protocol == "native":
                assert self.hello("web").next().kind == Kind.WELCOME
            elif protocol == "http":
                client = self.enter_context(client_of(self.server))
                client.get("/v1/queues", headers=self.bearer("web")).raise_for_status()
            else:
                self.silent(self.kafka_port)
            until(lambda count=count: self.sockets.taken == count)

    def hello(self, user):
        raw = Raw(self.server.port)
        self.enter_context(raw.socket)
        raw.send_frame(Kind.HELLO, 1, Hello("OMS", [1], "test", "shop:7", key=self.tokens[user]))
        return raw

    def silent(self, port):
        return self.enter_context(socket.create_connection(("127.0.0.1", port), PATIENCE))

    def bearer(self, user):
        return {"authorization": f"Bearer {self.tokens[user]}"} if user else {}

    def get(self, path, user=None):
        return CLIENT.get(self.server.http + path, headers=self.bearer(user))

    def oms(self, *words, user="root"):
        return invoke(words, {"OMS_URL": self.server.url, "OMS_ACCOUNT_KEY": self.tokens[user]})

    def check_operators_get_through(self):
        for path, user in (("/healthz", None), ("/readyz", None), ("/metrics", "scraper"), ("/v1/queues", "root")):
            assert self.get(path, user).status_code == 200
        assert self.oms("queue", "list").exit_code == 0
        assert self.oms("connections").exit_code == 0


@pytest.mark.parametrize("limit", ["files", "setting"])
@pytest.mark.parametrize("protocol", ["native", "http", "kafka"])
def test_an_admin_finds_the_leak(tmp_path, limit, protocol):
    with Site(tmp_path, limit) as site:
        site.leak(protocol)
        user = "" if protocol == "kafka" else "web"
        culprit = {"protocol": protocol, "user": user, "host": "127.0.0.1", "connections": LIMIT}

        assert json.loads(site.oms("connections", "--json").stdout)[0].items() >= culprit.items()
        assert site.get("/v1/connections", "root").json()["holders"][0].items() >= culprit.items()
        site.check_operators_get_through()

        assert site.get("/v1/connections", "web").status_code == 403
        assert "1403" in site.oms("connections", user="web").stderr


@pytest.mark.parametrize(
    ("limit", "protocol", "reason"),
    [
        ("files", "native", FILES),
        ("files", "http", FILES),
        ("setting", "native", f"native connections have reached limits.max_connections, which is {LIMIT}"),
        ("setting", "http", f"HTTP connections have reached http.max_connections, which is {LIMIT}"),
    ],
)
def test_others_are_told_which_limit_is_reached(tmp_path, limit, protocol, reason):
    with Site(tmp_path, limit) as site:
        site.leak(protocol)
        if protocol == "http" or limit == "files":
            refusal = site.get("/v1/queues", "web")
            assert (refusal.status_code, refusal.headers["connection"]) == (503, "close")
            assert reason in refusal.text
        if protocol == "native" or limit == "files":
            failure = site.hello("web").refused().error()
            assert (failure.kind, failure.reason) == (
                ErrorKind.LIMIT_REACHED,
                f"{reason}, and there is no room for more",
            )


def test_silent_connections_and_a_leaking_admin_do_not_use_up_the_spare_room(tmp_path):
    with Site(tmp_path, "files") as site:
        site.leak("native")
        spare, node = site.sockets.spare, site.server.node
        admins = [site.hello("root").next().kind for _ in range(spare)]
        assert admins.count(Kind.WELCOME) == spare // 2

        for port, is_refusal in ((site.server.port, b"no room for more"), (node.http.port, b"HTTP/1.1 503")):
            first, *_ = [site.silent(port) for _ in range(2 * spare)]
            assert is_refusal in first.recv(1000)
        until(lambda: (node.server.connections, node.http.connections) == (LIMIT + spare, spare))

        assert site.get("/healthz").status_code == 200
        assert json.loads(site.oms("connections", "--json").stdout)[0]["user"] in ("root", "")


def test_a_scrape_gets_through_over_http2(tmp_path):
    with Site(tmp_path, "setting") as site, httpx.Client(http1=False, http2=True, trust_env=False) as client:
        site.leak("http")
        for path, user, status in (("/metrics", "scraper", 200), ("/v1/queues", "web", 503)):
            assert (
                client.get(site.server.http + path, headers=site.bearer(user), timeout=PATIENCE).status_code == status
            )


def test_a_client_that_came_when_there_was_no_room_gets_that_of_one_that_leaves(tmp_path):
    with Site(tmp_path, "files") as site:
        first = site.silent(site.kafka_port)
        until(lambda: site.sockets.taken == 1)
        site.sockets.limit = 1
        late = Raw(site.server.port)
        site.enter_context(late.socket)
        until(lambda: site.server.node.server.connections == 1)

        first.close()
        until(lambda: site.sockets.taken == 0)
        late.send_frame(Kind.HELLO, 1, Hello("OMS", [1], "test", "", key=site.tokens["web"]))
        assert (late.next().kind, site.sockets.taken) == (Kind.WELCOME, 1)


def test_an_admin_at_the_end_of_its_own_quota_still_sees_the_connections(tmp_path):
    with Site(tmp_path, None) as site:
        assert site.hello("frugal").next().kind == Kind.WELCOME
        assert site.hello("frugal").refused().code == 1503
        assert "shop:7" in site.oms("connections", user="frugal").stdout


def test_without_users_only_questions_about_the_server_get_the_spare_room():
    limits = Limits(max_connections=1, handshake=PATIENCE)
    with serving(memory(), limits=limits, http={"listen": "127.0.0.1:0"}) as server, blocking.connect(server.url) as mq:
        mq.resource_manager().create_queue("orders")
        server.node.sockets.limit = 1
        with pytest.raises(OMSRuntimeException, match="no room for more"):
            blocking.connect(server.url).startup()

        statuses = [
            CLIENT.get(server.http + path).status_code for path in ("/metrics", "/v1/connections", "/v1/queues")
        ]
        assert statuses == [200, 200, 503]
        assert invoke(["connections"], {"OMS_URL": server.url}).exit_code == 0


def test_a_full_cluster_is_administered_and_takes_a_node_back(tmp_path):
    with Nodes(tmp_path) as nodes:
        nodes.start("abc")
        leader = nodes.leader()
        follower = next(name for name in "abc" if name != leader)
        nodes.stop(follower)
        for name in nodes.running:
            nodes[name].sockets.limit = 0

        nodes.start(follower)
        nodes[follower].sockets.limit = 0
        assert nodes.leader() == leader
        assert nodes.verdict()["leader"] == leader
        nodes.cli()("connections")

        url = nodes.running[follower].http
        assert [CLIENT.get(url + path).status_code for path in ("/v1/connections", "/v1/queues")] == [200, 503]


def test_the_limit_of_files_is_raised_for_all_listeners():
    assert files_needed(10_000, 10_000) > 30_000
