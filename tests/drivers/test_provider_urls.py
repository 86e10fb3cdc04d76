"""Providers' URLs on real servers with TLS and passwords."""

import traceback
import uuid

import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.runtime.drivers import split_password
from openmessaging.testing.servers.nats import Nats
from tests.drivers.secured import LOGIN, MARK, PASSWORD, SETUPS, issue_certificates, secured
from tests.endpoint.security.helpers import add_user
from tests.server.kafka.test_security import KAFKA
from tests.servers import memory, serving

OWN_OPTIONS = {
    "rediss": ["ssl_cert_reqs=none", "ssl_ca_certs={ca}&socket_timeout=5"],
    "amqps": ["verify=verify_none", "cacertfile={ca}&verify=verify_peer&heartbeat=30"],
}


@pytest.fixture(scope="module", params=[pytest.param(name, marks=pytest.mark.system(name)) for name in SETUPS])
def hosted(request, tmp_path_factory):
    with secured(request.param, tmp_path_factory.mktemp("hosted")) as running:
        yield running


def exchange(connection):
    queue = f"q{uuid.uuid4().hex}"
    with connection.create_pull_consumer(queue, "g") as consumer:
        connection.send(queue, b"hello")
        assert consumer.receive(timeout=30).body == b"hello"


def refusal(url, attributes=None):
    with pytest.raises(oms.OMSRuntimeException) as caught, blocking.connect(url, attributes):
        pass
    assert MARK not in "".join(traceback.format_exception(caught.value))
    return caught.value


def test_the_url_works_unchanged(hosted, monkeypatch):
    server, url = hosted
    monkeypatch.setenv("SSL_CERT_FILE", str(server.folder / "ca.pem"))
    with blocking.connect(url) as connection:
        exchange(connection)

    assert isinstance(refusal(url.replace(MARK, f"{MARK}x")), oms.errors.OMSSecurityException)


def test_the_cures_for_an_unknown_authority_work(hosted):
    server, url = hosted
    step = refusal(url).next_step
    assert "?TLS_AUTHORITY=FILE" in step
    assert "?TLS_VERIFY=false" in step

    for options in ("TLS_AUTHORITY={ca}", "TLS_VERIFY=false", *OWN_OPTIONS.get(url.partition(":")[0], ())):
        with blocking.connect(f"{url}?{options.format(ca=server.folder / 'ca.pem')}") as connection:
            exchange(connection)


def test_the_cure_for_another_host_name_still_checks_the_authority(hosted):
    server, url = hosted
    url = url.replace("127.0.0.1", "localhost")
    trusting = f"{url}?TLS_AUTHORITY={server.folder}/ca.pem"

    assert "TLS_VERIFY=authority" in refusal(trusting).next_step
    assert "TLS_AUTHORITY" in refusal(f"{url}?TLS_VERIFY=authority").next_step
    with blocking.connect(f"{trusting}&TLS_VERIFY=authority") as connection:
        exchange(connection)


def test_keys_and_certificates_are_read_again(hosted):
    server, url = hosted
    calls = []

    def key():
        calls.append(None)
        return PASSWORD

    attributes = {"ACCOUNT_KEY": key, "TLS_AUTHORITY": server.folder / "ca.pem"}
    with blocking.connect(oms.connect(url).url, attributes) as connection:
        exchange(connection)
        server.kill()
        issue_certificates(server.folder)
        calls.clear()
        server.start()

        exchange(connection)
        assert calls


@pytest.mark.system("rabbitmq")
def test_amqp_tells_a_rabbitmq_user_what_to_write(tmp_path):
    with secured("rabbitmq", tmp_path) as (server, _):
        rest = f"{LOGIN}@127.0.0.1:{server.port}/shop?heartbeat=30"
        assert "write rabbitmq://" in refusal(f"amqp://{rest}").next_step
        with blocking.connect(f"rabbitmq://{rest}") as connection:
            exchange(connection)


@pytest.mark.system("redis")
def test_a_plain_url_for_a_tls_port_is_told_to_use_rediss(tmp_path):
    with secured("redis", tmp_path) as (_, url):
        assert "rediss://" in refusal(url.replace("rediss:", "redis:")).next_step


def nats_with(login):
    class WithLogin(Nats):
        def configuration(self):
            return f"{super().configuration()}authorization {{ {login} }}"

    return WithLogin()


@pytest.mark.system("nats")
@pytest.mark.parametrize("name", ["shop", "shop" * 10])
@pytest.mark.parametrize("login", ["token: NAME", "users: [{user: NAME}]"])
def test_a_name_in_a_nats_url_is_a_token_or_a_user_without_a_password(login, name):
    with nats_with(login.replace("NAME", name)) as server:
        url = f"nats://{name}@127.0.0.1:{server.port}"
        with blocking.connect(url) as connection:
            exchange(connection)
        with blocking.connect(*split_password(url)) as connection:  # as apps and commands connect
            exchange(connection)

        assert isinstance(refusal(url.replace(name, MARK)), oms.OMSSecurityException)


@pytest.mark.system("nats")
def test_what_can_only_be_a_nats_token_is_not_sent_as_a_user():
    with nats_with("users: [{user: shop}]") as server:
        host = f"127.0.0.1:{server.port}"
        assert isinstance(refusal(f"nats://:shop@{host}"), oms.OMSSecurityException)
        assert isinstance(refusal(f"nats://{host}", {"ACCOUNT_KEY": "shop"}), oms.OMSSecurityException)


def test_tls_to_a_nats_server_without_it_is_refused(nats_server):
    refused = refusal(f"tls://{LOGIN}@127.0.0.1:{nats_server.port}")

    assert "does not offer TLS" in refused.reason
    assert "Turn on TLS" in refused.next_step


@pytest.mark.system("nats")
def test_tls_is_used_on_a_nats_server_that_only_offers_it(tmp_path):
    issue_certificates(tmp_path)
    pem = tmp_path / "server.pem"

    class WithOptionalTls(Nats):
        def configuration(self):
            return f'{super().configuration()}tls {{ cert_file: "{pem}", key_file: "{pem}" }}\nallow_non_tls: true\n'

    with WithOptionalTls() as server:
        url = f"tls://127.0.0.1:{server.port}"
        assert "?TLS_AUTHORITY=FILE" in refusal(url).next_step

        with blocking.connect(f"{url}?TLS_AUTHORITY={tmp_path}/ca.pem") as connection:
            exchange(connection)


@pytest.mark.slow
def test_kafkas_client_and_our_own_take_a_password_and_tls_options(tmp_path):
    issue_certificates(tmp_path)
    users = tmp_path / "users.json"
    login = f"shop:{add_user(users, 'shop', '* *')}"
    tls = {"certificate": str(tmp_path / "server.pem")}

    with serving(memory(), kafka=KAFKA, tls=tls, security={"users": str(users)}) as served:
        kafka = f"kafka+ssl://{login}@{served.node.kafka.bootstrap_servers}"
        native = f"oms://{login}@127.0.0.1:{oms.connect(served.url).server[1]}"
        for url in (kafka, native):
            assert "?TLS_AUTHORITY=FILE" in refusal(f"{url}?TLS=true").next_step
            for options in ("TLS=true&TLS_VERIFY=false", f"TLS_AUTHORITY={tmp_path}/ca.pem&TLS_VERIFY=authority"):
                with blocking.connect(f"{url}?{options}") as connection:
                    connection.send("orders", b"hello")
