"""The manual's table of rights, over every protocol of one server. Refusals and reads must change nothing."""

import re
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from openmessaging import blocking
from openmessaging.endpoint.security.quotas import Quota
from openmessaging.model.driver.settings import GroupConfig
from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException
from openmessaging.model.kafka.errors import Error
from openmessaging.model.spi import SubscriptionSpec
from openmessaging.server.http.routes import all_routes
from openmessaging.server.kafka import messages as m
from tests.endpoint.security.helpers import add_user
from tests.server.http.callbacks.test_manager import section
from tests.server.http.clients import CLIENT
from tests.server.kafka.test_security import sign_in
from tests.server.kafka.wire import Transacting, Wire, batch
from tests.servers import memory, serving
from tests.waiting import PATIENCE


def table_of_the_manual():
    page = (Path(__file__).parents[2] / "docs/how-to/secure.md").read_text("utf-8")
    lines = page[page.index("| operation |") :].partition("\n\n")[0].splitlines()
    head, _, *rows = ([cell.strip(" `") for cell in line.split("|")[1:-1]] for line in lines)
    return {row[0].replace(" ", "_"): dict(zip(head[1:], row[1:], strict=True)) for row in rows}


TABLE = table_of_the_manual()
READS = {"see_a_queue_in_lists", "describe_a_queue", "describe_a_group", "read_without_consuming"}
ON_MISSING = {"create_a_queue", "send_to_a_missing_queue"}
ON_GROUP = {"consume_in_a_group", "move_a_group", "delete_a_group"}
GRANTS = {right: f"{right} default://q*" for right in TABLE["send"]} | {
    "member": "receive default://q*/q*",
    "neighbour": "receive default://q*/other",
    "stranger": "* default://other",
}
"""By user. Each queue `qN` has a group of the same name."""


class Refused(Exception):
    pass


class Native:
    def __init__(self, site, user):
        self.mq = site.connect(user)
        self.manager = self.mq.resource_manager()

    def see_a_queue_in_lists(self, q):
        if f"default://{q}" not in [each.name for each in self.manager.describe_queues()]:
            raise Refused

    def describe_a_queue(self, q):
        self.manager.describe_queue(q)

    def describe_a_group(self, q):
        self.manager.describe_group(q, q)

    def read_without_consuming(self, q):
        assert list(self.manager.browse(q))

    def send(self, q):
        self.mq.send(q, b"x", key="k")

    send_to_a_missing_queue = send

    def send_in_a_transaction(self, q):
        with self.mq.create_producer(transaction_state_check_listener=lambda *_: None) as producer:
            producer.prepare(producer.create_message(q, b"x")).commit()

    def consume_in_a_group(self, q):
        with self.mq.create_pull_consumer(q, q) as consumer:
            consumer.receive(PATIENCE).ack()

    def move_a_group(self, q):
        self.manager.seek_group(q, q, "latest")

    def delete_a_group(self, q):
        self.manager.delete_group(q, q)

    def create_a_queue(self, q):
        self.manager.create_queue(q)

    def change_a_queue(self, q):
        self.manager.update_queue(q, retention_age=86_400)

    def purge_a_queue(self, q):
        self.manager.purge_queue(q)

    def delete_a_queue(self, q):
        self.manager.delete_queue(q)


class Http:
    def __init__(self, site, user):
        self.url, self.headers = site.served.http, {"authorization": f"Bearer {site.tokens[user]}"}

    def call(self, method, path, **body):
        answer = CLIENT.request(method, f"{self.url}/v1/{path}", headers=self.headers, json=body or None)
        if answer.status_code == 403:
            raise Refused
        assert answer.is_success, answer.text
        return answer

    def see_a_queue_in_lists(self, q):
        if f'"default://{q}"' not in self.call("GET", "queues").text:
            raise Refused

    def describe_a_queue(self, q):
        self.call("GET", f"queues/{q}")

    def describe_a_group(self, q):
        self.call("GET", f"queues/{q}/groups/{q}")

    def read_without_consuming(self, q):
        assert self.call("GET", f"queues/{q}/messages").json()["messages"]

    def send(self, q):
        self.call("POST", f"queues/{q}/messages", text="x", messageKey="k")

    send_to_a_missing_queue = send

    def send_in_a_transaction(self, q):
        self.call("POST", "commit", send=[{"queue": q, "messages": [{"text": "x"}]}])

    def consume_in_a_group(self, q):
        (message,) = self.call("POST", f"queues/{q}/groups/{q}/receive").json()["messages"]
        self.call("POST", f"queues/{q}/groups/{q}/ack", receipts=[message["receipt"]], durable=True)

    def move_a_group(self, q):
        self.call("POST", f"queues/{q}/groups/{q}/seek", to="latest")

    def delete_a_group(self, q):
        self.call("DELETE", f"queues/{q}/groups/{q}")

    def create_a_queue(self, q):
        self.call("POST", "queues", name=q)

    def change_a_queue(self, q):
        self.call("PATCH", f"queues/{q}", retention_age=86_400)

    def purge_a_queue(self, q):
        self.call("POST", f"queues/{q}/purge")

    def delete_a_queue(self, q):
        self.call("DELETE", f"queues/{q}")


def passed(code):
    if code and Error(code).name.endswith("AUTHORIZATION_FAILED"):
        raise Refused
    assert code == 0


class Kafka:
    def __init__(self, site, user):
        self.wire = site.stack.enter_context(Wire(site.served.node.kafka.bootstrap_servers))
        passed(sign_in(self.wire, user, site.tokens[user]).error_code)

    def see_a_queue_in_lists(self, q):
        if q not in self.wire.topics():
            raise Refused

    def describe_a_queue(self, q):
        passed(self.wire.call(m.MetadataRequest([m.MetadataRequestTopic(name=q)])).topics[0].error_code)
        assert self.wire.settings(q)
        assert self.wire.offset_at(q, -1)[0] == 1

    def describe_a_group(self, q):
        passed(self.wire.committed(q, q).error_code)
        passed(self.wire.call(m.DescribeGroupsRequest([q])).groups[0].error_code)

    def read_without_consuming(self, q):
        passed(self.wire.fetch(q).error_code)
        assert self.wire.values(q)

    def send(self, q):
        passed(self.wire.produce(q, batch(b"x")).error_code)

    def send_to_a_missing_queue(self, q):
        self.wire.call(m.MetadataRequest([m.MetadataRequestTopic(name=q)]))
        self.send(q)

    def send_in_a_transaction(self, q):
        producer = Transacting(self.wire, q)
        passed(producer.refusal or producer.add(q)[0] or producer.produce(q, b"x") or producer.commit())

    def consume_in_a_group(self, q):
        passed((joined := self.wire.join_alone(q, q)).error_code)
        assert self.wire.values(q)
        passed(self.wire.commit(q, q, 1, joined=joined))

    def move_a_group(self, q):
        passed(self.wire.commit(q, q, 1))

    def delete_a_group(self, q):
        passed(self.wire.call(m.DeleteGroupsRequest([q])).results[0].error_code)

    def create_a_queue(self, q):
        passed(self.wire.create(q).error_code)

    def change_a_queue(self, q):
        passed(self.wire.alter(q, "retention.ms", "86400000"))

    def purge_a_queue(self, q):
        passed(self.wire.delete_records(q, -1).error_code)

    def delete_a_queue(self, q):
        passed(self.wire.call(m.DeleteTopicsRequest(topic_names=[q]), 5).responses[0].error_code)


PROTOCOLS = (Native, Http, Kafka)


class Site:
    """A server, with a client of each protocol for each user."""

    def __init__(self, users, stack):
        more = {"viewer": "browse *", "window": "browse,manage default://q*"}
        self.tokens = {name: add_user(users, name, grant) for name, grant in (GRANTS | more).items()}
        self.tokens["full"] = add_user(users, "full", GRANTS["send"], quota=Quota(stored_bytes=1))
        store, port = memory(), {"listen": "127.0.0.1:0"}
        self.stack, self._numbers = stack, count()
        self.served = stack.enter_context(
            serving(store, http=port, kafka=port, callbacks=section(), security={"users": str(users)})
        )
        self.owner = stack.enter_context(blocking.connect(store))
        self.runner = self.served.node.driver.runner
        self.clients = {(kind, user): kind(self, user) for kind in PROTOCOLS for user in GRANTS}

    def connect(self, user):
        return self.stack.enter_context(blocking.connect(self.served.url, {"ACCOUNT_KEY": self.tokens[user]}))

    def missing(self):
        return f"q{next(self._numbers)}"

    def queue(self):
        self.owner.send(q := self.missing(), b"x")
        self.owner.get_driver().subscribe(SubscriptionSpec(f"default://{q}", q, GroupConfig())).close()
        return q

    def is_topic(self, q):
        return self.runner.engine.queues[f"default://{q}"].topic is not None

    def state(self, q):
        """What exists, and all about one queue. Those of earlier cases may change by their retention."""
        manager, engine = self.owner.resource_manager(), self.runner.engine
        names = set(engine.namespaces), set(engine.queues), set(engine.groups)
        if f"default://{q}" not in engine.queues:
            return names
        return names, manager.describe_queue(q), manager.list_groups(q), self.is_topic(q)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with ExitStack() as stack:
        yield Site(tmp_path_factory.mktemp("rights") / "users.json", stack)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("operation", TABLE)
def test_the_table_of_the_manual(site, protocol, operation):
    meanings = {"yes": True, "": False, "Kafka only": protocol is Kafka}
    expected = {right for right, cell in TABLE[operation].items() if meanings[cell]}
    if "receive" in expected:
        expected |= {"member"} if operation in ON_GROUP else {"member", "neighbour"}
    allowed, changed = set(), set()
    for user in GRANTS:
        q = site.missing() if operation in ON_MISSING else site.queue()
        before = site.state(q)
        try:
            getattr(site.clients[protocol, user], operation)(q)
            allowed.add(user)
        except Refused, OMSSecurityException:
            pass
        if site.state(q) != before:
            changed.add(user)
        if user not in ("send", "manage") and operation not in ON_MISSING:
            assert not site.is_topic(q), user
    assert allowed == expected
    if (protocol, operation) == (Kafka, "send_to_a_missing_queue"):  # by its Metadata, which a consumer sends too
        expected |= {"receive", "member", "neighbour", "manage"}
    assert changed == (set() if operation in READS else expected)


@pytest.mark.parametrize("exists", [True, False])
def test_no_page_of_the_http_api_changes_anything(site, exists):
    q, viewer = site.queue() if exists else site.missing(), Http(site, "viewer")
    before = site.state(q)
    for path in [route.path for route in all_routes() if getattr(route, "method", "") == "GET"]:
        with CLIENT.stream("GET", viewer.url + re.sub(r"\{.*?\}", q, path), headers=viewer.headers) as answer:
            assert answer.status_code != 500, path
        assert site.state(q) == before, path


def test_a_refused_resume_sets_no_limit(site):
    before = site.state(q := site.queue())
    with pytest.raises(Refused):
        site.clients[Http, "receive"].call("PATCH", f"queues/{q}/groups/{q}", paused=False, rateLimit=1)
    assert site.state(q) == before


def test_a_refused_callback_leaves_no_group(site):
    before, client = site.state(q := site.queue()), site.clients[Http, "receive"]
    path = f"{client.url}/v1/queues/{q}/groups/hooks/callback"
    assert CLIENT.put(path, json={"url": "no URL"}, headers=client.headers).is_client_error
    assert site.state(q) == before


def test_a_user_whose_space_is_used_up_creates_no_queue(site):
    driver, q = site.connect("full").get_driver(), site.queue()
    client = Http(site, "full")
    CLIENT.post(f"{client.url}/v1/queues/{q}/messages", content=b"too much", headers=client.headers)
    before = site.state(q)
    assert driver.partition_count(f"default://{q}") == 1
    with pytest.raises(OMSRuntimeException, match="1502"):
        driver.partition_count(f"default://{site.missing()}")
    assert site.state(q) == before


def test_partitions_are_counted_for_consumers_and_created_for_windows(site):
    assert site.clients[Native, "member"].mq.get_driver().partition_count(f"default://{site.queue()}") == 1
    assert site.connect("window").get_driver().partition_count(f"default://{site.missing()}") == 1


def test_a_reader_closes_only_its_own_views(site):
    own, other = site.connect("viewer").get_driver(), site.clients[Native, "browse"].mq.get_driver()
    view = own.open_view(f"default://{site.queue()}")
    other.close_view(view.id)
    own.renew_view(view.id)
    own.close_view(view.id)
    with pytest.raises(OMSRuntimeException, match="1418"):
        own.renew_view(view.id)
