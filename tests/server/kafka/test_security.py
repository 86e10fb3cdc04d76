"""Users, rights, quotas and TLS."""

from contextlib import ExitStack

import pytest
from confluent_kafka import Producer

import openmessaging.blocking as oms
from openmessaging.broker import snapshot
from openmessaging.endpoint.native.settings import Limits
from openmessaging.endpoint.security.quotas import Quota
from openmessaging.endpoint.security.users import changing
from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import messages as m
from tests.endpoint.security.helpers import add_user
from tests.endpoint.security.test_tls import Files
from tests.server.kafka.conftest import KAFKA
from tests.server.kafka.wire import LONG_MS, Fetching, Sharing, Transacting, Wire, batch, fetch, produce, sized
from tests.servers import memory, serving
from tests.waiting import PATIENCE, until

TOPIC, GROUP = Error.TOPIC_AUTHORIZATION_FAILED, Error.GROUP_AUTHORIZATION_FAILED


def sign_in(wire, name, key):
    assert wire.call(m.SaslHandshakeRequest("PLAIN")).error_code == 0
    return wire.call(m.SaslAuthenticateRequest(f"\0{name}\0{key}".encode()))


class Secured:
    """A server with users, and the topics `t` and `secret`."""

    def __init__(self, served, users, stack):
        self.served, self.users, self._stack = served, users, stack
        self.admin = self.user("admin", "* *")
        assert self.admin.create("t").error_code == self.admin.create("secret").error_code == 0

    def connect(self):
        return self._stack.enter_context(Wire(self.served.node.kafka.bootstrap_servers))

    def token(self, name, *grants, **fields):
        token = add_user(self.users, name, *grants, **fields)
        self.served.run(self.reload())
        return token

    async def reload(self):
        self.served.node.security.reload()

    def user(self, name, *grants, **fields):
        wire = self.connect()
        assert sign_in(wire, name, self.token(name, *grants, **fields)).error_code == 0
        return wire


@pytest.fixture
def users(tmp_path):
    return tmp_path / "users.json"


@pytest.fixture
def secured(users):
    with serving(memory(), kafka=KAFKA, security={"users": str(users)}) as served, ExitStack() as stack:
        yield Secured(served, users, stack)


@pytest.mark.parametrize("way", ["PLAIN", "OAUTHBEARER", "certificate"])
def test_confluent_kafka_signs_in_over_tls(tmp_path, users, way):
    files, token = Files(tmp_path), add_user(users, "alice", "send default://t")
    shown = files.authority.issue_cert("alice", common_name="alice", organization_name="o", organization_unit_name="u")
    add_user(users, "alice", "send default://t", subjects=["O=o,OU=u,CN=alice"])
    settings = {
        "PLAIN": {"sasl.mechanism": way, "sasl.username": "alice", "sasl.password": token},
        "OAUTHBEARER": {"sasl.mechanism": way, "oauth_cb": lambda _: (token, 4e9)},
        "certificate": {
            "security.protocol": "SSL",
            "ssl.certificate.pem": shown.cert_chain_pems[0].bytes().decode(),
            "ssl.key.pem": shown.private_key_pem.bytes().decode(),
        },
    }[way]
    tls = files.section | {"client_authority": str(files.authorities), "client": "optional"}
    with serving(memory(), kafka=KAFKA, tls=tls, security={"users": str(users)}) as served:
        at = {"bootstrap.servers": served.node.kafka.bootstrap_servers, "ssl.ca.location": str(files.authorities)}
        producer, errors = Producer(at | {"security.protocol": "SASL_SSL"} | settings), []
        producer.produce("t", b"x", on_delivery=lambda error, _: errors.append(error))
        assert (producer.flush(PATIENCE), errors) == (0, [None])
        assert producer.list_topics("other", PATIENCE).topics["other"].error.code() == TOPIC
        producer.close()


def test_nothing_is_served_before_signing_in(secured, caplog):
    for api in m.APIS:
        if not api.request.__name__.startswith(("ApiVersions", "Sasl")):
            wire = secured.connect()
            wire.send(api.request())
            assert wire.next_frame() is None
    assert "sasl.mechanism to PLAIN" in caplog.text
    wire = secured.connect()
    assert sign_in(wire, "admin", "wrong").error_code == Error.SASL_AUTHENTICATION_FAILED
    assert wire.next_frame() is None
    refused = secured.connect().call(m.SaslHandshakeRequest("SCRAM-SHA-256"))
    assert (refused.error_code, refused.mechanisms) == (Error.UNSUPPORTED_SASL_MECHANISM, ["PLAIN", "OAUTHBEARER"])


def test_a_client_that_does_not_sign_in_is_dropped(users):
    add_user(users, "alice")
    with (
        serving(memory(), limits=Limits(handshake=0.05), kafka=KAFKA, security={"users": str(users)}) as served,
        Wire(served.node.kafka.bootstrap_servers) as wire,
    ):
        assert wire.next_frame() is None


def test_the_first_version_of_the_handshake_is_followed_by_a_bare_token(secured):
    token, wire = secured.token("alice", "look default://t"), secured.connect()
    wire.call(m.SaslHandshakeRequest("PLAIN"), 0)
    wire.socket.sendall(sized(f"alice\0alice\0{token}".encode()))
    assert (wire.next_frame(), [*wire.topics()]) == (b"", ["t"])


def test_a_connection_renews_its_token_but_keeps_its_user(secured):
    wire = secured.user("alice", quota=Quota(connections=1))
    token = secured.token("alice", expires_ms=secured.served.node.now_ms() + LONG_MS)
    assert 0 < sign_in(wire, "alice", token).session_lifetime_ms <= LONG_MS
    assert sign_in(secured.connect(), "alice", token) is None  # over the quota
    assert sign_in(wire, "bob", secured.token("bob")).error_code == Error.SASL_AUTHENTICATION_FAILED


CALLS = {
    "produce": lambda wire: wire.produce("t", batch(b"x")).error_code,
    "fetch": lambda wire: wire.fetch("t").error_code,
    "offsets": lambda wire: wire.committed("g", "t").error_code,
    "commit": lambda wire: wire.commit("g", "t", 0),
    "delete_group": lambda wire: wire.call(m.DeleteGroupsRequest(["g"])).results[0].error_code,
    "join": lambda wire: wire.join_alone("g").error_code,
    "connect": lambda wire: wire.join_alone("workers", protocol_type="connect").error_code,
    "alter": lambda wire: wire.alter("t", "retention.ms", "1"),
    "trim": lambda wire: wire.delete_records("t", 0).error_code,
    "grow": lambda wire: wire.call(m.CreatePartitionsRequest([m.CreatePartitionsTopic("t", 2)])).results[0].error_code,
    "delete": lambda wire: wire.call(m.DeleteTopicsRequest([m.DeleteTopicState("t")])).responses[0].error_code,
    "create": lambda wire: wire.create("t").error_code,
}


@pytest.mark.parametrize(
    ("grant", "allowed"),
    [
        ("* default://secret", ""),
        ("look default://t", "offsets"),
        ("send default://t", "produce offsets"),
        ("browse default://t", "fetch offsets"),
        ("receive default://t/other", "fetch offsets"),
        ("receive default://t/g", "fetch offsets commit join"),
        ("receive default://*", "fetch offsets commit join connect"),
        ("manage default://t", "offsets commit delete_group alter trim grow delete create"),
    ],
)
@pytest.mark.parametrize("scoped", [False, True])
def test_each_request_needs_its_right(secured, grant, allowed, scoped):
    secured.admin.commit("g", "t", 0)
    wire = secured.user("alice", "* *", scope=[grant]) if scoped else secured.user("alice", grant)
    asked = m.MetadataRequest([m.MetadataRequestTopic(name="t")], include_topic_authorized_operations=True)
    told = wire.call(asked).topics[0].topic_authorized_operations
    for name, operation in {"fetch": 3, "produce": 4, "create": 5}.items():
        assert told >> operation & 1 == (name in allowed)
    codes = {name: call(wire) for name, call in CALLS.items()}
    assert [name for name, code in codes.items() if code == 0] == allowed.split()
    assert set(codes.values()) <= {0, TOPIC, GROUP}


READS = {
    "fetch": lambda wire: wire.values("jobs") == {0: b"usual"},
    "commit": lambda wire: (wire.commit("g", "jobs", 1), wire.committed("g", "jobs").committed_offset) == (0, 1),
    "member": lambda wire: wire.commit("g", "jobs", 1, joined=wire.join_alone("g", "jobs")) == 0,
    "transaction": lambda wire: ((one := Transacting(wire)).send_offset("g", "jobs", 1), one.commit()) == (0, 0),
    "share": lambda wire: Sharing(wire, topic="jobs").fetch() == {},
}


@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize("manages", [False, True])
def test_reading_makes_a_topic_of_a_queue_only_for_a_user_who_manages_it(secured, read, manages):
    wire = secured.user("alice", "send,receive default://jobs", f"manage default://jobs{'' if manages else '/g'}")
    with oms.connect(secured.served.url, {"ACCOUNT_KEY": secured.token("owner", "* *")}) as owner:
        owner.send("jobs", b"usual")
        assert READS[read](wire)
        owner.send("jobs", b"urgent", priority=10)
        with owner.create_pull_consumer("jobs", "workers") as workers:
            assert workers.receive(PATIENCE).data == (b"usual" if manages else b"urgent")
    assert wire.fetch("jobs").error_code == (0 if manages else Error.INVALID_TOPIC_EXCEPTION)
    secured.served.node.driver.runner.read(snapshot.Capture).encode()


def test_a_sender_makes_a_topic_of_a_queue_only_with_a_batch_that_is_stored(secured):
    driver, wire = secured.served.node.driver, secured.user("alice", "send default://jobs")
    secured.served.run(driver.create_queue("default://jobs", 1, {}))
    for data in (b"no batch", batch(b"x", attributes=16, producer_id=1, epoch=0, sequence=0), batch(b"x")):
        assert (wire.produce("jobs", data).error_code == 0) == ("jobs" in driver.runner.engine.topics)
    assert secured.admin.values("jobs") == {0: b"x"}


def test_a_user_who_only_browses_creates_no_topic(secured):
    for right in ("look", "browse", "send", "receive", "manage"):
        wire = secured.user(right, f"{right} default://*{'/g' if right == 'receive' else ''}")
        wire.call(m.MetadataRequest([m.MetadataRequestTopic(name=right)]))
    assert secured.admin.topics().keys() == {"t", "secret", "send", "receive", "manage"}


def test_the_group_of_another_topic_is_neither_seen_nor_disturbed(secured):
    theirs, wire = secured.admin.join_alone("g", "secret"), secured.user("alice", "* default://t")
    assert wire.call(m.ListGroupsRequest()).groups == []
    assert wire.call(m.DescribeGroupsRequest(["g"])).groups[0].error_code == GROUP
    assert wire.join_alone("g").error_code == GROUP
    assert wire.call(m.LeaveGroupRequest("g", theirs.member_id), 2).error_code == GROUP
    assert [each.name for each in wire.call(m.DescribeLogDirsRequest(None)).results[0].topics] == ["t"]


def test_a_waiting_fetch_gets_nothing_once_its_right_or_its_user_is_gone(secured):
    wire = secured.user("alice", "browse default://t")
    wire.send(fetch("t", max_wait_ms=LONG_MS, min_bytes=1))
    until(lambda: secured.served.node.driver.runner.readers.waiting)
    secured.token("alice", "look default://t")
    secured.admin.produce("t", batch(b"x"))
    assert wire.receive().responses[0].partitions[0].error_code == TOPIC
    with changing(str(secured.users)) as found:
        del found.users["alice"]
    secured.served.run(secured.reload())
    assert wire.next_frame() is None


@pytest.mark.parametrize("session", [True, False])
def test_an_idle_partition_follows_the_users_rights_and_the_queues_priorities(secured, session):
    consumer = Fetching(secured.user("alice"), session=session, topic="jobs")
    with oms.connect(secured.served.url, {"ACCOUNT_KEY": secured.token("owner", "* *")}) as owner:
        owner.resource_manager().create_queue("jobs")
        for right, code in (("browse", 0), ("look", TOPIC), ("receive", 0)):
            secured.token("alice", f"{right} default://jobs")
            assert consumer.fetch({0: 0})[0].error_code == code
        owner.send("jobs", b"urgent", priority=10)
    assert consumer.fetch({0: 0})[0].error_code == Error.INVALID_TOPIC_EXCEPTION


def test_a_rate_throttles_and_a_full_quota_refuses(secured):
    slow = secured.user("alice", "send default://t", quota=Quota(messages_per_s=1))
    assert slow.call(produce("t", batch(*[b"x"] * 1000))).throttle_time_ms == 30_000
    slow.send(produce("t", batch(b"held back")))
    full = secured.user("bob", "send default://t", quota=Quota(stored_bytes=1000))
    assert full.produce("t", batch(b"x")).error_code == Error.POLICY_VIOLATION
    assert secured.admin.produce("t", batch(b"x")).base_offset == 1000
    slow.__exit__()  # a client that gives up sends the batch again, so it must not be stored later
    until(lambda: secured.served.node.kafka.connections == 2)
    assert secured.admin.offset_at("t", -1)[0] == 1001


def test_a_transactional_id_is_for_those_who_may_send_to_its_topics(secured):
    producer = Transacting(secured.user("alice", "send default://t")).send("t", b"x")
    assert producer.add("secret") == [TOPIC]
    for name, grant in (("reader", "receive default://*"), ("stranger", "send default://secret")):
        producer.wire = secured.user(name, grant)
        assert producer.abort() == producer.init() == Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    assert producer.wire.call(m.ListTransactionsRequest()).transaction_states == []
    assert Transacting(secured.user("successor", "send default://t")).refusal == 0


def test_the_newer_groups_need_receive_for_the_group(secured):
    wire = secured.user("alice", "receive default://t/g", "receive default://t/other", "look default://secret")
    joined = wire.call(m.ConsumerGroupHeartbeatRequest("other", subscribed_topic_regex=".*"))
    assert [each.topic_id for each in joined.assignment.topic_partitions] == [wire.topics()["t"].topic_id]
    assert wire.call(m.ShareGroupHeartbeatRequest("g", subscribed_topic_names=["secret"])).error_code == GROUP
    consumer = Sharing(wire)
    consumer.topic_id = wire.topics()["secret"].topic_id
    assert consumer.results()[0].error_code == wire.alter("g", "share.delivery.count.limit", "1", kind=32) == GROUP
